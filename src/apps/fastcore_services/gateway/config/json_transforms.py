"""Settings of changes to JSON bodies. Places are JSON Pointers (RFC 6901): `/user/name`, `/items/0`."""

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
        raise ValueError(f"{value!r} is no JSON Pointer: it begins with a slash, as in /user/name")
    for at, character in enumerate(value):
        if character == "~" and value[at + 1 : at + 2] not in ("0", "1"):
            raise ValueError(f"{value!r}: ~ stands for itself as ~0, and for / as ~1")
    return value


def _json_value(value: Any) -> Any:
    try:
        json.dumps(value, allow_nan=False)
    except (TypeError, ValueError):
        raise ValueError("must be a JSON value; quote it to set a string") from None
    return value


Pointer = Annotated[str, AfterValidator(_pointer)]


class JsonChanges(Section):
    """Applied in this order: project, remove, rename, set. In every pointer, an array stands for each of its elements
    (`/items/id`) unless an index follows (`/items/0/id`)."""

    project: Annotated[tuple[Pointer, ...], Listed, Field(max_length=1000)] = ()
    """Keep only these members."""
    remove: Annotated[tuple[Pointer, ...], Listed, Field(max_length=1000)] = ()
    """These places go; one that is not there is none the less gone."""
    rename: Annotated[dict[Pointer, str], Field(max_length=1000)] = {}
    """New names of members, as in `{/user/mail: email}`. One of that name is replaced."""
    set: Annotated[
        dict[Pointer, Annotated[Any, AfterValidator(_json_value), masking.Secret]], Field(max_length=1000)
    ] = {}
    """Values of any kind. Objects on the way are made; `-` is behind the last member of an array."""
    max_bytes: Annotated[Size, Field(ge=1, le=BODY_MAX)] = 1 << 20
    """Bodies are gathered up to this; larger requests are answered 413, larger answers 500."""
    other_types: Literal["refuse", "detect", "pass"] | None = None
    """What happens to a body whose Content-Type is absent or not JSON. `refuse`, the default for requests: 415 for a
    request, 500 for a response. `detect`, the default for responses: transform it if it is JSON, refuse it if it only
    contains JSON or is XML, YAML, CSV, MessagePack, CBOR or BSON that may have a member to remove, and otherwise pass
    it. `pass`: forward it unchanged, which lets its sender skip the transform."""
    other_case: Literal["refuse", "pass"] | None = None
    """What happens to a body with a member such as `Admin` where `remove`, `rename` or `set` names `admin`. `refuse`,
    the default for requests: 400 for a request, 500 for a response. `pass`, the default for responses: the member
    stays. Go and ASP.NET ignore letter case, so `pass` lets a client of such an upstream skip the transform."""

    def anything(self) -> bool:
        return bool(self.project or self.remove or self.rename or self.set)


def check_json(at: Path, changes: JsonChanges | None) -> Iterator[Finding]:
    if changes is not None and not changes.anything():
        yield at, "changes nothing: name places to project, remove, rename or set"
