"""Tests of tag filters."""

import tracemalloc
from typing import Any

import msgspec
import pytest

from fastcore_services.realtime.core.messages import FilterNode
from fastcore_services.realtime.core.tag_filter import NODES_MAX, compile_filter

TAGS = {"name": "alice", "price": "10.50", "empty": "", "word": "NaN"}
TRUE = {"key": "name", "cmp": "ex"}
FALSE = {"key": "name", "cmp": "nex"}


def leaf(key: str, cmp: str, value: str | list[str]) -> dict[str, Any]:
    return {"key": key, "cmp": cmp, "vals" if isinstance(value, list) else "val": value}


@pytest.mark.parametrize(
    ("node", "expected"),
    [
        (leaf("name", "eq", "alice"), True),
        (leaf("name", "eq", "Alice"), False),
        (leaf("name", "neq", "alice"), False),
        (leaf("absent", "neq", "alice"), True),
        (leaf("name", "in", ["bob", "alice"]), True),
        (leaf("name", "in", ["ali", "ce", "alice2", "malice"]), False),
        (leaf("empty", "in", ["bob", ""]), True),
        (leaf("absent", "in", ["bob"]), False),
        (leaf("absent", "nin", ["bob"]), True),
        ({"key": "empty", "cmp": "ex"}, True),
        ({"key": "absent", "cmp": "nex"}, True),
        (leaf("name", "sw", "al"), True),
        (leaf("name", "ew", "al"), False),
        (leaf("name", "ct", "lic"), True),
        (leaf("price", "gt", "9"), True),
        (leaf("price", "gt", "10.5"), False),
        (leaf("price", "gte", "10.5"), True),
        (leaf("price", "lt", "10.500000000000000001"), True),
        (leaf("price", "lte", "-11"), False),
        (leaf("price", "gt", "NaN"), False),
        ({"op": "and", "nodes": [{**TRUE, "nodes": [FALSE]}], "key": "ignored"}, True),
        (leaf("word", "lt", "1"), False),
        (leaf("absent", "lt", "1"), False),
        ({"op": "and", "nodes": [TRUE, FALSE]}, False),
        ({"op": "or", "nodes": [FALSE, {"op": "not", "nodes": [FALSE]}]}, True),
    ],
)
def test_filter_matches_tags(node: dict[str, Any], expected: bool) -> None:
    assert compile_filter(msgspec.convert(node, FilterNode))(TAGS) is expected


@pytest.mark.parametrize(
    "node",
    [
        {},
        {"op": "xor", "nodes": [TRUE]},
        {"op": "and"},
        {"op": "not", "nodes": [TRUE, TRUE]},
        {"op": "or", "nodes": [TRUE] * NODES_MAX},
        {**TRUE, "val": "x"},
        leaf("", "eq", "x"),
        leaf("name", "eq", ["x"]),
        leaf("name", "in", []),
        leaf("name", "in", ["x" * 100] * 200),
    ],
)
def test_invalid_filter_is_rejected(node: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="tag filter"):
        compile_filter(msgspec.convert(node, FilterNode))


def test_filter_with_many_short_values_retains_about_its_own_size() -> None:
    """A client can have a filter for each of its subscriptions."""
    text = msgspec.json.encode(leaf("name", "in", [f"{number:x}" for number in range(2500)]))
    tracemalloc.start()
    try:
        accepts = compile_filter(msgspec.json.decode(text, type=FilterNode))
        retained, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert accepts({"name": "ff"}) and retained < 4 * len(text)
