"""The process options of gunicorn, for the commands of the four services."""

import argparse
import re
from typing import TYPE_CHECKING, Any

from fastcore_client._shared.exits import USAGE, CommandError

if TYPE_CHECKING:
    from fastcore_services.common.config.service_settings import Flags

# The destinations have a prefix, because subcommands have flags of their own, such as `fastcore kv backup --user`.
PREFIX = "process_"
SETTINGS = {"user": "--user", "group": "--group", "pid_file": "--pid", "log_level": "--log-level"}
STOCK_GUNICORN = "or run the service under gunicorn (docs/gunicorn.md)"
ALTERNATIVES = {
    ("-D", "--daemon"): f"run the service under systemd or another supervisor, {STOCK_GUNICORN}",
    ("--chdir",): f"change the directory before starting the service, {STOCK_GUNICORN}",
    ("-e", "--env"): "set the variable in the environment of this command",
    ("--error-logfile", "--log-file"): f"redirect standard error, {STOCK_GUNICORN}",
    ("--access-logfile",): f"use the gateway's `access_log` setting, {STOCK_GUNICORN}",
    ("--certfile", "--keyfile"): "use the `tls` setting (docs/tls.md)",
    ("--graceful-timeout",): "use the `timeouts.drain` setting",
    ("-w", "--workers"): "this service always has one worker, so remove the option",
}


class _Unsupported(argparse.Action):
    """Rejects an option of gunicorn, and names the alternative in `const`."""

    def __call__(self, parser: argparse.ArgumentParser, namespace: Any, values: Any, option: str | None = None) -> None:
        parser.error(f"{option} is not supported; {self.const}")


def add_process_flags(parser: argparse.ArgumentParser) -> None:
    """Add gunicorn's process options to the parser of a service, which must already have its default for `run`."""
    group = parser.add_argument_group("process options, as in gunicorn")
    group.add_argument(
        "-u", "--user", dest=f"{PREFIX}user", metavar="USER", help="run the workers as this user; requires root"
    )
    group.add_argument(
        "-g", "--group", dest=f"{PREFIX}group", metavar="GROUP", help="their group (default: that of --user)"
    )
    group.add_argument("-p", "--pid", dest=f"{PREFIX}pid_file", metavar="FILE", help="write the master's PID to FILE")
    group.add_argument(
        "--log-level",
        dest=f"{PREFIX}log_level",
        metavar="LEVEL",
        type=str.lower,
        help="debug, info, warning, error or critical (default: info)",
    )
    group.add_argument(
        "-m",
        "--umask",
        dest=f"{PREFIX}umask",
        metavar="MASK",
        type=_parse_umask,
        help="permissions to remove from Unix sockets, such as 007 (default: 0)",
    )
    for names, alternative in ALTERNATIVES.items():
        # Reject gunicorn's other options with advice, unless the service has an option of that name itself.
        if names[-1] not in parser._option_string_actions:
            hidden = argparse.SUPPRESS
            group.add_argument(*names, action=_Unsupported, const=alternative, nargs="?", dest=hidden, help=hidden)
    parser.set_defaults(run_service=parser.get_default("run"))


def _parse_umask(text: str) -> int:
    """Parse a mask as gunicorn does: it is octal only with a leading zero."""
    base = 8 if re.fullmatch(r"0\d+", text) else 0  # Base 0 reads a Python literal, such as 18 or 0o22.
    try:
        mask = int(text, base)
    except ValueError:
        mask = -1  # The range check reports the error.
    if not 0 <= mask <= 0o777:
        raise argparse.ArgumentTypeError(f"must be a number from 0 to 0777, such as 007, not {text!r}")
    return mask


def process_flags(arguments: argparse.Namespace) -> Flags:
    """Return the settings that the process options override, as {setting path: (flag name, value)}."""
    given: dict[tuple[str | int, ...], tuple[str, object]] = {}
    for name, flag in SETTINGS.items():
        value = getattr(arguments, PREFIX + name)
        if value is not None:
            given[(name,)] = (flag, value)
    return given


def reject_unused_process_flags(arguments: argparse.Namespace) -> None:
    """Raise CommandError if a process option precedes a subcommand, which would ignore it."""
    # A subcommand replaces `run`, while `run_service` keeps the function of the service itself.
    if getattr(arguments, "run_service", arguments.run) is not arguments.run:
        for name, flag in {**SETTINGS, "umask": "--umask"}.items():
            if getattr(arguments, PREFIX + name) is not None:
                raise CommandError(f"{flag} applies only to the service itself; remove it before a subcommand", USAGE)
