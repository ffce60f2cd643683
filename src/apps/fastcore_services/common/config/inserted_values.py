"""Masks the text that `${...}` references insert into settings, because any variable or file may hold a secret.

Settings whose type is not text, such as numbers, addresses and choices, are never masked. A text setting is masked
unless `_PUBLIC` matches it, so a new setting is safe by default.
"""

import re
from collections.abc import Iterator
from typing import Annotated, Any, Literal, NamedTuple, get_args, get_origin

from fastcore_services.common.config.masking import MASK, MaskableModel, mask_url
from fastcore_services.common.config.references import Expanded
from fastcore_services.common.config.yaml_source import Path

_PUBLIC = re.compile(
    r"""(?:.*\.)?(?:
        (?:\w+_)?hosts? | listen | control | address | targets | domains | origins | allow | deny  # addresses
      | console\.url
      | (?:\w+_)?(?:file|directory|env|schema) | certificate | data | storage  # locations
      | audit_log | access_log\.path | index | fallback
      | (?:\w+_)?name | user | group | zone | master | prefix  # names
      | upstream | listeners | rate_limits | providers | header | cookie | query
      | remove | rename  # header and parameter names, without which /explain would show the wrong request
      | methods | quota | cost | plan_claim | by | hash_on | on | (?:failure_)?statuses  # keywords
    )""",
    re.VERBOSE,
)
_URL_SETTING = re.compile(r".*(?:url|export|issuer)")
_URL_PATH = re.compile(r"(https?://[^/?#]*/?)([^?]*)(.*)")


class _Location(NamedTuple):
    """A value in the validated settings.

    Attributes:
        setting: The dotted names of the fields that lead to the value, without indexes and user-defined keys.
        sections: The sections that contain the value, each with the length of its own path.
    """

    value: Any
    path: Path = ()
    setting: str = ""
    annotation: Any = None
    sections: tuple[tuple[MaskableModel, int], ...] = ()

    def child(self, key: str | int) -> _Location | None:
        """Return the location of the field, item or member `key`, or None if it is absent or has its default."""
        value = self.value
        path = (*self.path, key)
        if isinstance(value, MaskableModel):
            if (name := value.field_name(key)) not in value.model_fields_set:
                return None
            annotation = type(value).model_fields[name].annotation
            sections = (*self.sections, (value, len(self.path)))
            return _Location(getattr(value, name), path, f"{self.setting}.{key}", annotation, sections)
        # An item of a list or mapping belongs to the same setting as its container.
        return self._replace(value=value[key], path=path) if key in self._keys() else None

    def strings(self) -> Iterator[_Location]:
        """Yield the location of each string at or below this one."""
        if isinstance(self.value, str):
            yield self
        for key in self._keys():
            if child := self.child(key):
                yield from child.strings()

    def _keys(self) -> Any:
        if isinstance(self.value, MaskableModel):
            return [field.alias or name for name, field in type(self.value).model_fields.items()]
        if isinstance(self.value, tuple | list):
            return range(len(self.value))
        return self.value if isinstance(self.value, dict) else ()


def is_public(setting: str) -> bool:
    """Return whether the setting with this dotted name is an address, a file name or a similarly harmless value."""
    return _PUBLIC.fullmatch(setting) is not None


def mask_setting(settings: MaskableModel, path: Path, text: Expanded) -> None:
    """Make `masking.dump` hide the settings that validation has derived from the `text` at `path` of the file."""
    # A short form, such as a string in place of a section, makes the settings' paths differ from those in the file.
    location = _Location(settings)
    for key in path:
        child = location.child(key)
        if child is None:
            break
        location = child
    candidates = list(location.strings())
    # Prefer the settings that hold exactly this text. If there is none, any of them may be derived from it.
    exact = [candidate for candidate in candidates if candidate.value in (text, text.template)]
    for candidate in exact or candidates:
        if _accepts_any_text(candidate.annotation) and not is_public(candidate.setting):
            shown = _shown_url(candidate.value, text) if _URL_SETTING.fullmatch(candidate.setting) else MASK
            # Mark the value in every enclosing section, because each of them can be dumped alone.
            for section, depth in candidate.sections:
                section.mask(candidate.path[depth:], shown)


def mask_message(message: str, text: Expanded) -> str:
    """Replace the values that were inserted into `text` by their references in an error `message`."""
    for reference, value in text.inserted.items():
        # A setting may split its value at commas. Replacing very short items would garble the message.
        candidates = map(str.strip, [value, *value.split(",", maxsplit=100)])
        items = [item for item in candidates if len(item) > 3]
        for item in items:
            # A message may also quote the value with repr(), which escapes some characters.
            message = message.replace(repr(item)[1:-1], reference).replace(item, reference)
    return message


def _accepts_any_text(annotation: Any) -> bool:
    """Return whether a setting of this type can hold arbitrary text, and so possibly a secret."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if origin is Literal:
        return False
    if origin is Annotated:
        arguments = arguments[:1]  # The others are metadata.
    return annotation in (str, Any) or any(map(_accepts_any_text, arguments))


def _shown_url(url: str, text: Expanded) -> str:
    """Return `url` with its scheme and host, but with its path only if the config file itself contains that."""
    parts = _URL_PATH.fullmatch(mask_url(url))
    if parts is None:
        return MASK
    origin, path, query = parts.groups()
    if path and f"/{path}" not in text.written:
        path = MASK
    return origin + path + query
