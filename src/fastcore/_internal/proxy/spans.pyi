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
    start: int
    end: int
    sent_bytes: int
    status: int
    protocol: str
    scheme: str
    method: str
    error: str
    pattern: str
    authority: str
    client_address: str
    path: str
    route: str = ""
    cached: bool = False
    grpc_status: int | None = None
    upstream: str = ""
    client: int = 0
    tries: int = 0
    endpoint: str = ""
    upstream_start: int = 0
    upstream_scheme: str = "http"
    upstream_path: str = ""
    upstream_status: int = 0
    upstream_error: str = ""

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
