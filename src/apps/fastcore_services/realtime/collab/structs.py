"""Structs, the unit of content in version 1 of the Yjs update format.

A client numbers everything that it inserts with a clock, and a struct covers consecutive clocks of one client. Its
header says where it belongs: between two neighbours (`origin` and `right_origin`), or else in a parent. The server
reads headers and treats the content as opaque bytes.
"""

from array import array
from collections.abc import Callable
from typing import NamedTuple

from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.realtime.collab.protocol import MalformedError, Reader, block, number
from fastcore_services.realtime.collab.values import check_json, skip_subdocument_options, skip_value

GC, DELETED, JSON, BINARY, STRING, EMBED, FORMAT, TYPE, ANY, SUBDOCUMENT, SKIP = range(11)
_KIND_MASK, _HAS_KEY, _HAS_RIGHT_ORIGIN, _HAS_ORIGIN = 0x1F, 0x20, 0x40, 0x80
_XML_ELEMENT, _XML_HOOK, _LAST_TYPE = 3, 5, 6

ID = tuple[int, int]
"""The ID of a Yjs struct: (client ID, logical clock)."""


class Header(NamedTuple):
    """The header of a Yjs struct: its content type and its position in the document."""

    kind: int
    has_key: bool = False
    """Whether the struct is an entry of a map."""
    origin: ID | None = None
    right_origin: ID | None = None
    parent: ID | None = None
    """ID of the nested Yjs container that holds the struct. None if the container is at the document's top level, or if
    the struct has an `origin` or `right_origin`, whose container it shares.
    """
    location: bytes = b""
    """The encoded parent container and map key. Empty if the struct names a neighbour, from which Yjs infers both."""

    def dependencies(self) -> list[ID]:
        """Return the IDs of this Yjs struct's neighbours and parent, which must be applied before the struct itself."""
        return [target for target in (self.origin, self.right_origin, self.parent) if target is not None]

    def continued_after(self, origin: ID) -> "Header":
        """Return the header of the second part of a Yjs struct that is split in two.

        `origin` is the ID of the last element in the first part.
        """
        if self.kind == GC:
            return self
        return Header(self.kind, self.has_key, origin, self.right_origin)


def read_header(reader: Reader) -> Header:
    """Parse the header of a Yjs struct, leaving `reader` at the start of its content. Raises MalformedError."""
    info = reader.byte()
    kind, has_key = info & _KIND_MASK, bool(info & _HAS_KEY)
    if kind in (GC, SKIP):
        if info != kind:
            raise MalformedError(
                f"invalid Yjs update: a GC or Skip struct (type {kind}) must not have flags set in its first byte"
            )
        return Header(kind)
    origin = (reader.number(), reader.number()) if info & _HAS_ORIGIN else None
    right_origin = (reader.number(), reader.number()) if info & _HAS_RIGHT_ORIGIN else None
    if origin or right_origin:
        return Header(kind, has_key, origin, right_origin)
    start, parent = reader.at, None
    is_root = reader.byte()
    if is_root == 1:
        reader.text()
    elif is_root == 0:
        parent = reader.number(), reader.number()
    else:
        raise MalformedError(f"invalid parent at byte {start} of the Yjs update: the parent flag must be 0 or 1")
    if has_key:
        reader.text()
    return Header(kind, has_key, None, None, parent, reader.since(start))


def skip_content(reader: Reader, kind: int) -> int:
    """Validate and skip a Yjs struct's content, and return how many logical clock values it occupies.

    Raises MalformedError if the content is invalid.
    """
    if kind == STRING:
        text = reader.text()
        return len(text) if text.isascii() else len(text.encode("utf-16-le")) // 2
    if kind in (GC, DELETED, SKIP):
        return reader.number()
    if kind in (ANY, JSON):
        count = reader.number()
        for _ in range(count):
            _skip_element(reader, kind)
        return count
    if kind == BINARY:
        reader.block()
    elif kind == EMBED:
        check_json(reader.block())
    elif kind == FORMAT:
        reader.text()
        check_json(reader.block())
    elif kind == TYPE:
        shared_type = reader.number()
        if shared_type > _LAST_TYPE:
            raise MalformedError(f"unknown shared type {shared_type} in the Yjs update")
        if shared_type in (_XML_ELEMENT, _XML_HOOK):
            reader.text()
    elif kind == SUBDOCUMENT:
        reader.text()
        skip_subdocument_options(reader)
    else:
        raise MalformedError(f"unknown struct type {kind} in the Yjs update")
    return 1


def slice_content(reader: Reader, kind: int) -> Callable[[int, int], bytes]:
    """Return a function that slices the content of a Yjs struct, so that the struct can be split.

    `reader` must be at the start of validated content of type `kind`. The function takes `(start, end)`, counted in
    elements (UTF-16 code units for text), and returns a payload for `encode_struct`. Payloads of the same `kind` can be
    concatenated.
    """
    if kind == STRING:
        # Offsets count UTF-16 code units. Like Yjs, replace each half of a split surrogate pair with U+FFFD.
        units = reader.text().encode("utf-16-le")
        return lambda start, end: units[2 * start : 2 * end].decode("utf-16-le", "replace").encode()
    if kind in (GC, DELETED):
        return lambda start, end: b""
    if kind in (ANY, JSON):
        count = reader.number()
        offsets = array("I", [reader.at])
        for _ in range(count):
            _skip_element(reader, kind)
            offsets.append(reader.at)
        return lambda start, end: reader.data[offsets[start] : offsets[end]]
    return lambda start, end: reader.data[reader.at :]


def encode_struct(header: Header, length: int, payload: bytes) -> bytes:
    """Encode a Yjs struct. `length` is the number of logical clock values that the content `payload` occupies."""
    info, neighbours = header.kind | header.has_key * _HAS_KEY, b""
    for flag, neighbour in ((_HAS_ORIGIN, header.origin), (_HAS_RIGHT_ORIGIN, header.right_origin)):
        if neighbour is not None:
            info |= flag
            neighbours += number(neighbour[0]) + number(neighbour[1])
    if header.kind == STRING:
        payload = block(payload)
    elif header.kind in (GC, DELETED, ANY, JSON):
        payload = number(length) + payload
    return bytes((info,)) + neighbours + header.location + payload


def _skip_element(reader: Reader, kind: int) -> None:
    if kind == ANY:
        skip_value(reader)
    elif (text := reader.block()) == b"undefined":
        checkpoint()
    else:
        check_json(text)
