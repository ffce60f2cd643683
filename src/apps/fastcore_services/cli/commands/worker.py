"""`fastcore worker`: runs the jobs of a program that uses fastcore.tasks."""

import argparse
import inspect
import os
import traceback
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeVar, get_args

from fastcore.logformat import LogFormat, LogLevel
from fastcore_services.cli.commands.common import command
from fastcore_services.common.config.units import parse_address, parse_duration, parse_size
from fastcore_services.common.runtime.exits import CONFIG, OK, UNAVAILABLE, USAGE, CommandError

if TYPE_CHECKING:
    from fastcore.tasks._worker.settings import Group, Pool, Settings
    from fastcore.tls import ServerContext

T = TypeVar("T")

VARIABLES = "FASTCORE_WORKER_"
SLOTS: "dict[Pool, int]" = {"processes": 1, "threads": 8, "greenlets": 100, "asyncio": 100}
"""Jobs that a process runs at a time, if nobody says how many."""

EXAMPLES = f"""\
  fastcore worker --check shop.jobs:app         does it load, what are its tasks, is the broker there?
  fastcore worker shop.jobs:app                 a process for each CPU, one job at a time in each
  fastcore worker shop.jobs:app --pool threads --concurrency 16
                                                for tasks that mostly wait; greenlets and asyncio for hundreds
  fastcore worker shop.jobs:app --queue urgent --queue default --queue mail=threads:8
                                                urgent before default; mail in a process of its own
  fastcore worker shop.jobs:app --autoscale 1:20 --wait 10s
                                                as many processes as keep 19 of 20 jobs from waiting 10 s
  fastcore worker shop.jobs:app --reload        while you write it

  kill -TERM <pid>    no more jobs; those that run have --grace to end, and what is left is handed back at once
  kill -HUP <pid>     new processes, with new code; each old one goes when its jobs have ended

The brokers come from --broker, App("tcp://...") or FASTCORE_TASKS_URL, in that order; the default is the broker on this
machine. With several URLs, separated by commas, the worker fails over between them. Flags that take a value
are also environment variables, as in {VARIABLES}CONCURRENCY=4."""


