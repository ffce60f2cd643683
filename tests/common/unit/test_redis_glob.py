"""Redis glob patterns are translated to regular expressions."""

from fastcore_services.common.redis_glob import compile_pattern


def test_unclosed_class_may_end_with_a_backslash() -> None:
    pattern = compile_pattern(b"[\\a\\")
    assert [key for key in (b"a", b"b", b"\\") if pattern.fullmatch(key)] == [b"a", b"\\"]
