"""The limit on the depth of JSON is the same on every version of Python."""

import pytest

from fastcore_services.realtime.core.payloads import DEPTH_MAX, check_nesting


@pytest.mark.parametrize("string", [b'""', b'"[[{"', b'"]]}"', rb'"\"]]"', rb'"\\"', rb'"\\\"[["'])
def test_only_brackets_outside_strings_count_towards_the_depth(string: bytes) -> None:
    def nested(depth: int) -> bytes:
        return b"[{},%s," % string * (depth - 1) + b"[]" + b"]" * (depth - 1)

    check_nesting(nested(DEPTH_MAX))
    with pytest.raises(ValueError, match="nested too deeply"):
        check_nesting(nested(DEPTH_MAX + 1))
