"""The compiled toolkit used by fastcore's gateway, task queue, real-time backend and key-value store.

Submodules are not loaded automatically. Import them explicitly: `from fastcore.http import RequestParser`.
"""

import os

__all__ = ["__version__", "get_include"]

__version__ = "0.1.0"


def get_include() -> str:
    """Return the directory that contains the C headers referenced by fastcore's .pxd files.

    Add it to the `include_dirs` of Cython extensions that cimport from fastcore. No library needs to be linked.
    """
    path = os.path  # Use os.path, because importing pathlib would add 10 ms to start-up.
    here = path.dirname(path.abspath(__file__))
    installed = path.join(here, "include")
    # An installed package contains the headers. In a source checkout, they are in cext/include instead.
    return installed if path.isdir(installed) else path.join(path.dirname(path.dirname(here)), "cext", "include")
