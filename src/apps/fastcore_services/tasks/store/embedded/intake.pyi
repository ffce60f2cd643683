from collections.abc import Iterable
from typing import final

from fastcore.jobindex import JobIndex
from fastcore.lsm import Keyspace

@final
class Intake:
    def __init__(
        self, jobs: Keyspace, ready: JobIndex, options: Iterable[str], workflows: Keyspace, receipts: Keyspace
    ) -> None: ...
    def push(self, texts: list[bytes], now: int) -> tuple[dict[str, int], list[int]] | None: ...
    def push_array(
        self, text: bytes, now: int, max_jobs: int
    ) -> tuple[dict[str, int], list[tuple[int, bytes]]] | None: ...
