from typing import Final, NamedTuple

from typing_extensions import disjoint_base

from fastcore.shm import Region

__all__ = ["Span", "SpanQueue", "encode_field", "encode_span"]

SECTION: Final[str]
SLOTS: Final[int]

class Span(NamedTuple):
    trace: int
    span: int
    parent: int
    client: int
    start: int
    end: int
    upstream_start: int
    upstream_response: int
    sent_bytes: int
    status: int
    tries: int
    protocol: str
    scheme: str
    cached: bool
    method: str
    error: str
    route: str
    upstream: str
    endpoint: str
    host: str
    client_address: str
    path: str
    grpc_status: int | None = None

def encode_field(number: int, content: bytes) -> bytes: ...
def encode_span(
    span: Span, name: str, attributes: dict[str, str | int | None], *, is_client: bool, failed: bool
) -> bytes: ...

@disjoint_base
class SpanQueue:
    def __init__(self, region: Region, *, slots: int = ..., section: str = ...) -> None: ...
    @property
    def pending(self) -> int: ...
    def put(self, span: Span) -> bool: ...
    def take(self, limit: int = 512) -> list[Span]: ...
