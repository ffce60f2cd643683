"""Opening the default store, in a process that gevent has monkey-patched."""

import subprocess
import sys
from pathlib import Path

from tests.support.waiting import SECONDS

# The threads contend for their first imports, which gives them event loops.
CONCURRENT_FIRST_USE = """
from gevent import monkey; monkey.patch_all()
import gevent, pathlib, sys
from fastcore_services.gateway.store.sqlite import SqliteDatabase

database = SqliteDatabase(pathlib.Path(sys.argv[1]))
gevent.joinall([gevent.spawn(database.run, "SELECT 1") for _ in range(8)], raise_error=True)
"""


def test_connections_that_open_at_once_do_not_block_each_other(tmp_path: Path) -> None:
    path = tmp_path / "state/store.db"
    subprocess.run([sys.executable, "-c", CONCURRENT_FIRST_USE, path], check=True, timeout=SECONDS)
