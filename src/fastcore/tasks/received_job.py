"""A job as a worker gets it."""

from typing import Any

from msgspec import Struct

from fastcore.tasks._internal.masking import masked_repr


class Failure(Struct):
    """The last time it failed."""

    retry_count: int = 0
    errtype: str = ""
    message: str = ""
    failed_at: str = ""


class Received(Struct):
    jid: str
    jobtype: str
    args: list[Any]
    queue: str = "default"
    reserve_for: float | None = None
    """Seconds it may take, as its producer said; a lease lasts at least 60."""
    retry: int | None = None
    custom: dict[str, Any] = {}
    failure: Failure | None = None
    created_at: str = ""
    enqueued_at: str = ""

    __repr__ = masked_repr

    @property
    def token(self) -> int | None:
        """Of its lease: greater than those of all leases before."""
        return self.custom.get("fencing_token")

    @property
    def attempt(self) -> int:
        """1 for the first."""
        return 1 if self.failure is None else self.failure.retry_count + 2
