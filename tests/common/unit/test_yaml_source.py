"""The YAML reader: values, source positions, and rejection of malicious or ambiguous input."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st
from ruamel.yaml import YAML

from fastcore_services.common.config.yaml_source import Bounds, Position, dotted, parse, plain_scalar

DEFAULT_BOUNDS = Bounds()


def messages(text: str, bounds: Bounds = DEFAULT_BOUNDS) -> list[str]:
    return [str(problem) for problem in parse(text, "f.yaml", bounds).problems]


def test_parse_returns_values_and_source_positions() -> None:
    document = parse('a: 1\nb: {c: off, d: [1, 2.5, "x", ~, 0x1f]}\ne: &x [true]\nf: *x\n', "f.yaml")
    assert document.data == {
        "a": 1,
        "b": {"c": "off", "d": [1, 2.5, "x", None, 31]},
        "e": [True],
        "f": [True],
    }
    assert document.problems == []
    assert document.positions[("b", "d", 2)] == Position("f.yaml", 2, 25)
    assert document.positions[("f",)] == Position("f.yaml", 4, 1)
    assert document.position(("b", "nothing", "here")) == Position("f.yaml", 2, 1)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a: 1\na: 2\n", ["f.yaml:2:1: a: duplicate key (first in line 1)"]),
        ('"a": "\\ud800"', ["f.yaml:1:6: a: surrogate code points are not allowed; write the character itself"]),
        (
            "a: !!python/object:os.system x",
            ["f.yaml:1:4: a: tags are not allowed here; quote a value that starts with !"],
        ),
        ("a: !x {}", ["f.yaml:1:4: a: tags are not allowed here; quote a value that starts with !"]),
        ("a: 1\n---\nb: 2\n", ["f.yaml:2:1: the file must contain only one document"]),
        ("? [1]\n: 2\n", ["f.yaml:1:3: a key must be a plain string"]),
        ("a: *nope\n", ["f.yaml:1:4: a: this alias names no anchor above; quote a value that starts with *"]),
        (
            "a: &a [*a]\n",
            ["f.yaml:1:8: a[0]: *a contains itself; a YAML alias must not appear inside the value that it refers to"],
        ),
        ("a: {b: [1, }\n", ["f.yaml:1:12: invalid YAML: expected the node content, but found '}'"]),
        ("a: \x07\n", ["f.yaml:1:1: invalid YAML: unacceptable character #x0007: special characters are not allowed"]),
    ],
)
def test_invalid_yaml_is_reported_with_its_position(text: str, expected: list[str]) -> None:
    assert messages(text) == expected


def test_parsing_continues_after_a_duplicate_key() -> None:
    document = parse("a: 1\na: {b: 2}\nc: 3\n", "f.yaml")
    assert document.data == {"a": 1, "c": 3}


def test_depth_value_alias_and_size_limits_are_enforced() -> None:
    assert messages("[" * 100_000) == ["f.yaml:1:33: [0][0][0]: values must not be nested deeper than 32 levels"]
    laughs = "a: &a [1,1,1,1,1,1,1,1,1,1]\n"
    for before, name in zip("abcdefgh", "bcdefghi", strict=True):
        laughs += f"{name}: &{name} [{','.join(['*' + before] * 10)}]\n"
    assert messages(laughs)[0].endswith("more than 1000000 values")
    assert messages("a: &a 1\nb: [*a, *a, *a]\n", Bounds(aliases=2))[0].endswith("more than 2 aliases")
    assert messages("a: 12345\n", Bounds(file_bytes=5)) == ["f.yaml:1:1: the file must not be larger than 5 bytes"]
    assert messages("[1, 2, 3]", Bounds(values=3))[0].endswith("more than 3 values")


def test_excessively_long_number_stays_a_string() -> None:
    assert plain_scalar("9" * 5000) == "9" * 5000


text = st.text(st.characters(max_codepoint=0xFFFF, exclude_categories=["Cs"]), max_size=12)
json_like = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | text,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(text, inner, max_size=4),
    max_leaves=20,
)


@given(json_like)
def test_json_round_trips_through_the_yaml_reader(data: object) -> None:
    document = parse(json.dumps({"a": data}), "f")
    assert document.problems == []
    assert document.data == {"a": data}


@given(st.text(alphabet="abc:-[]{}&*!|>'\"#%@ \n\t0,?~", max_size=40))
def test_parse_never_raises_on_arbitrary_text(text: str) -> None:
    document = parse(text, "f")
    if not document.problems and "<<" not in text:
        try:
            expected = YAML(typ="safe", pure=True).load(text)
        except Exception:
            return  # ruamel cannot construct this document, for example because a key is a list.
        if not isinstance(expected, dict):
            assert document.data == expected or isinstance(document.data, str)


def test_setting_path_is_formatted_with_dots_list_indexes_and_quoted_unusual_keys() -> None:
    assert dotted(("routes", 3, "headers", "X Y")) == "routes[3].headers['X Y']"
