"""The `worker` subcommand of both `fastcore` and `fastcore-client`.

The SDK is imported only when the command runs, so that `--help` is fast.
"""

import argparse
import os
import select
import signal
import traceback
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, get_args

from fastcore_client._shared.arguments import parse_argument, positive
from fastcore_client._shared.cgroups import available_cpus
from fastcore_client._shared.exits import CONFIG, EXIT_STATUSES, OK, UNAVAILABLE, USAGE, CommandError
from fastcore_client._shared.logformat import LogFormat, LogLevel
from fastcore_client._shared.units import parse_address, parse_duration, parse_size

if TYPE_CHECKING:
    from fastcore_client._worker.settings import GroupConfig, Pool, Settings


ENV_PREFIX = "FASTCORE_WORKER_"
WEIGHT_MAX = 1000
SUPERVISOR_NEEDS = (os, "fork"), (os, "waitid"), (select, "epoll"), (signal, "SIGRTMIN")
"""The features by which a system that can run the supervisor is recognized."""
SLOTS: "dict[Pool, int]" = {"processes": 1, "threads": 8, "greenlets": 100, "asyncio": 100}
"""Default number of concurrent jobs per process, by pool."""

EXAMPLES = f"""\
examples:
  %(prog)s --check shop.jobs:app
      list the App's tasks and test the broker connection
  %(prog)s shop.jobs:app
      a process for each CPU, one job at a time in each
  %(prog)s proj
      instead of `celery -A proj worker`, if its broker_url is fastcore://HOST:7419
  %(prog)s shop.jobs:app --pool threads --concurrency 16
      for I/O-bound tasks; use greenlets or asyncio for hundreds of jobs
  %(prog)s shop.jobs:app --queue urgent --queue default --queue mail=threads:8
      urgent and default in turn; mail in a dedicated process
  %(prog)s shop.jobs:app --autoscale 1:20
      a process for each running or ready job, from 1 to 20

  kill -TERM <pid>    stop fetching, wait up to --grace for running jobs, and requeue the rest
  kill -HUP <pid>     reload the code in new processes; old ones exit when their jobs finish

The brokers come from --broker, App("tcp://...") or FASTCORE_TASKS_URL, in that order; the default is the broker on this
machine. With several URLs, separated by commas, the worker fails over between them. Flags that take a value
are also environment variables, as in {ENV_PREFIX}CONCURRENCY=4."""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]", summary: str) -> None:
    """Add the `worker` subcommand and its flags. `summary` is its description in `--help`."""
    parser = subparsers.add_parser(
        "worker",
        help=summary,
        description=summary,
        epilog=f"{EXAMPLES}\n\n{EXIT_STATUSES}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "app", metavar="MODULE:APP", help="import path of the App, such as shop.jobs:app, or of a Celery application"
    )
    parser.add_argument(
        "--check", action="store_true", help="load the App, list its tasks, test the broker connection and exit"
    )
    parser.add_argument(
        "--reload", action="store_true", help="restart when a Python file under the working directory changes"
    )
    parser.add_argument(
        "--reload-dir",
        action="append",
        type=_directory,
        metavar="DIR",
        help="with --reload, watch this directory instead of the working directory; may be repeated",
    )
    parser.add_argument(
        "--queue",
        action="append",
        metavar="NAME[=POOL:N]",
        help="queue to fetch from; repeat it or separate names with commas; =POOL:N gives it dedicated processes "
        "(default: all of the App's queues)",
    )
    parser.add_argument(
        "--weight",
        action="append",
        metavar="QUEUE=N",
        help=f"a queue's relative share of the jobs, from 1 (the default) to {WEIGHT_MAX}; may be repeated",
    )
    parser.add_argument(
        "--broker",
        action="append",
        metavar="URL[,URL]",
        help="use these brokers instead of the App's; may be repeated",
    )

    def flag(name: str, text: str, default: str | None = None, **options: Any) -> None:
        parser.add_argument(name, help=text, default=os.environ.get(_variable(name), default), **options)

    def duration_flag(name: str, text: str, default: str) -> None:
        flag(name, f"{text} (default: {default})", default, type=_seconds, metavar="TIME")

    count_flag = partial(flag, type=positive, metavar="N")
    size_flag = partial(flag, type=partial(parse_argument, parse_size), metavar="SIZE")

    flag(
        "--queue-order",
        "round-robin serves the queues in turn; strict serves a queue only while those named before it are empty "
        "(default: round-robin)",
        "round-robin",
        type=_one_of(Literal["round-robin", "strict"]),
        metavar="ORDER",
    )
    flag("--pool", f"execution pool: {', '.join(SLOTS)} (default: processes)", "processes", metavar="POOL")
    count_flag("--concurrency", "number of processes, or concurrent jobs per process for the other pools")
    count_flag("--workers", "number of processes for the threads, greenlets and asyncio pools (default: 1)")
    flag(
        "--autoscale",
        "scale the number of processes with the backlog, within this range",
        type=_range,
        metavar="MIN:MAX",
    )
    flag(
        "--log-level",
        "debug, info, warning, error or critical (default: info)",
        "info",
        type=_one_of(LogLevel),
        metavar="LEVEL",
    )
    flag(
        "--log-format",
        "json, console, or auto: console on a terminal and json elsewhere (default: auto)",
        "auto",
        type=_one_of(LogFormat),
        metavar="FORMAT",
    )
    duration_flag(
        "--grace", "time from SIGTERM until running jobs are killed; they get an exception 5 s earlier", "25s"
    )
    duration_flag(
        "--cleanup-timeout", "time for a timed-out or cancelled task to clean up before its process is killed", "10s"
    )
    duration_flag(
        "--heartbeat-timeout", "time without a heartbeat after which the broker requeues a process's jobs", "15s"
    )
    count_flag("--max-jobs", "replace a process after this many jobs")
    size_flag("--max-memory", "replace a process that, with its subprocesses, uses more memory than this after a job")
    size_flag("--kill-memory", "kill a process that, with its subprocesses, uses more than this, and fail its jobs")
    flag("--ca", "PEM file of CAs that verify the broker's certificate (default: the system's CAs)", metavar="FILE")
    flag("--certificate", "PEM file with a client certificate and private key for the broker", metavar="FILE")
    flag("--health", "serve /livez, /readyz and /metrics on this address", type=_address, metavar="HOST:PORT")
    flag("--health-tls", "PEM file with a certificate and private key, to serve --health over TLS", metavar="FILE")
    parser.set_defaults(run=run)


