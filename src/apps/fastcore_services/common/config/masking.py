"""Keeps secrets out of admin responses, error messages, logs and tracebacks.

A setting declares that it is secret by its type: `SecretStr`, or a type annotated with `Secret` or `SecretUrl`. `dump`
masks those, and the values that `inserted_values` has marked because a `${...}` reference inserted them. Log messages
and errors have no types, so `mask_text` finds credentials in them by their syntax.
"""

import contextlib
import logging
import re
import traceback
from collections.abc import Callable, Mapping
from typing import Any, Self

from pydantic import BaseModel, WrapSerializer

from fastcore_client._shared.urls import MASK as MASK
from fastcore_client._shared.urls import mask_url as mask_url

SECRET_PARAMETERS = (
    *("token", "secret", "password", "passwd", "pwd", "apikey", "accesskey", "key"),
    *("signature", "sig", "credential", "credentials", "authorization", "auth", "jwt"),
    "cfconnect",  # The real-time server's cf_connect, in which an SSE client sends its token.
)
"""Names of the query parameters whose values the gateway hides in its access log. A name of five or more letters also
matches the end of a longer name, so "token" covers "access_token".
"""

_WORD = re.compile(r'[^\s"]+')
_URL_SYNTAX = re.compile(
    r"://"
    r"|\?[\w%.~\[\]-]{1,128}[=&]"  # a query with parameters
    r"|(?:^[^?/]*/[^?]*|:\d{1,5})\?[\w%=&~./+-]"  # any query after a path or a port
    r"|^['(]?[\w%-]*:[^@]+@"  # a user name and password without a scheme
)
_CREDENTIAL = re.compile(r"""((?i:password) ?= ?|\b(?:Bearer|Basic) (?=[\w.~+/=-]{8}))('(?:[^'\\]|\\.)*'|[^\s"'&]+)""")
# Redis's "unknown command" error echoes the arguments, including a password. This happens for HELLO before Redis 6, and
# if AUTH or HELLO has been renamed.
_REDIS_LOGIN = re.compile(r"(unknown command [`'](?i:auth|hello)[`'], with args beginning with: ).*")
_CLOSING_PUNCTUATION = "\\':,;)"
_MASKED = re.compile(rf"(?:^|[=?&]){re.escape(MASK)}(?:$|&)|://{re.escape(MASK)}@|://[^/]*/{re.escape(MASK)}$")


def mask_text(text: str) -> str:
    """Mask the credentials in URLs, keyword connection strings and Redis errors, and after `Bearer` or `Basic`."""
    text = _REDIS_LOGIN.sub(rf"\1{MASK}", text)
    return _CREDENTIAL.sub(rf"\1{MASK}", _WORD.sub(_mask_word, text))


def _mask_word(found: re.Match[str]) -> str:
    text = found.group()
    word = text.rstrip(_CLOSING_PUNCTUATION)
    if not _URL_SYNTAX.search(word):
        return text
    punctuation = text[len(word) :]
    return mask_url(word) + punctuation


def is_masked(value: str) -> bool:
    """Return whether `value` contains the placeholder that stands for a redacted secret.

    This happens, for example, when a user copies a setting from the output of /config.
    """
    return MASK in value and _MASKED.search(value) is not None


def masked_by(mask: Callable[[Any], Any]) -> WrapSerializer:
    """Return a pydantic annotation that makes `dump` show `mask(value)` instead of a setting's value.

    Other ways of serializing the setting are unaffected.
    """
    # This is a lambda because pydantic would use a function's return annotation as the setting's type in the JSON
    # schema.
    return WrapSerializer(lambda value, default, info: mask(value) if info.context == MASK else default(value))


Secret = masked_by(lambda value: MASK)
SecretUrl = masked_by(mask_url)


class MaskableModel(BaseModel):
    """A model in which single values can be marked as secret. The marks survive copying, but do not affect equality."""

    __slots__ = ("_masks",)

    @property
    def masks(self) -> Mapping[tuple[str | int, ...], str]:
        """The text to show in place of each marked value, by its key path from this model."""
        try:
            masks: dict[tuple[str | int, ...], str] = object.__getattribute__(self, "_masks")
        except AttributeError:
            return {}
        return masks

    def mask(self, path: tuple[str | int, ...], shown: str) -> None:
        """Make `dump` show the text `shown` in place of the value at `path`."""
        masks: Any = self.masks
        masks[path] = shown
        object.__setattr__(self, "_masks", masks)

    @classmethod
    def field_name(cls, key: str | int) -> str:
        """Return the name of the attribute that holds the setting `key`."""
        return next((name for name, field in cls.model_fields.items() if field.alias == key), str(key))

    def __copy__(self) -> Self:
        copy = super().__copy__()
        object.__setattr__(copy, "_masks", dict(self.masks))
        return copy

    def __getstate__(self) -> dict[Any, Any]:
        state = super().__getstate__()
        if masks := self.masks:
            return state | {"masks": masks}
        return state

    def __setstate__(self, state: dict[Any, Any]) -> None:
        super().__setstate__(state)
        if "masks" in state:
            object.__setattr__(self, "_masks", state["masks"])


def dump(settings: MaskableModel, **options: Any) -> dict[str, Any]:
    """Return `settings` as JSON data with the secrets masked. `options` are those of `model_dump`."""
    data = settings.model_dump(mode="json", context=MASK, by_alias=True, **options)
    for (*parents, key), shown in settings.masks.items():
        # The value is absent if `options` exclude it, or if its type has masked a whole mapping.
        with contextlib.suppress(LookupError, TypeError):
            container: Any = data
            for parent in parents:
                container = container[parent]
            # `shown` may reveal a part of the value, such as a URL's host. A value that its type has masked stays
            # masked.
            if container[key] != MASK:
                container[key] = shown
    return data


class _MaskedRecord(logging.LogRecord):
    def __init__(self, *args: Any, **kwargs: Any):
        super().__init__(*args, **kwargs)
        # Precompute the masked traceback text, which log formatters use instead of formatting the exception again.
        if self.exc_info:
            text = "".join(traceback.format_exception(*self.exc_info))
            self.exc_text = mask_text(text).rstrip()

    def getMessage(self) -> str:
        return mask_text(super().getMessage())


def mask_logs() -> None:
    """Hide secrets, such as passwords in URLs, in everything that this process and its forks log."""
    logging.setLogRecordFactory(_MaskedRecord)
