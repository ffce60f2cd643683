"""Settings of the demo application."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from fastcore_services.demo.modules import default_directory, is_current


@dataclass(frozen=True, slots=True)
class Settings:
    """The address and credentials of the real-time backend, and the source of third-party scripts."""

    api: str = ""
    """The base URL of the backend's HTTP API, as http://host:port. Empty disables publishing."""
    api_key: str = ""
    token_secret: str = ""
    """The HS256 secret that signs user tokens."""
    connect: str = ""
    """The backend URL for browsers. Empty means the origin of the page."""
    modules: Path | None = None
    """Directory of npm packages to serve third-party scripts from. None: pages load them from a CDN."""
    kv: str = ""
    """The URL of the key-value store. Empty disables the chat's ranking."""


def from_environment(environ: Mapping[str, str]) -> Settings:
    """Read the settings from the environment variables that `fastcore up` sets."""
    url = environ.get("FASTCORE_REALTIME_URL", "")
    key = environ.get("FASTCORE_REALTIME_API_KEY", "")
    secret = environ.get("FASTCORE_REALTIME_TOKEN_SECRET", "")
    kv_url = environ.get("FASTCORE_KV_URL", "")
    modules = environ.get("FASTCORE_DEMO_MODULES")
    if modules is None and is_current(default_directory()):
        modules = str(default_directory())
    return Settings(url.rstrip("/"), key, secret, modules=Path(modules) if modules else None, kv=kv_url)