def _variable(flag: str) -> str:
    return ENV_PREFIX + flag.removeprefix("--").replace("-", "_").upper()


def _directory(text: str) -> str:
    if not Path(text).is_dir():
        raise argparse.ArgumentTypeError(f"{text!r} must be a directory")
    return text


def _range(text: str) -> tuple[int, int]:
    min_children, _, max_children = text.partition(":")
    are_numbers = min_children.isdigit() and max_children.isdigit()
    if not are_numbers or int(min_children) > int(max_children) or int(max_children) == 0:
        raise argparse.ArgumentTypeError(f"the number of processes must be a range MIN:MAX such as 1:20, not {text!r}")
    return int(min_children), int(max_children)


def _seconds(text: str) -> float:
    return parse_argument(parse_duration, text) / 1000


def _address(text: str) -> tuple[str, int]:
    address = parse_argument(parse_address, text)
    if address.path:
        raise argparse.ArgumentTypeError("the address must be a TCP address HOST:PORT, not a Unix socket")
    return address.host, address.port


def _one_of(literal: Any) -> Callable[[str], str]:
    """Return an argparse type that accepts only the values of the Literal type `literal`.

    Unlike `choices`, a type also validates a default that comes from the environment.
    """

    def parse(text: str) -> str:
        if text not in get_args(literal):
            raise argparse.ArgumentTypeError(f"the value must be one of {', '.join(get_args(literal))}, not {text!r}")
        return text

    return parse


