"""Settings that change the attributes of the cookies that upstreams set (RFC 6265, section 4.1)."""

import re
from typing import Annotated, Any

from pydantic import BeforeValidator, Field

from fastcore_services.common.config.base import FieldToken

# The values that each attribute may have. A flag has none.
ATTRIBUTES = {
    "Secure": None,
    "HttpOnly": None,
    "Partitioned": None,
    "SameSite": "Strict|Lax|None",
    "Domain": r"[A-Za-z0-9._-]{1,255}",
    "Path": r"/[!-:<-~]{0,255}",
}


def _attributes(given: Any) -> dict[str, bool | str]:
    """Validate cookie attributes. In the result, False removes one, True sets a flag, and text sets a value."""
    if not isinstance(given, dict):
        raise ValueError("the attributes must be a mapping, as in `{Secure: true, SameSite: Lax}`")
    attributes: dict[str, bool | str] = {}
    for name, value in given.items():
        if name not in ATTRIBUTES:
            raise ValueError(f"unknown cookie attribute {name!r}: must be one of {', '.join(ATTRIBUTES)}")
        pattern = ATTRIBUTES[name]  # This is None for a flag, such as Secure.
        text = str(value)
        lowercase = text.lower()
        if lowercase == "false":
            attributes[name] = False
        elif not pattern and lowercase == "true":
            attributes[name] = True
        elif pattern and lowercase != "true" and re.fullmatch(pattern, text):
            attributes[name] = text
        else:
            allowed = f"match {pattern}" if pattern else "true"
            raise ValueError(f"{name} must be false or {allowed}, not {value!r}")
    return attributes


ResponseCookies = Annotated[
    dict[FieldToken, Annotated[dict[str, bool | str], BeforeValidator(_attributes)]], Field(max_length=64)
]
