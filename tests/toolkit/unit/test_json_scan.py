"""The validation of JSON without decoding it."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore._internal.json_scan import is_portable

TOKENS = [b"[", b"]", b"{", b"}", b",", b":", b'"', b'"a"', b"\\ud800", b"\\", b"1", b"e", b"999", b"-", b" ", b"null"]


@pytest.mark.parametrize("text", [b"", b"[1] 2", b"[1e999]", b'"\\ud800"', b"[" * 513 + b"]" * 513])
def test_json_that_some_parser_rejects_is_not_portable(text: bytes) -> None:
    assert not is_portable(text)


def test_ordinary_json_is_portable() -> None:
    assert is_portable(b' {"a": [1.5e10, null, "\\n"]} ')


@given(st.lists(st.sampled_from(TOKENS), max_size=8).map(b"".join))
def test_portable_json_can_be_decoded(text: bytes) -> None:
    if is_portable(text):
        msgspec.json.decode(text)