def run(arguments: argparse.Namespace) -> int:
    """Check the App or run a worker, and return the exit status. Without Linux's features, it is the portable one."""
    from fastcore_client._shared.broker_address import read_addresses

    arguments.broker = ",".join(arguments.broker or ()) or os.environ.get(f"{ENV_PREFIX}BROKER")
    if arguments.broker:
        try:
            read_addresses(arguments.broker)
        except ValueError as error:
            raise CommandError(f"invalid address for --broker: {error}", USAGE) from None
    if arguments.check:
        return check(arguments.app, arguments.broker)
    if all(hasattr(module, name) for module, name in SUPERVISOR_NEEDS):
        from fastcore_client._worker.service import serve
    else:
        from fastcore_client._worker.portable import serve

    try:
        return serve(settings(arguments))
    except OSError as error:
        raise CommandError(f"cannot start the worker: {error}", UNAVAILABLE) from None


def settings(arguments: argparse.Namespace) -> "Settings":
    """Build the worker's settings from its flags. Raises CommandError if the flags are invalid or conflict."""
    from msgspec.structs import replace

    from fastcore_client._worker.settings import Settings

    if arguments.health_tls is not None and arguments.health is None:
        raise CommandError("TLS is configured for the health endpoint, but --health HOST:PORT is missing", USAGE)
    if _variable("--target-wait") in os.environ:
        raise CommandError(f"{_variable('--target-wait')} has been removed; --autoscale now counts the jobs", USAGE)
    if arguments.reload_dir and not arguments.reload:
        raise CommandError("--reload-dir requires --reload", USAGE)
    main_queues: list[str] = []
    dedicated_groups = []
    for queue_argument in arguments.queue or os.environ.get(f"{ENV_PREFIX}QUEUE", "").split():
        names, is_dedicated, spec = queue_argument.partition("=")
        if is_dedicated:
            dedicated_groups.append(_dedicated_group(names, spec))
        else:
            main_queues += names.split(",")
    main_group = _group(main_queues, arguments.pool, arguments.concurrency, arguments.workers, arguments.autoscale)
    dedicated_queues: list[str] = []
    for group in dedicated_groups:
        dedicated_queues += group.queues
    has_default_size = arguments.pool == "processes" and not arguments.concurrency and not arguments.autoscale
    main_group = replace(main_group, excluded_queues=tuple(dedicated_queues), has_default_size=has_default_size)
    other_fields = [name for name in Settings.__struct_fields__ if name not in ("app", "groups")]
    return Settings(
        app=arguments.app,
        groups=_with_weights([main_group, *dedicated_groups], arguments),
        **{name: getattr(arguments, name) for name in other_fields},
    )


def _with_weights(groups: "list[GroupConfig]", arguments: argparse.Namespace) -> "tuple[GroupConfig, ...]":
    """Apply --weight and --queue-order to the groups, of which the first is the main one. Raises CommandError."""
    from msgspec.structs import replace

    weights = {}
    for text in arguments.weight or os.environ.get(f"{ENV_PREFIX}WEIGHT", "").split():
        queue, _, number = text.rpartition("=")
        if not queue or not number.isdecimal() or not 1 <= int(number) <= WEIGHT_MAX:
            raise CommandError(f"--weight must be QUEUE=N with N from 1 to {WEIGHT_MAX}, not {text!r}", USAGE)
        weights[queue] = int(number)
    if arguments.queue_order == "strict":
        if weights:
            raise CommandError("--weight cannot be combined with --queue-order strict", USAGE)
        if not groups[0].queues:
            raise CommandError("--queue-order strict requires --queue, to list the queues in order", USAGE)
        return tuple(replace(group, weights=None) for group in groups)
    unlisted_queues = tuple(queue for queue in weights if not any(queue in group.queues for group in groups))
    if unlisted_queues and groups[0].queues:
        raise CommandError(f"--weight names the queue {unlisted_queues[0]!r}, which is not listed with --queue", USAGE)
    weighted = []
    for group in groups:
        # A main group without --queue serves all of the App's queues, so the remaining weights are its own.
        queues = group.queues or unlisted_queues
        weighted.append(replace(group, weights={queue: weights[queue] for queue in queues if queue in weights}))
    return tuple(weighted)


