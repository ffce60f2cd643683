"""Argument parsing and output helpers that the subcommands share."""

import argparse
from collections.abc import Iterator, Sequence
from os import PathLike
from typing import TYPE_CHECKING

from fastcore._internal import directories
from fastcore_client._shared.exits import CONFIG, EXIT_STATUSES, CommandError

if TYPE_CHECKING:
    from fastcore_services.common.config.service_settings import Flags


def command(
    subparsers: argparse._SubParsersAction[argparse.ArgumentParser],
    name: str,
    summary: str,
    examples: str,
    exit_statuses: str = EXIT_STATUSES,
) -> argparse.ArgumentParser:
    """Add and return a subcommand parser whose help ends with `examples` and the exit statuses."""
    return subparsers.add_parser(
        name,
        help=summary,
        description=summary,
        epilog=f"examples:\n{examples}\n\n{exit_statuses}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )


def add_service_flags(parser: argparse.ArgumentParser, config_variable: str) -> None:
    """Add the --config, --workers, --listen and --control flags to `parser`."""
    parser.add_argument("-c", "--config", metavar="FILE", help=f"YAML config file (or environment {config_variable})")
    parser.add_argument("-w", "--workers", metavar="N", help="number of worker processes, or `auto` for one per CPU")
    add_listen_flag(parser)
    parser.add_argument(
        "--control", metavar="ADDRESS", help="address of the control plane (health checks, metrics, web console)"
    )


def add_listen_flag(parser: argparse.ArgumentParser) -> None:
    """Add the repeatable --listen flag to `parser`, with gunicorn's names for it as aliases."""
    parser.add_argument(
        "--listen",
        "-b",
        "--bind",
        metavar="ADDRESS",
        action="append",
        help="host:port, [ipv6]:port or unix:/path; may be repeated",
    )


def add_control_flags(parser: argparse.ArgumentParser, config_help: str, control_help: str) -> None:
    """Add the flags that select a control plane to a subcommand's parser.

    --config and --control have no default, so that they do not overwrite values given before the subcommand's name.
    """
    parser.add_argument("-c", "--config", metavar="FILE", default=argparse.SUPPRESS, help=config_help)
    parser.add_argument("--control", metavar="ADDRESS", default=argparse.SUPPRESS, help=control_help)
    parser.add_argument("--tls", action="store_true", help="use HTTPS (the default if the settings have control_tls)")
    parser.add_argument(
        "--ca", metavar="FILE", help="PEM file of trusted CAs (the certificate in the settings, or the system's CAs)"
    )
    parser.add_argument("--cert", metavar="FILE", help="PEM file with a client certificate and its key")


def flags(arguments: argparse.Namespace, *extra: str) -> Flags:
    """Return the settings given on the command line, as {setting path: (flag name, value)}.

    This covers --workers, --listen, --control and the flags named in `extra`.
    """
    given: dict[tuple[str | int, ...], tuple[str, object]] = {}
    for name in ("workers", "listen", "control", *extra):
        value = getattr(arguments, name, None)
        if value is not None:
            given[(name,)] = (f"--{name}", value)
    return given


def format_table(rows: Sequence[Sequence[str]], text_columns: int) -> Iterator[str]:
    """Yield the lines of a table. The first `text_columns` columns are aligned left, and the others right."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for cells in rows:
        aligned = [
            cell.ljust(width) if i < text_columns else cell.rjust(width)
            for i, (cell, width) in enumerate(zip(cells, widths, strict=True))
        ]
        yield "  ".join(aligned).rstrip()


def refuse_database_directory(path: PathLike[str]) -> None:
    """Raise CommandError if the directory `path` holds a database, so that no config files are written into it."""
    found = directories.identify(path)
    if found is not None and found is not directories.Format.UNRELATED:
        raise CommandError(f"{path}: this directory contains {found.value}; keep config files elsewhere", CONFIG)
