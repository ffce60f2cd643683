"""`fastcore up`: runs all services on this machine, with the user's application or the demos, until Ctrl-C."""

import argparse
import os
import re
import shutil
from pathlib import Path

from fastcore._internal.descriptors import INHERITED_FILES_MAX, raise_file_limit
from fastcore_client._shared.arguments import parse_argument
from fastcore_client._shared.exits import CONFIG, NO_INPUT, USAGE, CommandError
from fastcore_client._shared.units import Address, parse_address
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.common import add_service_flags, command, refuse_database_directory
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.cli.up.files import Files
from fastcore_services.cli.up.procfile import read_dotenv, service_settings
from fastcore_services.cli.up.release_directory import refuse_release_directory
from fastcore_services.cli.up.removed_flags import add_removed_flags, reject_removed_flags
from fastcore_services.cli.up.services import LOADERS, TLS_UNSUPPORTED
from fastcore_services.cli.up.stack import Stack
from fastcore_services.gateway.serving import CONFIG_VARIABLE

CHILD_TLS_VARIABLE = re.compile(r"FASTCORE_(TASKS|REALTIME|KV)_(CONTROL_)?TLS(_.+)?")
EXAMPLES = """\
  fastcore up -- python manage.py runserver    your development server, from your own environment
  fastcore up                                  the processes in ./Procfile, or else the demos
  fastcore up --production -- gunicorn mysite.wsgi
  fastcore up --production --static /assets/=dist
  fastcore up --listen :8000                   let the gateway listen on all interfaces
  fastcore up -c gateway.yaml                  use your own gateway config, without the demos

  source var/env                               get the service URLs in another terminal
  kill -HUP <pid>                              deploy new code without a failed request

a Procfile:
  web: gunicorn mysite.wsgi --threads 16       or any server that listens on 127.0.0.1:$PORT
  worker: python manage.py fastcore_worker     or: fastcore-client worker MODULE:APP

--config, --workers, --listen and --control apply to the gateway.
Your commands get PORT, FASTCORE_TASKS_URL, FASTCORE_KV_URL, FASTCORE_REALTIME_URL,
FASTCORE_REALTIME_API_KEY and FASTCORE_REALTIME_TOKEN_SECRET."""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `up` command."""
    parser = command(subparsers, "up", SUMMARIES["up"], EXAMPLES)
    own = parser.add_argument_group("your own commands")
    own.add_argument("command", metavar="-- COMMAND", nargs="*", help="the web server to run behind the gateway")
    own.add_argument(
        "--procfile",
        metavar="FILE",
        help="run the `NAME: COMMAND` lines of FILE; a command replaces its `web` (default without one: ./Procfile)",
    )
    own.add_argument(
        "--production",
        action="store_true",
        help="restart the web server when it exits or freezes, reload it on HUP, and apply timeouts, limits and "
        "compression",
    )
    own.add_argument(
        "--upstream",
        metavar="HOST:PORT",
        type=_address,
        help="run no commands, and forward to a development server that runs elsewhere, such as on a container's host",
    )
    for flag, text in (
        ("--static", "serve static files from DIR at the URL path PREFIX; may be repeated"),
        ("--media", "like --static, but for public uploads: browsers will not run scripts in them"),
    ):
        own.add_argument(flag, metavar="PREFIX=DIR", type=_mount, action="append", default=[], help=text)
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
    add_removed_flags(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Start and supervise all services, and return the exit status."""
    reject_removed_flags(arguments)
    if arguments.production:
        refuse_release_directory()
    procfile = _choose_procfile(arguments)
    if procfile:
        os.environ.update(service_settings(read_dotenv(), arguments.without))
    if names := sorted(filter(CHILD_TLS_VARIABLE.fullmatch, os.environ)):
        raise CommandError(f"{', '.join(names)} must not be set: {TLS_UNSUPPORTED}", CONFIG)
    config = arguments.config or os.environ.get(CONFIG_VARIABLE) or None
    for name in arguments.without:
        if getattr(arguments, f"{name}_config"):
            raise CommandError(f"--{name}-config has no effect with --without {name}", USAGE)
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
            files.refuse_unfinished_restore()
            return stack.run(lock.fileno())


def _choose_procfile(arguments: argparse.Namespace) -> str | None:
    """Check the user's command, and return the Procfile, if one applies."""
    words = arguments.command
    if words and not shutil.which(words[0]):
        raise CommandError(f"{words[0]}: no such program; activate your project's environment first", NO_INPUT)
    procfile: str | None = arguments.procfile
    if arguments.upstream and (procfile or words or arguments.production):
        raise CommandError("--upstream cannot be combined with a command, --procfile or --production", USAGE)
    if procfile or words or arguments.upstream:
        return procfile
    if Path("Procfile").exists():
        return "Procfile"
    if arguments.production:
        raise CommandError("--production requires a Procfile, or a command such as `-- gunicorn mysite.wsgi`", USAGE)
    return None


def _service_names(text: str) -> list[str]:
    names = [name.strip() for name in text.split(",")]
    if not LOADERS.keys() >= set(names):
        raise argparse.ArgumentTypeError(f"must list some of {', '.join(LOADERS)}, not {text!r}")
    return names


def _address(text: str) -> Address:
    return parse_argument(parse_address, text)


def _mount(text: str) -> tuple[str, str]:
    """Parse PREFIX=DIR into a URL prefix that ends with a slash, and an absolute path."""
    prefix, _, directory = text.partition("=")
    if not prefix.startswith("/") or not directory:
        raise argparse.ArgumentTypeError(f"must have the form PREFIX=DIR, such as /static/=public, not {text!r}")
    return prefix.rstrip("/") + "/", str(Path(directory).expanduser().absolute())
