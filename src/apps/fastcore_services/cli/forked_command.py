"""Runs a `fastcore` command in a fork of the supervisor, so that the services share the memory of their imports."""

import atexit
import contextlib
import gc
import logging
import os
import signal
import sys
import traceback
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import NoReturn

from fastcore._internal import logstream
from fastcore_client._shared.exits import FAILED
from fastcore_services.cli import main
from fastcore_services.common.process.process_directory import process_stat


def run(arguments: Sequence[str], environment: Mapping[str, str], kept_fds: Collection[int]) -> NoReturn:
    """Reset the state that exec would reset, run `fastcore ARGUMENTS`, and exit. Call this in a new fork."""
    status: object = FAILED
    try:
        gc.freeze()  # A finalizer of the supervisor's garbage could close a descriptor whose number has been reused.
        signal.set_wakeup_fd(-1)
        for number in signal.valid_signals():
            if callable(signal.getsignal(number)):  # As with exec, an ignored signal stays ignored.
                handler = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
                signal.signal(number, handler)
        for fd in map(int, os.listdir("/proc/self/fd")):  # noqa: PTH208
            if fd > 2 and fd not in kept_fds:
                # Unlike `close`, this ignores the descriptor of the listing, which is already closed.
                os.closerange(fd, fd + 1)
        os.environ.clear()
        os.environ.update(environment)
        logging.root.handlers.clear()
        logstream.detach()
        sys.argv = [main.__file__, *arguments]
        _set_title(f"fastcore {arguments[0]}")
        status = main.main(with_subcommands=False)
    except SystemExit as request:  # This also ends each gunicorn worker, which is a further fork.
        status = request.code or 0
    except BaseException:
        traceback.print_exc()
    finally:
        # A normal exit would unwind the supervisor's stack, and stop its other children.
        atexit._run_exitfuncs()
        logstream.drain()
        os._exit(status if isinstance(status, int) else FAILED)


def _set_title(title: str) -> None:
    """Replace the command line that `ps` shows, which is the supervisor's."""
    with contextlib.suppress(OSError), Path("/proc/self/mem").open("r+b", buffering=0) as memory:
        # Fields 48 and 49 in proc(5) are the addresses at which the command line starts and ends.
        # `process_stat` starts with field 3.
        start, end = map(int, process_stat(os.getpid())[48 - 3 : 50 - 3])
        size = end - start
        text = title.encode()[: size - 1]
        memory.seek(start)
        memory.write(text.ljust(size, b"\0"))
