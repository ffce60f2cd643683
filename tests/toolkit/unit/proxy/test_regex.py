"""Checks our interface to RE2: its options, the literal prefix that the router relies on, and its errors."""

import re

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from fastcore._internal.regex import Regex
from tests.support.short_runs import runs

ATOMS = ["a", "b", "c", ".", "(?s:.)", "(?i:a)", "[ab]", "[^a]", r"\w", r"\W", r"\n", r"\x62", r"\xff", "^", r"\b", ""]
QUANTIFIERS = ["*", "+", "?", "*?", "{2}", "{0,2}", "{2,}"]

patterns = st.recursive(
    st.sampled_from(ATOMS),
    lambda inner: (
        st.lists(inner, min_size=1, max_size=4).map("".join)
        | st.lists(inner, min_size=2, max_size=3).map(lambda choices: f"(?:{'|'.join(choices)})")
        | st.tuples(inner, st.sampled_from(QUANTIFIERS)).map(lambda pair: "(?:{}){}".format(*pair))
    ),
    max_leaves=12,
)
texts = st.text("abcA_\n\xff", max_size=6).map(lambda text: text.encode("latin-1"))


@settings(max_examples=runs(600), deadline=None)
@given(patterns, texts)
@example("..", "é".encode())
@example("a.", b"a\n")
@example("[a-c]|[aA]", b"A")
@example("xa|x(?i:a)", b"xA")
@example(r"[|][]|]\|\{,6}", b"|||{,6}")
def test_matches_agree_with_python_re_on_bytes(pattern, text):
    assert Regex(pattern).matches(text) == bool(re.fullmatch(pattern.encode(), text))


@settings(max_examples=runs(600), deadline=None)
@given(patterns, st.lists(texts, max_size=20))
@example("a(?s:.*)|b", [b"b"])
def test_every_match_begins_with_the_literal_prefix(pattern, endings):
    compiled = Regex(f"ab(?:{pattern})")
    for text in (b"ab" + ending for ending in endings):
        if compiled.matches(text):
            assert text.startswith(compiled.literal) and compiled.literal.startswith(b"ab")


@pytest.mark.parametrize(
    ("pattern", "literal"),
    [
        ("/users/\\d+", b"/users/"),
        ("/users/.*", b"/users/"),
        ("^/users/.*$", b"/users/"),
        ("/users/[^/]+", b"/users/"),
        ("/files/[^/]{1,1000}", b"/files/"),
        (r"/users/[\w.@+-]{1,150}/[\w-]{1,1000}/export\.pdf", b"/users/"),
        pytest.param("/tag/(?:" + "|".join(f"{n}word{n}" for n in range(500)) + ")", b"/tag/", id="500 words"),
        ("^/a(b(c)d+)", b"/abcd"),
        ("/a|/b", b"/"),
        ("/a/.*|/a0", b"/a"),
        ("a|b", b""),
        (".*", b""),
        ("/a(?i:b)", b"/a"),
        ("(?i)^/ab", b"/"),
        ("ab?", b"a"),
        ("\\.well", b".well"),
    ],
)
def test_literal_prefix_is_extracted(pattern, literal):
    assert Regex(pattern).literal == literal


@pytest.mark.parametrize("pattern", [r"(a+)+$", r"(a|aa)*b", r"(a*)*b", r"(?:a?){30}a{30}", r"(.*)(.*)(.*)(.*)x"])
def test_pattern_that_makes_a_backtracking_engine_hang_finishes(pattern):
    assert not Regex(pattern).matches(b"a" * 100_000 + b"!")


@pytest.mark.parametrize(
    ("pattern", "message"),
    [
        (r"x(a)\1", "invalid escape sequence"),
        (r"a(?=b)", "invalid perl operator"),
        (r"caf\xe9|é", "ASCII"),
        (r"a(b", r"missing \)"),
        (r"/doc/\d{,6}", r"write \{0,n\}"),
        (r"a**", "bad repetition operator"),
        (r"((a{1000}){1000}){1000}", "repetition"),
        (r"[ac]{1000}" * 100, "too large"),
        (r"(a)" * 17, "17 capturing groups"),
    ],
    ids=lambda value: value[:20],
)
def test_unsupported_pattern_is_rejected_with_the_reason(pattern, message):
    with pytest.raises(ValueError, match=message):
        Regex(pattern)


@pytest.mark.parametrize(("pattern", "text"), [(r"\Qa.|{,1}\E+", b"a.|{,1}}"), (r"a{\Q2\E}", b"a{2}")])
def test_quoted_text_is_literal(pattern, text):
    assert Regex(pattern).matches(text)


def test_group_names_are_reported_in_order():
    assert Regex(r"/(?P<id>\d+)(-)?").names == ("id", "")
