"""Reads the type, TTL and size of keys, and their values one page at a time."""

import codecs
import re
from collections import defaultdict
from collections.abc import Mapping

import falcon
from msgspec import Struct

from fastcore.resp import ReplyError
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.kv.control.data_api.quoting import as_text, escape
from fastcore_services.kv.control.data_api.replies import Truncated
from fastcore_services.kv.control.data_api.session import KEY_BYTES, LOCAL, Command, Session

PAGE_ROWS = 100
PAGE_BYTES = 1 << 19
"""Limits the names or the elements of a page. Escaping enlarges them up to fivefold, and a console forwards 4 MB."""
READ_BYTES = 4 << 20
"""A larger collection is read one element at a time, and its page ends once this much has been read and cut off."""
SHORTENED_NAME_BYTES = 200
STRING_PAGE_BYTES = 16_384
CELL_BYTES = 2048
STREAM_FIELDS_MAX = 50
STREAM_COLUMNS = ["Entry ID", "Field", "Value"]
LENGTH_COMMANDS = {
    "string": "STRLEN",
    "list": "LLEN",
    "set": "SCARD",
    "zset": "ZCARD",
    "hash": "HLEN",
    "stream": "XLEN",
}


class KeyInfo(Struct):
    key: str
    r"""The name, with a backslash written as \\ and unprintable bytes as \xNN."""
    type: str | None = None
    ttl_ms: str | None = None
    """The remaining time as a decimal string, because it may exceed 2^53. Null if the key does not expire."""
    memory_bytes: int | None = None
    length: int | None = None
    """The number of elements, or of bytes in a string."""
    leaderless: str | None = None
    """The CRDT type of a leaderless key."""
    error: str | None = None
    """Why the key cannot be inspected."""


class Cell(Struct, frozen=True):
    text: str
    is_escaped: bool = False
    """Whether the data is binary, so that `text` is escaped like a key's name."""
    omitted_bytes: int = 0


class ValuePage(Struct, frozen=True):
    info: KeyInfo
    columns: list[str]
    rows: list[list[Cell]]
    cursor: str | None
    """The position of the next page, or null if this is the last one."""


Rows = tuple[list[str], list[list[Cell]], str | None]


def describe_keys(session: Session, keys: Mapping[bytes, int]) -> list[KeyInfo]:
    """Describe the keys that still exist, ordered by name. `keys` maps each one to the node that probably serves it."""
    found: dict[bytes, KeyInfo] = {}
    by_node = defaultdict[int, list[bytes]](list)
    total_bytes = 0
    # The shortest names come first, so that only the longest are shortened if the page becomes too large.
    for key in sorted(keys, key=len):
        total_bytes += len(key)
        if isinstance(key, Truncated):
            found[key] = KeyInfo(escape(key[:SHORTENED_NAME_BYTES]), error=f"the name is longer than {KEY_BYTES} bytes")
        elif total_bytes > PAGE_BYTES and len(key) > SHORTENED_NAME_BYTES:
            error = "this page has too many long names; to open this key, use a pattern that matches fewer"
            found[key] = KeyInfo(escape(key[:SHORTENED_NAME_BYTES]), error=error)
        else:
            by_node[keys[key]].append(key)
    for node, names in by_node.items():
        found |= _describe_on_node(session, names, node)
    return [found[key] for key in sorted(found)]


