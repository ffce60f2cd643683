"""`fastcore gateway import`: copies the consumers, revocations and usage of version 0.1 into the store."""

import argparse
import contextlib
import os

from fastcore_client._shared.exits import FAILED, NO_INPUT, OK, UNAVAILABLE, USAGE, CommandError
from fastcore_services.cli.commands.common import command, flags
from fastcore_services.cli.directory_owner import acting_as_owner
from fastcore_services.cli.settings_errors import translate_settings_errors
from fastcore_services.common.runtime.store_errors import StoreUnavailableError
from fastcore_services.gateway.config import checked
from fastcore_services.gateway.serving import CONFIG_VARIABLE
from fastcore_services.gateway.state_directory import state_directory

EXAMPLES = """\
  fastcore gateway import gateway-0.1.yaml -c gateway.yaml

  Run it on each machine, with the gateway's working directory and environment, including STATE_DIRECTORY. It can be
  repeated, and never changes the old state."""
EXIT_STATUSES = """\
exit status: 0 ok; 1 the old state cannot be read, or a consumer's plan is missing; 66 there is no old state; 69 the
store is unavailable; 78 invalid settings"""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `import` subcommand."""
    summary = "Copy the consumers, revocations and quota usage of a version 0.1 gateway into the store."
    parser = command(subparsers, "import", summary, EXAMPLES, EXIT_STATUSES)
    parser.add_argument("old_config", metavar="OLD_CONFIG", help="the config file with which version 0.1 ran")
    # SUPPRESS keeps the value of a -c that precedes the subcommand.
    parser.add_argument(
        "-c",
        "--config",
        metavar="FILE",
        default=argparse.SUPPRESS,
        help=f"the new config file, which names the store (or environment {CONFIG_VARIABLE})",
    )
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Import, print what has been copied and what has not, and return the exit status."""
    # Imported lazily, because the gateway's master process does not need them.
    from fastcore_services.gateway.legacy.importer import import_all
    from fastcore_services.gateway.legacy.settings import load_old_settings
    from fastcore_services.gateway.legacy.state import CannotImportError
    from fastcore_services.gateway.store.opening import open_database, sqlite_path

    file = arguments.config or os.environ.get(CONFIG_VARIABLE)
    if not file:
        raise CommandError("the new config file is required: fastcore gateway import OLD_CONFIG -c FILE", USAGE)
    with translate_settings_errors():
        new = checked(file, flags(arguments)).settings
        old = load_old_settings(arguments.old_config)
    assert new is not None
    try:
        with contextlib.ExitStack() as stack:
            if path := sqlite_path(new.store):  # The gateway must be able to open the files that root creates.
                stack.enter_context(acting_as_owner(path))
            database = open_database(new.store)
            stack.callback(database.disconnect)
            sources, outcome = import_all(database, old, new)
    except StoreUnavailableError as error:
        raise CommandError(f"the store is unavailable: {error}; the import can be repeated", UNAVAILABLE) from None
    except CannotImportError as error:
        raise CommandError(f"{error}; the import can be repeated", FAILED) from None
    for source in sources:
        print(f"read {source}")
    for label, count in outcome.counts.items():
        print(f"{label}: {count}")
    for description in outcome.skipped:
        print(f"not copied: {description}")
    if not sources:
        message = (
            f"found no consumers or revocations of version 0.1; the state directory is {state_directory().absolute()}, "
            "unless STATE_DIRECTORY names another"
        )
        raise CommandError(message, NO_INPUT)
    return OK
