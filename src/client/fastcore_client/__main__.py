"""The entry point of the `fastcore-client` command and of `python -m fastcore_client`."""

import argparse
import sys
from collections.abc import Sequence

from fastcore_client._shared import logformat, worker_command
from fastcore_client._shared.exits import CONFIG, CommandError


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command with the arguments `argv`, by default those of the process, and return its exit status."""
    parser = argparse.ArgumentParser(prog="fastcore-client", description="The client of fastcore's task queue.")
    subparsers = parser.add_subparsers(metavar="COMMAND", required=True)
    worker_command.add(subparsers, "Run the jobs of an App or of a Celery application.")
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


if __name__ == "__main__":
    sys.exit(main())
