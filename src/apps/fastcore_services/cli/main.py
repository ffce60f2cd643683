"""The entry point of the `fastcore` command: parses the arguments, runs the subcommand and reports errors."""

import argparse
import gc
import importlib
import importlib.util
import os
import signal
import sys
from collections.abc import Collection, Sequence

from fastcore import __version__
from fastcore_client._shared.exits import CONFIG, EXIT_STATUSES, FAILED, UNAVAILABLE, CommandError
from fastcore_services.cli.commands import SUMMARIES
from fastcore_services.cli.commands.process_flags import reject_unused_process_flags
from fastcore_services.common.process.container_init import discard_signal, run_under_init

EPILOG = f"""\
first steps:
  fastcore up                            run all services and a demo application
  fastcore up -- COMMAND...              run all services and your development server
  fastcore up --production               run all services and your Procfile in production
  fastcore status                        show what `fastcore up` is running
  fastcore backup DIR                    back up its data; see also `restore`
  fastcore check -c gateway.yaml         validate a config file
  fastcore gateway -c gateway.yaml       run the API gateway
  fastcore tasks --data DIR              run the task queue
  fastcore worker MODULE:APP             run a task worker
  fastcore realtime -c realtime.yaml     run the real-time server
  fastcore kv --data DIR                 run the key-value store, for Redis clients
  fastcore store verify DIR              check an embedded store for corruption

Every setting is also an environment variable, as in FASTCORE_GATEWAY_WORKERS=4;
flags override the environment, which overrides the config file.

{EXIT_STATUSES}"""

PARTIAL_BUILD = (
    "this command needs a full build, but only toolkit modules are installed; "
    "reinstall without FASTCORE_BUILD and FASTCORE_MODULES, or run `make build`"
)


class _ShowVersions(argparse.Action):
    def __call__(self, parser: argparse.ArgumentParser, *_: object, **__: object) -> None:
        # Imported lazily, because no other command needs it.
        from fastcore_services.cli.native_libraries import describe_libraries

        print(f"fastcore {__version__}", *describe_libraries(), sep="\n")
        parser.exit()


def parser(commands: Collection[str] = SUMMARIES, *, with_subcommands: bool = True) -> argparse.ArgumentParser:
    """Build the argument parser. Only `commands` can be parsed, because importing a command loads its service.

    A service's module imports its subcommands in `add_subcommands`, so that they take no memory under `fastcore up`.
    """
    root = argparse.ArgumentParser(
        prog="fastcore",
        description="API gateway, task queue, real-time server and key-value store for Python teams.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    root.add_argument(
        "--version",
        action=_ShowVersions,
        nargs=0,
        default=argparse.SUPPRESS,
        help="show the versions of fastcore and its C libraries",
    )
    subparsers = root.add_subparsers(metavar="COMMAND", required=True)
    for name, summary in SUMMARIES.items():
        if name in commands:
            module_name = name.replace("-", "_")
            module = importlib.import_module(f"fastcore_services.cli.commands.{module_name}")
            module.add(subparsers)
            if with_subcommands and hasattr(module, "add_subcommands"):
                module.add_subcommands(subparsers.choices[name])
        else:
            subparsers.add_parser(name, help=summary)
    return root


def _is_caused_by_partial_build(error: ImportError) -> bool:
    # A build without the C extension fastcore.reactor contains only the library modules and cannot run any service.
    return (error.name or "").startswith("fastcore") and not importlib.util.find_spec("fastcore.reactor")


def _open_missing_standard_streams() -> None:
    """Open /dev/null for each closed standard stream.

    Otherwise the next file or socket would get the stream's descriptor number and receive log output.
    """
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            # /dev/null gets the closed stream's descriptor number, because open() returns the lowest free one.
            #
            # Not durable: /dev/null stores nothing, so it needs no fsync.
            stream = os.fdopen(os.open(os.devnull, os.O_RDWR), mode, errors="backslashreplace", closefd=False)
            os.set_inheritable(stream.fileno(), True)
            setattr(sys, name, stream)
            setattr(sys, f"__{name}__", stream)


def _configure_logging() -> None:
    # Imported late, because `--help` must also work in a build that lacks the C extension that logformat needs.
    from fastcore._internal import logformat

    try:
        logformat.configure()
    except ValueError as error:
        raise CommandError(str(error), CONFIG) from None


def main(argv: Sequence[str] | None = None, *, with_subcommands: bool = True) -> int:
    """Run the `fastcore` command with the arguments `argv`, and return its exit status.

    If `argv` is None, use `sys.argv` and also set up the process: PID 1 handling, standard streams and signals.
    """
    if argv is None:
        run_under_init()
        _open_missing_standard_streams()
        # Log rotation tools send SIGUSR1, which would kill the process until a handler for it is installed.
        discard_signal(signal.SIGUSR1)
        # Imports create objects that live as long as the process. Scanning them would add a tenth to the start-up time.
        gc.disable()
    args = sys.argv[1:] if argv is None else argv
    try:
        # Only the named command is imported. Later words that look like commands are its arguments.
        commands = [word for word in args if word in SUMMARIES]
        arguments = parser(commands[:1], with_subcommands=with_subcommands).parse_args(args)
        reject_unused_process_flags(arguments)
        if argv is None:
            gc.freeze()
            gc.enable()
        _configure_logging()
        status: int = arguments.run(arguments)
    except CommandError as error:
        print(f"fastcore: {error}", file=sys.stderr)
        return error.status
    except ImportError as error:
        if not _is_caused_by_partial_build(error):
            raise
        print(f"fastcore: {PARTIAL_BUILD} ({error})", file=sys.stderr)
        return UNAVAILABLE
    except BrokenPipeError:  # The reader has exited, as in `fastcore check --schema | head`.
        sys.stderr.close()  # Otherwise Python would report the broken pipe again when it flushes at exit.
        return FAILED
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    return status


if __name__ == "__main__":
    sys.exit(main())
