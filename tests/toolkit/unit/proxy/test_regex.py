"""Compares the Pike VM's matches and groups with Python's `re` and RE2, and checks that it runs in linear time."""

import re
import struct

import pytest
import re2
from hypothesis import example, given, settings
from hypothesis import strategies as st

from fastcore._internal import pikevm, regex
from tests.support.short_runs import runs

# A generated pattern is (source, can match the empty string, repeats a subpattern that can).
ATOMS = [
    "a",
    "b",
    "c",
    ".",
    "[ab]",
    "[^a]",
    "[a-c]",
    r"\w",
    r"\W",
    r"\d",
    r"\s",
    r"\n",
    r"\x62",
    "[]a]",
    r"[^\w]",
    r"[\d_-]",
]
ASSERTIONS = ["^", r"\A", r"\b", r"\B"]


def joined(parts):
    return "".join(p[0] for p in parts), all(p[1] for p in parts), any(p[2] for p in parts)


def repeated(part, quantifier):
    text, empty, loops = part
    count = quantifier.rstrip("?") or "?"
    may_skip = count[0] in "*?" or count.startswith(("{0", "{,"))
    return f"(?:{text}){quantifier}", empty or may_skip, loops or empty


atoms = st.sampled_from(ATOMS).map(lambda a: (a, False, False)) | st.sampled_from(ASSERTIONS).map(
    lambda a: (a, True, False)
)
quantifiers = st.tuples(
    st.sampled_from(["*", "+", "?", "{2}", "{0,2}", "{1,3}", "{2,}"]), st.sampled_from(["", "?"])
).map("".join)
patterns = st.recursive(
    atoms,
    lambda inner: (
        st.lists(inner, min_size=1, max_size=4).map(joined)
        | st.lists(inner | st.just(("", True, False)), min_size=2, max_size=3).map(
            lambda c: ("(?:" + "|".join(p[0] for p in c) + ")", any(p[1] for p in c), any(p[2] for p in c))
        )
        | st.tuples(inner, quantifiers).map(lambda pq: repeated(*pq))
        | inner.map(lambda p: (f"({p[0]})", p[1], p[2]))
    ),
    max_leaves=12,
).filter(lambda p: p[0].count("(") - p[0].count("(?:") <= pikevm.GROUPS_MAX)
texts = st.text("abcA_ 1\n", min_size=1, max_size=12).map(str.encode)
METHODS = ("fullmatch", "match", "search")


def spans(match):
    if match is None:
        return None
    pairs = [match.span(i) for i in range(len(match.groups()) + 1)]
    return [None if pair == (-1, -1) else pair for pair in pairs]


@settings(max_examples=runs(600), deadline=None)
@given(patterns, texts, st.booleans())
@example(("(a|ab)(c|bcd)*", False, False), b"abcd", False)
@example(("((a)|b)+", False, False), b"ab", False)
@example(("[^a]b", False, False), b"AB", True)
def test_matches_agree_with_python_re(pattern, text, ignore_case):
    source, _, loops = pattern
    compiled = regex.compile(source, ignore_case=ignore_case)
    reference = re.compile(source.encode(), re.IGNORECASE if ignore_case else 0)
    for method in METHODS:
        expected, got = spans(getattr(reference, method)(text)), getattr(compiled, method)(text)
        if loops:  # `re` treats empty iterations differently. The RE2 test checks those positions.
            assert (got is None) == (expected is None), (method, source)
        else:
            assert got == expected, (method, source)


@settings(max_examples=runs(600), deadline=None)
@given(patterns, texts)
@example(("(|a)*", True, True), b"aa")
@example(("(|a)+", True, True), b"aa")
@example(("(a*)+", True, True), b"b")
def test_matches_agree_with_re2(pattern, text):
    source, _, loops = pattern
    compiled, reference = regex.compile(source), re2.compile(source.encode())
    for method in METHODS:
        expected, got = spans(getattr(reference, method)(text)), getattr(compiled, method)(text)
        if loops and got is not None and expected is not None:  # RE2 rewrites (x*)* before it runs: groups may differ
            got, expected = got[0], expected[0]
        assert got == expected, (method, source)


@settings(max_examples=runs(200), deadline=None)
@given(
    st.lists(
        st.sampled_from(["a", "^", "$", r"\Z", r"\A", r"\n", ".", "(?m:^)", "(?m:$)", "(?s:.)", "(?i:A)"]), max_size=6
    ),
    texts,
)
def test_assertions_and_scoped_flags_behave_like_python_re(parts, text):
    source = "".join(parts)
    for method in METHODS:
        assert getattr(regex.compile(source), method)(text) == spans(getattr(re.compile(source.encode()), method)(text))


