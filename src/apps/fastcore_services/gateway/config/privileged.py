"""The settings that `PUT /config` may change only with a `control_token`.

Without a token, every local user can reach the admin port. They must not gain the rights of the gateway's user by
making it read or write files, read its environment, load code or use Unix sockets, nor by setting a token of their own.
The check uses the unvalidated data, because validation itself reads files and imports modules.
"""

import os
import re
from collections.abc import Iterator
from typing import Any

from fastcore_services.common.config import yaml_source
from fastcore_services.common.config.loader import InvalidSettingsError
from fastcore_services.common.config.otel_environment import has_exporter_credentials
from fastcore_services.common.config.references import has_references
from fastcore_services.common.config.yaml_source import Path, dotted

PRIVILEGED_KEY = re.compile(
    r"(.*_)?(file|env|folder|directory|storage)|static|key|certificate|revocations|on_request|on_response|"
    r"(control|metrics)_token(_alternate)?"
)
USER_NAMED = {
    "set",
    "add",
    "default",
    "rename",
    "headers",
    "query",
    "json",
    "jwks",
    "required_claims",
    "users",
    "rate_limits",
}
"""Config sections whose keys are chosen by the user, such as header names. A key such as `file` has no special meaning
there, so it does not make the section privileged.
"""
NAMES_SHOWN = 10


class TokenRequiredError(InvalidSettingsError):
    """A config change affects privileged settings, which is allowed only if `control_token` is set."""


def check_unprivileged(text: str, active_text: str) -> None:
    """Raise TokenRequiredError if the new config `text` adds or changes a section that has a privileged setting.

    Privileged settings access files, the environment, code or Unix sockets. Their whole section, such as a route, must
    be the same as in `active_text`. Otherwise a caller could keep a setting that reads a secret, and change the rest of
    the section to send that secret elsewhere.
    """
    parts = list(_privileged_parts(text))
    active = [content for _, content in _privileged_parts(active_text)] if parts else []
    if changed := [dotted(path) for path, content in parts if content not in active]:
        raise TokenRequiredError(
            f"{', '.join(changed[:NAMES_SHOWN])}: the API requires a control_token to change settings that involve "
            "files, environment variables, code, Unix sockets, the console or the token itself. "
            "Set control_token, or make the change in the config file"
        )


def _privileged_parts(text: str) -> Iterator[tuple[Path, Any]]:
    """Yield (config path, content) for each section of the YAML `text` that only a control token holder may change.

    A section is a route, an upstream, an auth provider or a top-level setting.
    """
    data = yaml_source.parse(text, "").data
    for name, value in _items(data):
        if name == "routes" and isinstance(value, list):
            for index, route in _items(value):
                if _is_privileged("", route):
                    yield (name, index), (route, _upstreams_given_secrets(route, data.get("upstreams")))
        elif name == "upstreams" and isinstance(value, dict):
            yield from (((name, key), (name, key, one)) for key, one in _items(value) if _is_privileged("", one))
        elif name == "auth" and isinstance(value, dict):
            rest = {key: one for key, one in value.items() if key != "providers" or not isinstance(one, dict)}
            for key, one in [*_items(value.get("providers")), ("", rest)]:
                if _is_privileged("", one):
                    yield (name, "providers", key) if key else (name,), (name, key, one)
        elif name in ("access_log", "audit_log") and not any(map(has_references, _strings(value))):
            path = value.get("path") if isinstance(value, dict) else value
            if path not in (None, "off", "-"):
                yield (name,), (name, path)
        elif name == "console" and value:
            yield (name,), (name, value)  # The listed instances receive the passwords that the console's users enter.
        elif name == "tracing" and has_exporter_credentials(os.environ):
            yield (name,), (name, value)  # The exporter presents the credentials to any endpoint.
        elif _is_privileged(name, value) or (name == "redis" and any("?" in url for url in _strings(value))):
            # Setting a Redis URL with a query string also requires `control_token`, because URL options such as
            # ssl_keyfile make the gateway read local files.
            yield (name,), (name, value)


def _upstreams_given_secrets(route: Any, upstreams: Any) -> dict[str, Any]:
    """Return the upstreams to which `route` may send the value of a reference."""
    if not any(map(has_references, _strings(route))):
        return {}
    names = set(_strings([value for key, value in _items(route) if key in ("upstream", "split", "mirror")]))
    return {name: one for name, one in _items(upstreams) if name in names or any(map(has_references, names))}


def _is_privileged(name: Any, value: Any) -> bool:
    return _has_privileged_key(name, value) or any("unix:" in text or has_references(text) for text in _strings(value))


def _has_privileged_key(name: Any, value: Any) -> bool:
    if value is None or name in USER_NAMED:
        return False
    return bool(PRIVILEGED_KEY.fullmatch(str(name))) or any(_has_privileged_key(*item) for item in _items(value))


def _strings(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    for _, inner in _items(value):
        yield from _strings(inner)


def _items(value: Any) -> list[tuple[Any, Any]]:
    return list(value.items()) if isinstance(value, dict) else list(enumerate(value)) if isinstance(value, list) else []
