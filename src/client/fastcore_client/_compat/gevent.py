"""Uses of gevent's internals. Importing this module does not import gevent."""

import importlib
from collections.abc import Callable


def hub_resetter() -> Callable[[], None]:
    """Return a function that makes this thread forget its hub. The public `destroy` would run the hub's greenlet."""
    try:
        module = importlib.import_module("gevent._hub_local")
        set_hub = module.set_hub
        set_loop = module.set_loop
    except (ImportError, AttributeError) as error:
        raise ImportError(f"gevent {importlib.import_module('gevent').__version__} is not supported: {error}") from None

    def reset() -> None:
        set_hub(None)
        set_loop(None)

    return reset
