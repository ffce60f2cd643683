"""Runs a service under an unmodified `gunicorn -k gevent`. See docs/gunicorn.md.

Under the `fastcore` command, the gunicorn master reads the settings, creates the shared memory region and binds every
address. A stock master does none of this, and without `--preload` it never imports our code. The work is therefore
divided as follows:

    entry_point   the `app` object that gunicorn imports; it takes over the gevent worker's main loop
    worker        that main loop; the first worker after a start or reload does the master's work for the others
    fd_store      a small process that holds the result for as long as the master lives

The master is never patched, so its signals keep their meaning: a worker that gets SIGTERM drains and exits. If the
settings of a reload are unusable, the new workers run with the last valid ones.
"""

import importlib
import signal
import sys

from fastcore_services.common.process.container_init import run_under_init


def load_app(package: str) -> object:
    """Import the service in `package` and return its `app` object."""
    # With --preload, the gunicorn master runs this before it has a SIGTERM handler. Linux ignores unhandled signals for
    # PID 1, so a container would miss SIGTERM during the slow imports below. Start an init process as PID 1 to prevent
    # that.
    if "gunicorn.arbiter" in sys.modules and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        run_under_init()
    from fastcore_services.common.process.stock_gunicorn.entry_point import entry_point

    return entry_point(importlib.import_module(f"{package}.serving").SERVICE)
