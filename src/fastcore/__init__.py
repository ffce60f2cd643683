"""The compiled toolkit used by fastcore's gateway, task queue, real-time backend and key-value store.

Each submodule is loaded on first use, so `fastcore.cache.LRUCache` works after `import fastcore`.
"""

import importlib
import os

TYPE_CHECKING = False  # Importing it from typing would add several milliseconds to start-up.

__all__ = ["__version__", "get_include"]

__version__ = "0.2.0"

_SUBMODULES = (
    "cache",
    "disk",
    "hashing",
    "hooks",
    "http",
    "jobindex",
    "limiter",
    "lsm",
    "metrics",
    "reactor",
    "resp",
    "sharedcache",
    "shm",
    "skiplist",
    "tasks",
    "timers",
    "wal",
    "websocket",
    "worker",
)

# Type checkers see the submodules, and not `__getattr__`, which would make them accept any name. The imports are
# relative, because setup.py would take absolute ones for dependencies of every module.
if TYPE_CHECKING:
    from . import cache as cache
    from . import disk as disk
    from . import hashing as hashing
    from . import hooks as hooks
    from . import http as http
    from . import jobindex as jobindex
    from . import limiter as limiter
    from . import lsm as lsm
    from . import metrics as metrics
    from . import reactor as reactor
    from . import resp as resp
    from . import sharedcache as sharedcache
    from . import shm as shm
    from . import skiplist as skiplist
    from . import tasks as tasks
    from . import timers as timers
    from . import wal as wal
    from . import websocket as websocket
    from . import worker as worker
else:

    def __getattr__(name: str) -> object:
        if name not in _SUBMODULES:
            raise AttributeError(f"module 'fastcore' has no attribute {name!r}")
        return importlib.import_module(f"fastcore.{name}")


def __dir__() -> list[str]:
    return sorted({*__all__, *_SUBMODULES})


def get_include() -> str:
    """Return the directory that contains the C headers referenced by fastcore's .pxd files.

    Add it to the `include_dirs` of Cython extensions that cimport from fastcore. No library needs to be linked.
    """
    path = os.path  # Use os.path, because importing pathlib would add 10 ms to start-up.
    here = path.dirname(path.abspath(__file__))
    installed = path.join(here, "include")
    if path.isdir(installed):
        return installed
    # An installed package contains the headers. In a source checkout, they are in cext/include instead.
    checkout = path.dirname(path.dirname(here))
    return path.join(checkout, "cext", "include")