def add(subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    parser = command(subparsers, "worker", "Run the jobs of an App of fastcore.tasks.", EXAMPLES)
    parser.add_argument("app", metavar="MODULE:APP", help="where the App is, as in shop.jobs:app")
    parser.add_argument(
        "--check", action="store_true", help="load it, list its tasks, look for the broker; run nothing"
    )
    parser.add_argument("--reload", action="store_true", help="start anew when a Python file below this folder changes")
    parser.add_argument(
        "--queue",
        action="append",
        metavar="NAME[=POOL:N]",
        help="only from these, in this order; with a pool it has processes of its own (all queues of the App)",
    )
    parser.add_argument(
        "--broker",
        action="append",
        metavar="URL[,URL]",
        help="use these brokers instead of the App's; may be repeated",
    )

    def flag(name: str, text: str, default: str | None = None, **options: Any) -> None:
        variable = VARIABLES + name.removeprefix("--").replace("-", "_").upper()
        parser.add_argument(name, help=text, default=os.environ.get(variable, default), **options)

    flag("--pool", f"what runs jobs: {', '.join(SLOTS)} (processes)", "processes", metavar="POOL")
    flag("--concurrency", "jobs at a time: processes, or threads and the like in each", type=_count, metavar="N")
    flag("--workers", "processes that have threads, greenlets or asyncio (1)", type=_count, metavar="N")
    flag("--autoscale", "processes there may be, as many as the backlog needs", type=_range, metavar="MIN:MAX")
    flag("--wait", "what 19 of 20 jobs may wait, for --autoscale (5s)", "5s", type=_seconds, metavar="TIME")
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
    flag("--grace", "what running jobs have after SIGTERM (25s)", "25s", type=_seconds, metavar="TIME")
    flag(
        "--cleanup", "what a task has after its timeout, then it is killed (10s)", "10s", type=_seconds, metavar="TIME"
    )
    flag("--timeout", "of silence, after which others get a process' jobs (15s)", "15s", type=_seconds, metavar="TIME")
    flag("--max-jobs", "replace a process after so many", type=_count, metavar="N")
    flag("--max-memory", "replace a process that has more, when its jobs have ended", type=_size, metavar="SIZE")
    flag("--kill-memory", "kill a process that has more; its job has failed", type=_size, metavar="SIZE")
    flag("--ca", "who signed the broker's certificate, if the system does not know them", metavar="FILE")
    flag("--certificate", "with its key, if the broker wants one", metavar="FILE")
    flag("--health", "serve /livez, /readyz and /metrics here", type=_address, metavar="HOST:PORT")
    flag("--health-certificate", "serve --health over TLS with this certificate chain", metavar="FILE")
    flag("--health-key", "its private key, if that is in a separate file", metavar="FILE")
    flag("--health-ca", "require client certificates signed by a CA in this file", metavar="FILE")
    flag("--health-tls", "the `tls` block of --health in YAML, as in '{minimum_version: \"1.3\"}'", metavar="BLOCK")
    parser.set_defaults(run=run)


def _count(text: str) -> int:
    if not text.isdigit() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is no positive number")
    return int(text)


def _range(text: str) -> tuple[int, int]:
    least, _, most = text.partition(":")
    if not (least.isdigit() and most.isdigit() and int(least) <= int(most) and int(most)):
        raise argparse.ArgumentTypeError(f"{text!r} is not MIN:MAX, as in 1:20")
    return int(least), int(most)


def _seconds(text: str) -> float:
    return _read(parse_duration, text) / 1000


def _size(text: str) -> int:
    return _read(parse_size, text)


def _address(text: str) -> tuple[str, int]:
    address = _read(parse_address, text)
    if address.path:
        raise argparse.ArgumentTypeError("health is served over TCP: HOST:PORT")
    return address.host, address.port


def _read(parse: Callable[[str], T], text: str) -> T:
    try:
        return parse(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None


def _one_of(literal: Any) -> Callable[[str], str]:
    """Return an argparse type. Unlike `choices`, it also validates a default that comes from the environment."""

    def parse(text: str) -> str:
        if text not in get_args(literal):
            raise argparse.ArgumentTypeError(f"must be one of {', '.join(get_args(literal))}, not {text!r}")
        return text

    return parse


def run(arguments: argparse.Namespace) -> int:
    from fastcore.tasks._internal.address import read_addresses

    arguments.broker = ",".join(arguments.broker or ()) or os.environ.get(f"{VARIABLES}BROKER")
    if arguments.broker:
        try:
            read_addresses(arguments.broker)
        except ValueError as error:
            raise CommandError(f"--broker: {error}", USAGE) from None
    if arguments.check:
        return check(arguments.app, arguments.broker)
    from fastcore.tasks._worker.service import serve

    try:
        return serve(settings(arguments), health_tls(arguments))
    except OSError as error:
        raise CommandError(f"it cannot start: {error}", UNAVAILABLE) from None


def health_tls(arguments: argparse.Namespace) -> "Callable[[], ServerContext | None]":
    """Check the health listener's TLS flags, and return a factory for its context. Raises CommandError."""
    shorthands = {
        "certificate": ("--health-certificate", arguments.health_certificate),
        "key": ("--health-key", arguments.health_key or arguments.health_certificate),
        "ca_file": ("--health-ca", arguments.health_ca),
    }
    flags: dict[Any, Any] = {(key,): flag for key, flag in shorthands.items() if flag[1] is not None}
    if not flags and arguments.health_tls is None:
        return lambda: None
    from fastcore.shm import Region
    from fastcore_services.common.config.loader import load
    from fastcore_services.common.config.tls import Tls, check_tls
    from fastcore_services.common.runtime.tls import control_context

    loaded = load(Tls, VARIABLES, text=arguments.health_tls or "{}", file="--health-tls", flags=flags)
    problems = loaded.problems or [loaded.problem(*finding) for finding in check_tls(loaded.settings, ())]
    if problems:
        raise CommandError("\n".join(map(str, problems)), CONFIG)
    return lambda: control_context(loaded.settings, Region())


def settings(arguments: argparse.Namespace) -> "Settings":
    """Raises CommandError."""
    from fastcore.tasks._worker.settings import Settings

    if arguments.health_certificate is None and arguments.health_tls is None:
        if arguments.health_key is not None or arguments.health_ca is not None:
            raise CommandError("--health-key and --health-ca require --health-certificate or --health-tls", USAGE)
    elif arguments.health is None:
        raise CommandError("--health-tls or --health-certificate requires --health", USAGE)
    named, groups = [], []
    for text in arguments.queue or os.environ.get(f"{VARIABLES}QUEUE", "").split():
        names, is_own, how = text.partition("=")
        if is_own:
            groups.append(_own_group(names, how))
        else:
            named.append(names)
    main = _group(named, arguments.pool, arguments.concurrency, arguments.workers, arguments.autoscale)
    return Settings(
        app=arguments.app,
        groups=(main, *groups),
        **{name: getattr(arguments, name) for name in Settings.__struct_fields__ if name not in ("app", "groups")},
    )


def _own_group(names: str, how: str) -> "Group":
    pool, has_number, number = how.partition(":")
    try:
        jobs = _count(number) if has_number else None
    except argparse.ArgumentTypeError as error:
        raise CommandError(f"--queue {names}={how}: {error}", USAGE) from None
    return _group(names.split(","), pool, jobs)


def _group(
    queues: Sequence[str],
    pool: str,
    jobs: int | None,
    workers: int | None = None,
    scale: tuple[int, int] | None = None,
) -> "Group":
    """jobs: at a time."""
    from fastcore.cpus import available_cpus
    from fastcore.tasks._worker.job_table import SLOTS_MAX
    from fastcore.tasks._worker.settings import Group

    if pool not in SLOTS:
        raise CommandError(f"there is no pool {pool!r}; there are {', '.join(SLOTS)}", USAGE)
    if pool == "processes":
        if workers is not None:
            raise CommandError("--workers is for other pools; processes run one job each: --concurrency N", USAGE)
        slots, workers = 1, jobs or available_cpus().usable
    else:
        slots, workers = jobs or SLOTS[pool], workers or 1
    if slots > SLOTS_MAX:
        raise CommandError(f"a process runs at most {SLOTS_MAX} jobs at a time: more of them take --workers", USAGE)
    least, most = scale or (workers, workers)
    return Group(queues=tuple(queues), pool=pool, slots=slots, least=least, most=most)


def check(place: str, urls: str | None) -> int:
    """Prints its tasks, and whether its broker answers. Raises CommandError."""
    from msgspec import structs

    from fastcore.tasks import App, TasksError
    from fastcore.tasks._worker.child import select_brokers

    try:
        app = App.load(place)
        client = select_brokers(app, urls)
    except Exception as error:
        traceback.print_exc()
        raise CommandError(f"{place} cannot be loaded: {error}", CONFIG) from None
    for name, task in sorted(app.tasks.items()):
        usual = structs.asdict(type(task.terms)())
        said = (f"{key}={value!r}" for key, value in structs.asdict(task.terms).items() if value != usual[key])
        print(f"{name}{inspect.signature(task.function)}  {' '.join(said)}".rstrip())
    try:
        client.call("INFO")
    except TasksError as error:
        raise CommandError(str(error), UNAVAILABLE) from None
    print(f"{place}: ok ({len(app.tasks)} tasks; the broker at {client.addresses[0]} answers)")
    return OK
