"""The binding of the C glob matcher. cext/test/base/test_glob.c tests the syntax."""

from fastcore._internal import redis_glob


def test_unclosed_class_may_end_with_a_backslash() -> None:
    assert [key for key in (b"a", b"b", b"\\") if redis_glob.matches(b"[\\a\\", key)] == [b"a", b"\\"]
