"""The bound on how much history one command of a client can make a worker read."""

import math
from collections.abc import Sequence

BUDGET_BYTES = 8 << 20
# Even a tiny publication takes time to read and to encode, and the largest tag filter takes ten times as long again.
OVERHEAD_BYTES = 512
FILTERED_OVERHEAD_BYTES = 8 << 10


class ReadBudget:
    """Limits the memory and the uninterrupted CPU time of one command. A `connect` can recover many channels.

    A broker stops reading at `max_count` or `max_bytes`, and charges all that it has read, even if it then returns
    nothing. A read that was stopped always leaves the budget used up.
    """

    def __init__(self) -> None:
        self.max_bytes = BUDGET_BYTES
        self.overhead = OVERHEAD_BYTES
        """The bytes that each of the next publications costs in addition to its size."""

    @property
    def is_used_up(self) -> bool:
        return self.max_bytes == 0

    @property
    def max_count(self) -> int:
        return math.ceil(self.max_bytes / self.overhead)

    def charge(self, publications: Sequence[bytes], times: int = 1) -> None:
        cost = sum(map(len, publications)) + len(publications) * self.overhead
        self.max_bytes = max(0, self.max_bytes - cost * times)
