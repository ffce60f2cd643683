"""The key-value store. `fastcore kv` starts it."""

from typing import Any


def __getattr__(name: str) -> Any:
    """`app` is made when gunicorn asks for it, so that importing a part of the store reads no settings."""
    if name != "app":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from fastcore_services.kv.serving import app_from_environment

    globals()["app"] = app = app_from_environment()
    return app