def _describe_on_node(session: Session, keys: list[bytes], node: int) -> dict[bytes, KeyInfo]:
    """Return the type, expiry and size of each key that exists. The types are read first, in one round trip."""
    found: dict[bytes, KeyInfo] = {}
    queries: list[tuple[KeyInfo, str, Command]] = []
    spaces = session.service.settings.leaderless
    types = session.route([("TYPE", key) for key in keys], node)
    for key, (_, kind) in zip(keys, types, strict=True):
        if isinstance(kind, ReplyError):
            found[key] = KeyInfo(escape(key), error=str(kind))
        elif kind != b"none":  # TYPE returns "none" for a key that does not exist.
            crdt = next((space.kind for space in spaces if key.startswith(space.prefix.encode())), None)
            info = KeyInfo(escape(key), kind.decode(), leaderless=crdt)
            found[key] = info
            queries.append((info, "ttl_ms", ("PTTL", key)))
            if crdt is None:
                queries.append((info, "memory_bytes", ("MEMORY", "USAGE", key)))
            if crdt in (None, "set"):
                queries.append((info, "length", (LENGTH_COMMANDS[kind.decode()], key)))
    replies = session.route([command for _, _, command in queries], node)
    for (info, field, _), (_, reply) in zip(queries, replies, strict=True):
        # PTTL is negative for a key without an expiry. A TTL becomes a string, because it may exceed 2^53.
        if isinstance(reply, int) and reply >= 0:
            setattr(info, field, str(reply) if field == "ttl_ms" else reply)
        elif isinstance(reply, ReplyError) and field == "ttl_ms":  # Otherwise the key would seem not to expire.
            info.error = str(reply)
    return found


