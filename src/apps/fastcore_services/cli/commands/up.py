"""`fastcore up`: runs all services on this machine, with the user's application or the demos, until Ctrl-C."""

import argparse
import os
import re
import shlex
import shutil
from pathlib import Path

from fastcore._internal.descriptors import INHERITED_FILES_MAX, raise_file_limit
from fastcore_client._shared.arguments import parse_argument, positive
from fastcore_client._shared.exits import CONFIG, NO_INPUT, USAGE, CommandError
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import add_service_flags, command, refuse_database_directory
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.cli.up.files import Files
from fastcore_services.cli.up.procfile import read_procfile
from fastcore_services.cli.up.services import LOADERS, TLS_UNSUPPORTED
from fastcore_services.cli.up.stack import Stack
from fastcore_services.gateway.serving import CONFIG_VARIABLE

CHILD_TLS_VARIABLE = re.compile(r"FASTCORE_(TASKS|REALTIME|KV)_(CONTROL_)?TLS(_.+)?")
EXAMPLES = """\
  fastcore up -- python manage.py runserver    your development server, from your own environment
  fastcore up                                  the processes in ./Procfile, or else the demos
  fastcore up --app mysite.wsgi:application    your WSGI or ASGI application under gunicorn, for production
  fastcore up --app main:app --worker jobs:app --static /assets/=dist
  fastcore up --listen :8000                   let the gateway listen on all interfaces
  fastcore up -c gateway.yaml                  use your own gateway config, without the demos

  source var/env                               get the service URLs in another terminal
  kill -HUP <pid>                              reload the code of --app

a Procfile:
  web: python manage.py runserver
  worker: python manage.py fastcore_worker     or: fastcore-client worker MODULE:APP --reload

--config, --workers, --listen and --control apply to the gateway. gunicorn reads gunicorn.conf.py and GUNICORN_CMD_ARGS.
The application and the worker get FASTCORE_TASKS_URL, FASTCORE_KV_URL, FASTCORE_REALTIME_URL,
FASTCORE_REALTIME_API_KEY and FASTCORE_REALTIME_TOKEN_SECRET."""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `up` command."""
    parser = command(subparsers, "up", SUMMARIES["up"], EXAMPLES)
    own = parser.add_argument_group("your own commands, for development")
    own.add_argument("command", metavar="-- COMMAND", nargs="*", help="the web server to run behind the gateway")
    own.add_argument(
        "--procfile",
        metavar="FILE",
        help="run the `NAME: COMMAND` lines of FILE; a command or --app replaces its `web` (default without them: "
        "./Procfile)",
    )
    app = parser.add_argument_group("your application under gunicorn, for production")
    app.add_argument("--app", metavar="MODULE:APP", help="the WSGI or ASGI application to run behind the gateway")
    app.add_argument(
        "--app-workers",
        metavar="N",
        type=positive,
        help="number of application processes (default: WEB_CONCURRENCY, or 1)",
    )
    app.add_argument(
        "--app-worker-class",
        metavar="CLASS",
        help="gunicorn's worker class, such as gevent (default: gthread for WSGI, and uvicorn for ASGI)",
    )
    worker = app.add_mutually_exclusive_group()
    worker.add_argument(
        "--worker",
        metavar="MODULE:APP",
        type=_worker_target,
        help="the fastcore_client App to run, with any options of `fastcore worker` (default: the application's App)",
    )
    worker.add_argument("--no-worker", action="store_true", help="run no task worker")
    for flag, text in (
        ("--static", "serve static files from DIR at the URL path PREFIX; may be repeated"),
        ("--media", "like --static, but for public uploads: browsers will not run scripts in them"),
    ):
        app.add_argument(flag, metavar="PREFIX=DIR", type=_mount, action="append", default=[], help=text)
    add_service_flags(parser, CONFIG_VARIABLE)
    parser.add_argument(
        "--without",
        metavar="NAMES",
        type=_service_names,
        action="extend",
        default=[],
        help="leave out these services, separated by commas: tasks, realtime, kv",
    )
    for name in LOADERS:
        text = f"YAML config file of `fastcore {name}` (or environment FASTCORE_{name.upper()}_CONFIG)"
        parser.add_argument(f"--{name}-config", metavar="FILE", help=text)
    parser.add_argument(
        "--statsd", metavar="ADDRESS", help="send the metrics of all four services to this statsd server"
    )
    parser.add_argument(
        "--var", metavar="DIR", default="var", help="directory for data and generated config files (default: var)"
    )
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Start and supervise all services, and return the exit status."""
    if names := sorted(filter(CHILD_TLS_VARIABLE.fullmatch, os.environ)):
        raise CommandError(f"{', '.join(names)} must not be set: {TLS_UNSUPPORTED}", CONFIG)
    config = arguments.config or os.environ.get(CONFIG_VARIABLE) or None
    for name in ("app_workers", "app_worker_class", "static", "media"):
        if getattr(arguments, name) and not arguments.app:
            raise CommandError(f"--{name.replace('_', '-')} requires --app", USAGE)
    for name in arguments.without:
        if getattr(arguments, f"{name}_config"):
            raise CommandError(f"--{name}-config has no effect with --without {name}", USAGE)
    procfile = _read_commands(arguments)
    if config and (arguments.static or arguments.media):
        raise CommandError(f"--static and --media apply only to the generated config; add routes to {config}", USAGE)
    if arguments.statsd:
        os.environ.update({f"FASTCORE_{name.upper()}_STATSD": arguments.statsd for name in ("gateway", *LOADERS)})
    files = Files(Path(arguments.var))
    with translate_settings_errors():
        stack = Stack(arguments, config, files, procfile)
        raise_file_limit(INHERITED_FILES_MAX)
        refuse_database_directory(files.directory)
        with files.lock() as lock:
            return stack.run(lock.fileno())


def _read_commands(arguments: argparse.Namespace) -> dict[str, str]:
    """Check the user's command, and return the entries of the Procfile, if one applies."""
    command_words = arguments.command
    procfile = arguments.procfile
    if command_words and arguments.app:
        raise CommandError(
            f"pass either --app or a command, but not both --app and `{shlex.join(command_words)}`", USAGE
        )
    if command_words and not shutil.which(command_words[0]):
        raise CommandError(f"{command_words[0]}: no such program; activate your project's environment first", NO_INPUT)
    # ./Procfile is the default only if the command line names nothing to run.
    if not (procfile or command_words or arguments.app) and Path("Procfile").exists():
        procfile = "Procfile"
    if arguments.worker and (procfile or command_words) and not arguments.app:
        raise CommandError("--worker would not run in your own environment; add the worker to a Procfile", USAGE)
    return read_procfile(procfile) if procfile else {}


def _service_names(text: str) -> list[str]:
    names = [name.strip() for name in text.split(",")]
    if not LOADERS.keys() >= set(names):
        raise argparse.ArgumentTypeError(f"must list some of {', '.join(LOADERS)}, not {text!r}")
    return names


def _mount(text: str) -> tuple[str, str]:
    """Parse PREFIX=DIR into a URL prefix that ends with a slash, and an absolute path."""
    prefix, _, directory = text.partition("=")
    if not prefix.startswith("/") or not directory:
        raise argparse.ArgumentTypeError(f"must have the form PREFIX=DIR, such as /static/=public, not {text!r}")
    return prefix.rstrip("/") + "/", str(Path(directory).expanduser().absolute())


def _worker_target(text: str) -> str:
    words = parse_argument(shlex.split, text)
    if not words or words[0].isdigit():
        raise argparse.ArgumentTypeError(f"must name a task app, such as shop.tasks:app, not {text!r}")
    return text
