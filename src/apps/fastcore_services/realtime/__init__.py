"""The real-time server. Start it with `fastcore realtime` or `gunicorn -k gevent fastcore_services.realtime:app`."""

from typing import Any


def __getattr__(name: str) -> Any:
    """Create `app` on first use, so that importing one module of the service does not import all of it."""
    if name != "app":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from fastcore_services.common.process.stock_gunicorn import load_app

    return load_app(__name__)