@settings(max_examples=runs(200), deadline=None)
@given(patterns, texts)
def test_every_match_begins_with_the_literal_prefix(pattern, text):
    compiled = regex.compile("ab" + pattern[0])
    assert compiled.literal.startswith(b"ab")
    if compiled.match(b"ab" + text) is not None:
        assert (b"ab" + text).startswith(compiled.literal)


@pytest.mark.parametrize(
    ("pattern", "literal"),
    [
        ("/users/\\d+", b"/users/"),
        ("^/a(b(c)d+)", b"/abc"),
        ("/a|/b", b"/"),
        ("a|b", b""),
        ("/a(?i:b)", b"/a"),
        ("ab?", b"a"),
        ("x{2}", b""),
        ("\\.well", b".well"),
    ],
)
def test_literal_prefix_is_extracted(pattern, literal):
    assert regex.compile(pattern).literal == literal


@pytest.mark.parametrize("pattern", [r"(a+)+$", r"(a|aa)*b", r"(a*)*b", r"(?:a?){30}a{30}", r"(.*)(.*)(.*)(.*)x"])
@pytest.mark.parametrize("method", ["fullmatch", "search"])
def test_catastrophic_backtracking_patterns_run_in_linear_time(pattern, method):
    """Each instruction runs at most once per position, so doubling the text at most doubles the step count."""
    steps = []
    for n in (500, 1000, 2000):
        compiled = regex.compile(pattern)
        getattr(compiled, method)(b"a" * n + b"!")
        insts = struct.unpack_from("=6I", compiled.program)[1]
        assert compiled.steps <= insts * (n + 2)
        steps.append(compiled.steps)
    assert steps[1] <= 2.1 * steps[0]
    assert steps[2] <= 2.1 * steps[1]


@pytest.mark.parametrize(
    ("pattern", "pos", "message"),
    [
        (r"x(a)\1", 4, "backreferences"),
        (r"(?P<n>a)(?P=n)", 8, "backreferences"),
        (r"[\1]\(?=(?=b)", 8, "lookaround"),
        (r"a(?<!b)", 1, "lookaround"),
        (r"ab(?>a)", 2, "atomic"),
        (r"ab{1,2}+", 2, "possessive"),
        (r"(a)(?(1)b|c)", 3, "conditional"),
        (r"caf\xe9|é", 8, "ASCII"),
        (r"a(b", 1, "missing"),
        (r"a**", 2, "multiple repeat"),
        (r"(a{100}){101}", None, "10000 instructions"),
        (r"((a{1000}){1000}){1000}", None, "10000 instructions"),
        (r"(?x)a b", None, "flag x"),
        (r"(a)" * 17, None, "17 capturing groups"),
    ],
)
def test_unsupported_pattern_is_rejected_with_error_position(pattern, pos, message):
    with pytest.raises(regex.RegexError, match=message) as error:
        regex.compile(pattern)
    assert error.value.pos == pos
    if pos is not None:
        assert f"at position {pos} " in str(error.value)


def test_size_limit_option_caps_the_instruction_count_of_a_compiled_regex():
    with pytest.raises(regex.RegexError, match="more than 5 instructions"):
        regex.compile("abcdef", program_max=5)
    assert regex.compile("abcd", program_max=5).fullmatch(b"abcd") == [(0, 4)]
    assert regex.compile("(?:){1000000000}a").fullmatch(b"a") == [(0, 1)]


def test_group_names_are_reported_in_order():
    compiled = regex.compile(r"/(?P<id>\d+)(-)?")
    assert compiled.names == ("id", "")
    assert compiled.fullmatch(b"/12") == [(0, 3), (1, 3), None]


@settings(max_examples=runs(300), deadline=None)
@given(st.data())
def test_corrupt_compiled_regex_is_rejected_or_runs_safely(data):
    program = bytearray(regex.compile(r"(?P<x>[ab]+|c)*d\b").program)
    for _ in range(data.draw(st.integers(1, 4))):
        program[data.draw(st.integers(0, len(program) - 1))] = data.draw(st.integers(0, 255))
    try:
        machine = pikevm.Machine(bytes(program))
    except ValueError:
        return
    machine.run(pikevm.SEARCH, b"abcd abdx")


def test_regex_vm_rejects_truncated_bytecode_and_an_unknown_match_mode():
    program = regex.compile("a(b)").program
    for n in range(len(program)):
        with pytest.raises(ValueError, match="invalid regex program"):
            pikevm.Machine(program[:n])
    with pytest.raises(ValueError, match=r"mode must be .* not 7"):
        pikevm.Machine(program).run(7, b"")
