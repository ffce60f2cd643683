"""Masking of secret job arguments, such as SecretStr values, in logs and API responses.

Secrets are encoded as Base64 with a marker prefix, so they can be found in any text without parsing it. This is not
encryption: anyone with access to the broker's port or its store can read them.
"""

import re
from typing import Any

SECRET_PREFIX = "$fastcore-secret:"  # noqa: S105 (a marker, not a password)
MASKED = SECRET_PREFIX + "**********"

_SECRET = re.compile(re.escape(SECRET_PREFIX) + "[A-Za-z0-9+/=]+")


def mask_secrets(text: str) -> str:
    """Replace every encoded secret in `text` with asterisks."""
    return _SECRET.sub(MASKED, text) if SECRET_PREFIX in text else text


def masked_repr(job: Any) -> str:
    """Return the repr of a Struct, with its secrets masked."""
    fields = ", ".join(f"{name}={getattr(job, name)!r}" for name in job.__struct_fields__)
    return mask_secrets(f"{type(job).__name__}({fields})")