def _dedicated_group(names: str, spec: str) -> "GroupConfig":
    pool, has_number, number = spec.partition(":")
    try:
        jobs = positive(number) if has_number else None
    except argparse.ArgumentTypeError as error:
        raise CommandError(f"invalid concurrency in --queue {names}={spec}: {error}", USAGE) from None
    return _group(names.split(","), pool, jobs)


def _group(
    queues: Sequence[str],
    pool: str,
    jobs: int | None,
    workers: int | None = None,
    scale: tuple[int, int] | None = None,
) -> "GroupConfig":
    """Build the configuration of the group of processes that serves `queues`. Raises CommandError for invalid values.

    `jobs`, `workers` and `scale` are the values of --concurrency, --workers and --autoscale.
    """
    from fastcore_client._worker.job_table import SLOTS_MAX
    from fastcore_client._worker.settings import GroupConfig

    if pool not in SLOTS:
        raise CommandError(f"pool must be one of {', '.join(SLOTS)}, not {pool!r}", USAGE)
    if pool == "processes":
        if workers is not None:
            raise CommandError("--workers does not apply to the processes pool; use --concurrency N", USAGE)
        slots = 1
        workers = jobs or available_cpus().usable
    else:
        slots = jobs or SLOTS[pool]
        workers = workers or 1
    if slots > SLOTS_MAX:
        raise CommandError(
            f"concurrency must be at most {SLOTS_MAX} per process; use --workers to add processes", USAGE
        )
    min_children, max_children = scale or (workers, workers)
    return GroupConfig(
        queues=tuple(queues), pool=pool, slots=slots, min_children=min_children, max_children=max_children
    )


def check(target: str, urls: str | None) -> int:
    """Load the task application named by `target`, print its tasks and schedules, and check that its broker responds.

    `urls` overrides the application's broker URLs. Raises CommandError if loading or the broker request fails.
    """
    from msgspec import structs

    from fastcore_client import App, TasksError
    from fastcore_client._internal.annotations import signature_of
    from fastcore_client._internal.schedules import build_manifest
    from fastcore_client._worker.loading import network_client

    try:
        app = App.load(target, urls)
        client = network_client(app)
        schedules = build_manifest(app)["schedules"]
    except Exception as error:
        traceback.print_exc()
        raise CommandError(f"the task application {target} cannot be loaded: {error}", CONFIG) from None
    if not app.tasks:
        raise CommandError(
            f"{target} has no tasks; its module must import the modules that define them, or a Django project must "
            "set DJANGO_SETTINGS_MODULE",
            CONFIG,
        )
    for name, task in sorted(app.tasks.items()):
        defaults = structs.asdict(type(task.job_options)())
        options = structs.asdict(task.job_options)
        overrides = [f"{key}={value!r}" for key, value in options.items() if value != defaults[key]]
        parameters = "" if app.hooks.executor else signature_of(task.function)
        print(f"{name}{parameters}  {' '.join(overrides)}".rstrip())
    for schedule in sorted(schedules, key=lambda schedule: schedule["name"]):
        timing = f"{schedule['cron']} ({schedule['tz']})" if "cron" in schedule else f"every {schedule['every']} s"
        print(f"schedule {schedule['name']}: {timing}")
    try:
        client.call("INFO")
    except TasksError as error:
        raise CommandError(str(error), UNAVAILABLE) from None
    print(f"{target}: ok ({len(app.tasks)} tasks; the broker at {client.address} is reachable)")
    return OK
