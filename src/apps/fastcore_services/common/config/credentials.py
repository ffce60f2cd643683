"""The secrets with which clients log in: their strength, and the alternate values that allow a rotation."""

import hmac
import re
from collections.abc import Iterable

LENGTH_MIN = 16
PLACEHOLDER = re.compile(r"replace[-_](with|this)|change[-_]?me|the-key-of-your", re.IGNORECASE)
WEAK = f"the secret is easy to guess; use at least {LENGTH_MIN} random characters, as from `openssl rand -hex 32`"


def is_weak(secret: str) -> bool:
    """Return whether `secret` is short, or is a placeholder from the documentation."""
    return len(secret.strip()) < LENGTH_MIN or PLACEHOLDER.match(secret) is not None


def accepted_values(settings: object, name: str) -> list[str]:
    """Return the values of the secret settings `name` and `<name>_alternate`, omitting any that is not set."""
    secrets = [getattr(settings, key, None) for key in (name, f"{name}_alternate")]
    return [secret.get_secret_value() for secret in secrets if secret]


def is_accepted(given: bytes, accepted: Iterable[str]) -> bool:
    """Compare a header's value with each secret in constant time. HTTP drops surrounding whitespace, so ignore it."""
    return any(hmac.compare_digest(given.strip(), secret.encode().strip()) for secret in accepted)
