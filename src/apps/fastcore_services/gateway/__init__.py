"""The API gateway. `fastcore gateway` starts it."""

from typing import Any


def __getattr__(name: str) -> Any:
    """`app` is made when gunicorn asks for it, so that importing a part of the gateway reads no settings."""
    if name != "app":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from fastcore_services.gateway.serving import from_environment

    globals()["app"] = app = from_environment.app()
    return app
