"""The task queue's SDK. This is another name for `fastcore_client`, which can also be installed by itself."""

from fastcore_client import *  # noqa: F403
from fastcore_client import __all__ as __all__
