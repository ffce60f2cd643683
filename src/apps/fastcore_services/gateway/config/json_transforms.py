"""Settings for JSON body transforms. Members are selected with JSON Pointers (RFC 6901), such as `/user/name`."""

import json
from collections.abc import Iterator
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field

from fastcore_services.common.config import masking
from fastcore_services.common.config.base import Finding, Listed, Section
from fastcore_services.common.config.units import Size
from fastcore_services.common.config.yaml_source import Path
from fastcore_services.gateway.config.hooks import BODY_MAX


def _pointer(value: str) -> str:
    if not value.startswith("/"):
        raise ValueError(f"JSON Pointer {value!r} must start with a slash, as in /user/name")
    for index, character in enumerate(value):
        if character == "~" and value[index + 1 : index + 2] not in ("0", "1"):
            raise ValueError(f"invalid escape in JSON Pointer {value!r}: use ~0 for ~ and ~1 for /")
    return value


def _json_value(value: Any) -> Any:
    try:
        json.dumps(value, allow_nan=False)
    except TypeError, ValueError:
        raise ValueError(
            "the value to set must be a JSON value, which excludes dates and NaN; quote it to set a string"
        ) from None
    return value


Pointer = Annotated[str, AfterValidator(_pointer)]


class JsonTransforms(Section):
    """Transforms for a JSON body, applied in this order: project, remove, rename, set.

    A JSON Pointer that passes through an array applies to every element (`/items/id`), unless it has an index
    (`/items/0/id`).
    """

    project: Annotated[tuple[Pointer, ...], Listed, Field(max_length=1000)] = ()
    """JSON Pointers of the members to keep. All other members are removed."""
    remove: Annotated[tuple[Pointer, ...], Listed, Field(max_length=1000)] = ()
    """Members to remove. Missing members are ignored."""
    rename: Annotated[dict[Pointer, str], Field(max_length=1000)] = {}
    """Members to rename, as in `{/user/mail: email}`. An existing member with the new name is replaced."""
    set: Annotated[
        dict[Pointer, Annotated[Any, AfterValidator(_json_value), masking.Secret]], Field(max_length=1000)
    ] = {}
    """Members to set, with any JSON value. Missing parent objects are created, and `-` appends to an array."""
    max_bytes: Annotated[Size, Field(ge=1, le=BODY_MAX)] = 1 << 20
    """Maximum size of a body to transform. Larger requests receive 413, and larger responses are replaced with 500."""
    other_types: Literal["refuse", "detect", "pass"] | None = None
    """How to handle a body whose Content-Type is absent or not JSON. `refuse`, the default for requests, responds with
    415 for a request and 500 for a response. `pass` forwards the body unchanged, which lets its sender skip the
    transform. `detect`, the default for responses, inspects the body. It transforms valid JSON. It refuses embedded
    JSON such as JSONP, and XML, YAML, CSV, MessagePack, CBOR or BSON that may have a member to remove. It forwards
    anything else, and does not inspect media and event streams.
    """

    def has_operations(self) -> bool:
        return bool(self.project or self.remove or self.rename or self.set)


def check_json(at: Path, transforms: JsonTransforms | None) -> Iterator[Finding]:
    """Yield an error if a JSON transform has no operations."""
    if transforms is not None and not transforms.has_operations():
        yield at, "a JSON transform must have at least one of project, remove, rename, set"
