"""The entry point of the `fastcore-client` command and of `python -m fastcore_client`."""

import argparse
import sys
from collections.abc import Sequence
from pathlib import Path

from fastcore_client._shared import logformat, worker_command
from fastcore_client._shared.exits import CONFIG, USAGE, CommandError


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command with the arguments `argv`, by default those of the process, and return its exit status."""
    parser = argparse.ArgumentParser(prog="fastcore-client", description="The client of fastcore's task queue.")
    subparsers = parser.add_subparsers(metavar="COMMAND", required=True)
    worker_command.add(subparsers, "Run the jobs of an App.")
    summary = "List what a Celery project uses that fastcore_client.celery lacks. The exit status is then 1."
    check = subparsers.add_parser("celery-check", help=summary, description=summary)
    check.add_argument("paths", metavar="PATH", nargs="*", type=Path, help="files or directories (default: .)")
    check.set_defaults(run=_check_celery_project)
    arguments = parser.parse_args(argv)
    try:
        try:
            logformat.resolve_format()
        except ValueError as error:
            raise CommandError(str(error), CONFIG) from None
        status: int = arguments.run(arguments)
    except CommandError as error:
        print(f"{parser.prog}: {error}", file=sys.stderr)
        return error.status
    except KeyboardInterrupt:
        return 130  # Shells report this status for SIGINT.
    return status


def _check_celery_project(arguments: argparse.Namespace) -> int:
    from fastcore_client.celery.check import check

    try:
        findings = check(arguments.paths or [Path()])
    except OSError as error:
        raise CommandError(str(error), USAGE) from None
    print("\n".join(findings) or "nothing without an equivalent was found")
    return int(bool(findings))


if __name__ == "__main__":
    sys.exit(main())
