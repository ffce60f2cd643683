from collections.abc import Mapping, Sequence
from typing import Any, Self, final

class TooLargeError(ValueError): ...

def split_pointer(pointer: str) -> tuple[str, ...]: ...

@final
class JsonTransform:
    def __new__(
        cls,
        project: Sequence[str],
        remove: Sequence[str],
        rename: Mapping[str, str],
        set: Mapping[str, Any],
        *,
        growth_max: int,
        refuse_other_case: bool,
    ) -> Self: ...
    def apply(self, document: bytes) -> bytes: ...
    def apply_inline(self, document: bytes) -> bytes | None: ...
