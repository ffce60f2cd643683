"""Tag filters, with which a subscriber selects a channel's publications. The semantics are Centrifugo's."""

import operator
import re
from collections.abc import Callable, Mapping
from decimal import Decimal

import msgspec

from fastcore_services.realtime.core.messages import FilterNode

# Every worker evaluates a filter for each publication and subscriber, and keeps it for the whole subscription.
NODES_MAX = 64
BYTES_MAX = 16 << 10

Tags = Mapping[str, str]
TagFilter = Callable[[Tags], bool]

_NUMBER = re.compile(r"[+-]?[0-9]{1,100}(?:\.[0-9]{1,100})?")
_TEXT_TESTS: Mapping[str, Callable[[str, str], bool]] = {
    "eq": operator.eq,
    "sw": str.startswith,
    "ew": str.endswith,
    "ct": operator.contains,
}
_NUMBER_TESTS = {"gt": operator.gt, "gte": operator.ge, "lt": operator.lt, "lte": operator.le}
_NEGATIONS = {"neq": "eq", "nin": "in", "nex": "ex"}


class _Publication(msgspec.Struct, frozen=True):
    tags: dict[str, str] = {}


class _Push(msgspec.Struct, frozen=True):
    pub: _Publication


class _Message(msgspec.Struct, frozen=True):
    push: _Push


def publication_tags(publication: bytes) -> Tags:
    """Return the tags of an encoded publication from the history."""
    return msgspec.json.decode(publication, type=_Publication).tags


def message_tags(message: bytes) -> Tags:
    """Return the tags of the publication in an encoded push."""
    return msgspec.json.decode(message, type=_Message).push.pub.tags


def compile_filter(root: FilterNode) -> TagFilter:
    """Return a function that tests a publication's tags. Raises ValueError if the filter is invalid or too large."""
    nodes = [root]
    for node in nodes:  # The list grows during the loop, which thus visits the whole tree without recursion.
        nodes += node.nodes
        if len(nodes) > NODES_MAX:
            raise ValueError(f"a tag filter must have at most {NODES_MAX} nodes")
    if len(msgspec.json.encode(root)) > BYTES_MAX:
        raise ValueError(f"a tag filter must have at most {BYTES_MAX} bytes as JSON")
    return _compile(root)


def _negate(test: TagFilter) -> TagFilter:
    return lambda tags: not test(tags)


def _compile(node: FilterNode) -> TagFilter:
    """Return the function that tests a publication's tags against `node`. Raises ValueError if it is invalid."""
    if not node.op:  # A node without an operator is a comparison.
        test = _compile_comparison(node, _NEGATIONS.get(node.cmp, node.cmp))
        return _negate(test) if node.cmp in _NEGATIONS else test
    if node.op not in ("and", "or", "not"):
        raise ValueError(f"a tag filter's `op` must be 'and', 'or', 'not' or empty, but is {node.op[:20]!r}")
    tests = [_compile(child) for child in node.nodes]
    if not tests or (node.op == "not" and len(tests) > 1):
        raise ValueError(f"the tag filter operator {node.op!r} requires `nodes`, and 'not' exactly one")
    if node.op == "not":
        return _negate(tests[0])
    combine = all if node.op == "and" else any
    return lambda tags: combine(test(tags) for test in tests)


def _compile_comparison(node: FilterNode, comparison: str) -> TagFilter:
    """Return the test for a leaf of the filter. `comparison` is `node.cmp` without its negation.

    "ex" tests that the tag exists, and "in" that it is one of `vals`. The others compare it with `val`.
    """
    if comparison not in ("ex", "in", *_TEXT_TESTS, *_NUMBER_TESTS):
        raise ValueError(f"the tag filter comparison {node.cmp[:20]!r} is unknown")
    if comparison == "ex":
        required = ["key"] if node.key else []
    elif comparison == "in":
        required = ["key", "vals"]
    else:
        required = ["key", "val"]
    given = [name for name in ("key", "val", "vals") if getattr(node, name)]
    if given != required:
        raise ValueError(f"the tag filter comparison {node.cmp!r} takes exactly {' and '.join(required)}")
    key = node.key
    value = node.val
    if comparison == "ex":
        return lambda tags: key in tags
    if comparison == "in":
        # The values are joined into one string and searched there, because a set of short strings would take 20 times
        # the memory of the request. The separator is the byte 0xFF, which UTF-8 never contains.
        values = b"\xff%s\xff" % b"\xff".join(map(str.encode, node.vals))
        return lambda tags: b"\xff%s\xff" % tags.get(key, "").encode() in values
    if text_test := _TEXT_TESTS.get(comparison):
        return lambda tags: key in tags and text_test(tags[key], value)
    # The remaining comparisons are numeric, and are false unless both sides are numbers.
    if not _NUMBER.fullmatch(value):
        return lambda tags: False
    number_test = _NUMBER_TESTS[comparison]
    number = Decimal(value)

    def compare_numbers(tags: Tags) -> bool:
        text = tags.get(key, "")
        return bool(_NUMBER.fullmatch(text)) and number_test(Decimal(text), number)

    return compare_numbers
