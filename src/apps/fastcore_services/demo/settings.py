"""Where the demo application finds the real-time backend, and who it is there."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from fastcore_services.demo.modules import default_directory, is_current


@dataclass(frozen=True, slots=True)
class Settings:
    api: str = ""
    """Where the application publishes: http://host:port. Empty: nowhere."""
    api_key: str = ""
    token_secret: str = ""
    """What it signs its users' tokens with (HS256)."""
    connect: str = ""
    """Where pages connect, if not to the address they came from."""
    modules: Path | None = None
    """Directory of npm packages to serve third-party scripts from. None: pages load them from a CDN."""


def of_environment(environ: Mapping[str, str]) -> Settings:
    """What `fastcore up` passes on, and other starters may."""
    url, key, secret = (environ.get(f"FASTCORE_REALTIME_{name}", "") for name in ("URL", "API_KEY", "TOKEN_SECRET"))
    modules = environ.get("FASTCORE_DEMO_MODULES")
    if modules is None and is_current(default_directory()):
        modules = str(default_directory())
    return Settings(url.rstrip("/"), key, secret, modules=Path(modules) if modules else None)