def read_value(session: Session, key: bytes, cursor: str) -> ValuePage:
    """Return the page of the key's value at `cursor`, which is empty for the first page."""
    session.execute("TYPE", key)  # Unlike `describe_keys`, this raises an error if the key is forbidden or unavailable.
    info = next(iter(describe_keys(session, {key: LOCAL})), None)
    if info is None or info.type is None:
        raise falcon.HTTPNotFound(description="the key does not exist; it may have expired or been deleted")
    # A stream's cursor is an entry ID, and any other is a number.
    cursor_pattern = r"([0-9]{1,20}(-[0-9]{1,20})?)?" if info.type == "stream" else "[0-9]{0,20}"
    if not re.fullmatch(cursor_pattern, cursor):
        raise falcon.HTTPBadRequest(description="the cursor must come from the previous page of the same value")
    fitting_elements = PAGE_BYTES * (info.length or 1) // (info.memory_bytes or 1)  # Elements of average size.
    page_rows = max(1, min(PAGE_ROWS, fitting_elements))
    if info.leaderless:
        return ValuePage(info, *_read_leaderless(session, key, info.leaderless, int(cursor or 0)))
    if info.type == "string":
        return ValuePage(info, *_read_string(session, key, int(cursor or 0)))
    # Read a large value one element at a time. Its largest elements may all be on this page, and the store serves no
    # other client while it builds a reply.
    rows_per_read = page_rows if (info.memory_bytes or 0) <= READ_BYTES else 1
    rows: list[list[Cell]] = []
    shown_chars = 0
    omitted_bytes = 0
    for _ in range(page_rows // rows_per_read):
        columns, new_rows, next_cursor = _read_elements(session, key, info, cursor, rows_per_read)
        rows += new_rows
        for row in new_rows:
            shown_chars += sum(len(cell.text) for cell in row)
            omitted_bytes += sum(cell.omitted_bytes for cell in row)
        is_full = len(rows) >= page_rows or shown_chars > PAGE_BYTES or omitted_bytes > READ_BYTES
        if next_cursor is None or is_full:
            break
        cursor = next_cursor
    return ValuePage(info, columns, rows, next_cursor)


def _read_elements(session: Session, key: bytes, info: KeyInfo, cursor: str, count: int) -> Rows:
    """Return the column names, about `count` rows from `cursor` on, and the next cursor of a collection."""
    if info.type == "stream":
        return _read_stream(session, key, cursor, count)
    start = int(cursor or 0)
    if info.type in ("list", "zset"):
        return _read_range(session, key, info, start, count)
    if info.type == "hash":
        columns = ["Field", "Value"]
        command = "HSCAN"
    else:
        columns = ["Member"]
        command = "SSCAN"
    following, items = session.execute(command, key, start, "COUNT", count)
    rows = [list(map(_cell, row)) for row in sorted(_group(items, len(columns)))]
    next_cursor = None if following == b"0" else following.decode()
    return columns, rows, next_cursor


def _read_string(session: Session, key: bytes, start: int) -> Rows:
    data = session.execute("GETRANGE", key, start, start + STRING_PAGE_BYTES)
    cell = _cell(data, STRING_PAGE_BYTES)
    following = str(start + len(data) - cell.omitted_bytes) if cell.omitted_bytes else None
    return ["Value"], [[Cell(cell.text, cell.is_escaped)]], following


def _read_range(session: Session, key: bytes, info: KeyInfo, start: int, count: int) -> Rows:
    """Return the column names, up to `count` rows from index `start`, and the next cursor of a list or zset."""
    last = start + count - 1
    if info.type == "list":
        columns = ["Index", "Element"]
        items = session.execute("LRANGE", key, start, last)
        rows = [[Cell(str(index)), _cell(item)] for index, item in enumerate(items, start)]
    else:
        columns = ["Member", "Score"]
        items = session.execute("ZRANGE", key, start, last, "WITHSCORES")
        rows = [list(map(_cell, row)) for row in _group(items, 2)]
    has_more = len(rows) == count and last + 1 != info.length
    return columns, rows, str(last + 1) if has_more else None


def _read_stream(session: Session, key: bytes, cursor: str, count: int) -> Rows:
    """Return the column names, a row for each field of up to `count` entries, and the next cursor of a stream."""
    entries = session.execute("XRANGE", key, cursor or "-", "+", "COUNT", count + 1)  # The extra entry is the cursor.
    rows: list[list[Cell]] = []
    total_bytes = 0
    for index, (entry_id, items) in enumerate(entries):
        # `count` assumes entries of average size, but those of this page may be much larger.
        shown = items[: 2 * STREAM_FIELDS_MAX]  # Names and values alternate.
        total_bytes += sum(min(len(item), CELL_BYTES) for item in shown)
        if index == count or total_bytes > PAGE_BYTES:
            return STREAM_COLUMNS, rows, entry_id.decode()
        rows += [[_cell(entry_id), *map(_cell, field)] for field in _group(shown, 2)]
        omitted_fields = len(items) // 2 - STREAM_FIELDS_MAX
        if omitted_fields > 0:
            noun = "field" if omitted_fields == 1 else "fields"
            rows.append([_cell(entry_id), Cell("…"), Cell(f"({omitted_fields} more {noun})")])
    return STREAM_COLUMNS, rows, None


def _read_leaderless(session: Session, key: bytes, kind: str, start: int) -> Rows:
    """Read a leaderless value. No command returns a part of one, so it is divided into pages here."""
    if kind in ("register", "counter"):
        value = session.execute("GET", key) or b""
        return ["Value"], [[_cell(value, KEY_BYTES)]], None
    if kind == "set":
        column = "Member"
        items = sorted(session.execute("SMEMBERS", key))
    else:
        column = "Sibling"
        items = (session.execute("SIBLINGS", key) or [])[1:]  # The first element is the causal context.
    end = start + PAGE_ROWS
    rows = [[_cell(item)] for item in items[start:end]]
    next_cursor = str(end) if end < len(items) else None
    return [column], rows, next_cursor


def _group(items: list[bytes], size: int) -> list[list[bytes]]:
    return [items[start : start + size] for start in range(0, len(items), size)]


def _cell(data: bytes, limit: int = CELL_BYTES) -> Cell:
    """Return up to `limit` bytes of `data` for display: as text if they are text, and otherwise escaped."""
    checkpoint()
    size = data.size if isinstance(data, Truncated) else len(data)
    shown = data[:limit]
    # Cutting a multibyte character in half would make text look binary.
    whole = shown
    if size > limit:
        is_final = False  # The decoder then leaves an incomplete last character unconsumed.
        _, consumed = codecs.utf_8_decode(shown, "ignore", is_final)
        whole = shown[:consumed]
    text = as_text(whole, allowed="\t\r\n")
    if text is not None:
        return Cell(text, is_escaped=False, omitted_bytes=size - len(whole))
    return Cell(escape(shown), is_escaped=True, omitted_bytes=size - len(shown))
