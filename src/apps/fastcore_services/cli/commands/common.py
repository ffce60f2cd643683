"""Argument parsing helpers that the subcommands share."""

import argparse
from collections.abc import Mapping
from os import PathLike
from typing import Any

from fastcore import directories
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.common.runtime.exits import CONFIG, EXIT_STATUSES, CommandError


def command(
    subparsers: "argparse._SubParsersAction[argparse.ArgumentParser]", name: str, summary: str, examples: str
) -> argparse.ArgumentParser:
    """Add and return a subcommand parser whose help ends with `examples` and the exit statuses."""
    return subparsers.add_parser(
        name,
        help=summary,
        description=summary,
        epilog=f"examples:\n{examples}\n\n{EXIT_STATUSES}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )


def add_service_flags(parser: argparse.ArgumentParser, config_variable: str) -> None:
    """Add the --config, --workers, --listen and --control flags to `parser`."""
    parser.add_argument("-c", "--config", metavar="FILE", help=f"YAML config file (or environment {config_variable})")
    parser.add_argument("--workers", metavar="N", help="number of worker processes, or `auto` for one per CPU")
    parser.add_argument(
        "--listen", metavar="ADDRESS", action="append", help="host:port, [ipv6]:port or unix:/path; may be repeated"
    )
    parser.add_argument(
        "--control", metavar="ADDRESS", help="address of the control plane (health checks, metrics, web UI)"
    )


def flags(arguments: argparse.Namespace) -> Mapping[Path, tuple[str, Any]]:
    """Return the service flags that were given, as {setting path: (flag name, value)}."""
    return {
        (name,): (f"--{name}", value)
        for name in ("workers", "listen", "control")
        if (value := getattr(arguments, name, None)) is not None
    }


def refuse_database_directory(path: PathLike[str]) -> None:
    """Raise CommandError if the directory `path` holds a database, so that no config files are written into it."""
    found = directories.identify(path)
    if found is not None and found is not directories.Format.UNRELATED:
        raise CommandError(f"{path}: this directory contains {found.value}; use another directory", CONFIG)
