import socket
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final, final

from fastcore._internal.proxy.limits import Limits, QuotaQueue
from fastcore._internal.proxy.meter import Meter
from fastcore._internal.proxy.resilience import Health
from fastcore._internal.proxy.router import Router
from fastcore._internal.proxy.spans import SpanQueue
from fastcore._internal.tls import Context
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region

BALANCE: Final[dict[str, int]]
RETRY_ON: Final[dict[str, int]]
HEALTH_SECTION: Final[str]
HASH_ON: Final[dict[str, int]]
CELLS: Final[tuple[tuple[str, str], ...]]
REASONS: Final[tuple[str, ...]]
SOURCES: Final[dict[str, int]]
VALUE_PARTS: Final[dict[str, int]]
EDITS: Final[dict[str, int]]
PATH_PARTS: Final[dict[str, int]]
HOOK_BODIES: Final[dict[str, int]]
IMPORTANCE_PERCENT: Final[dict[str, int]]

@dataclass(frozen=True)
class Endpoint:
    address: tuple[str, int] | str
    weight: int = 1
    label: str = ""
    host: str = ""
    priority: int = 0
    def name(self) -> str: ...
    def host_name(self) -> str: ...

@dataclass(frozen=True)
class Credential:
    id: int
    fingerprint: bytes
    source: str
    name: str = ""
    forward: bool = True
    cookie: str = ""
    query: str = ""
    service: object = None
    upstream: str = ""
    headers: tuple[str, ...] = ()
    verify: object = None
    is_costly: bool = False
    authority: str = ""
    key_set: bytearray | None = None

@dataclass(frozen=True)
class RouteAuth:
    credentials: tuple[Credential, ...]
    required: bool = True
    grants: bytes = b""
    scope_text: str = ""

def pack_auth_result(
    reason: str,
    expires: float = 0,
    subject: bytes = b"",
    grants: bytes = b"",
    claims: bytes = b"",
    fields: bytes = b"",
    user_id: bytes = b"",
    plan: int = 0,
    is_consumer: bool = False,
    key_slot: int = 0,
) -> bytes: ...

@final
class Authenticator:
    reactor: Reactor
    verified: SharedCache
    refused: SharedCache
    def __init__(
        self,
        reactor: Reactor,
        verified: SharedCache,
        refused: SharedCache,
        wake: Callable[[], object],
        *,
        pending: int = 1024,
    ) -> None: ...
    def take(self) -> tuple[int, bytes, int] | None: ...
    def credential(self, key: bytes) -> bytes | None: ...
    def complete(self, key: bytes, result: bytes) -> bool: ...
    @property
    def waiting(self) -> int: ...

@dataclass(frozen=True)
class RouteHooks:
    request: int | None = None
    response: int | None = None
    request_body: int = 0
    response_body: int = 0
    fail_open: bool = False
    request_types: str = "all"
    response_types: str = "all"

@final
class HookCall:
    def proceed(self) -> None: ...
    def change(self, head: bytes, body: bytes = b"", *, wrote_headers: bool = False) -> None: ...
    def respond(self, head: bytes, body: bytes = b"") -> None: ...
    def fail(self) -> None: ...
    @property
    def function(self) -> int: ...
    @property
    def cancelled(self) -> bool: ...
    @property
    def response(self) -> bool: ...
    @property
    def head(self) -> bytes: ...
    @property
    def body(self) -> bytes | None: ...
    @property
    def body_start(self) -> bytes | None: ...
    @property
    def client(self) -> str: ...
    @property
    def log_fields(self) -> dict[str, object]: ...
    @property
    def subject(self) -> bytes: ...

@final
class Hooks:
    reactor: Reactor
    def __init__(self, reactor: Reactor, start: Callable[[HookCall], object], *, max_pending: int = 1024) -> None: ...

@dataclass(frozen=True)
class SpoolLimits:
    directory: str = ...
    total_memory_bytes: int = 536870912
    total_disk_bytes: int = 4294967296

@dataclass(frozen=True)
class Adaptive:
    maximum: int = 1000
    window: float = 0.5

@final
class Upstream:
    name: str
    balance: str
    tls: Context | None
    def set_endpoints(self, endpoints: Iterable[Endpoint]) -> None: ...
    def endpoints(self) -> list[dict[str, Any]]: ...
    def take_events(self) -> list[tuple[str, str, str, int, int]]: ...
    def health(self) -> dict[str, Any]: ...
    def touch(self) -> None: ...
    def acquire_check_lease(self) -> bool: ...
    def release_check_lease(self) -> None: ...
    def record_check(self, address: str, passed: bool) -> str | None: ...
    def responses(self) -> list[tuple[int, str, int]]: ...
    def grpc_calls(self) -> list[int]: ...
    def adaptive(self) -> dict[str, int] | None: ...
    @property
    def waiting(self) -> int: ...

@final
class Proxy:
    reactor: Reactor
    def __init__(
        self,
        reactor: Reactor,
        *,
        name: str = "fastcore",
        trusted: Iterable[object] = (),
        forwarded: bool = False,
        hops_max: int = 10,
        log_sample: float = 1.0,
        log_subject: bool = False,
        lenient: int = 0,
        header_bytes: int = 32768,
        body_bytes: int = 0,
        connections: int = 65536,
        header_timeout: float = 10.0,
        idle_timeout: float = 75.0,
        body_timeout: float = 30.0,
        write_timeout: float = 30.0,
        drain_idle: float = 1.0,
        http2: bool = False,
        spool: SpoolLimits | None = None,
    ) -> None: ...
    def upstream(
        self,
        name: str,
        *,
        balance: str = "round_robin",
        load_factor: float = 0.0,
        keepalive: int = 64,
        connections: int = 0,
        pending: int = 1024,
        connect_timeout: float = 5.0,
        idle_timeout: float = 60.0,
        health: Health | None = None,
        tls: Context | None = None,
        adaptive: Adaptive | None = None,
        http2: bool = False,
        ping_interval: float = 0.0,
        sticky_cookie: str = "",
    ) -> Upstream: ...
    hooks: Hooks | None
    def use_hooks(self, hooks: Hooks) -> None: ...
    def use_region(self, region: Region) -> None: ...
    def use_quotas(self, queue: QuotaQueue) -> None: ...
    def use_meter(self, meter: Meter) -> None: ...
    def use_metrics(self, metrics: Metrics, prefix: str) -> None: ...
    authenticator: Authenticator | None
    cache: SharedCache | None
    spans: SpanQueue | None
    @property
    def last_cache_key(self) -> bytes: ...
    def use_cache(self, cache: SharedCache, *, record_keys: bool = False) -> None: ...
    def purge_cache(self, kind: str, text: str, *, soft: bool = False) -> None: ...
    def use_auth(self, authenticator: Authenticator) -> None: ...
    def use_tracing(self, queue: SpanQueue | None = None, *, sample: float = 0.0, trust: bool = True) -> None: ...
    def set_routes(
        self,
        router: Router,
        source: Any,
        limits: Limits | None = None,
        *,
        identity_headers: Sequence[str] = (),
        secret_parameters: Sequence[str] = (),
        https_redirect: tuple[int, int] | None = None,
        ip_filter: bytes = b"",
        quotas: Sequence[tuple[int, int]] = (),
        maybe_yield: Callable[[], object] | None = None,
    ) -> None: ...
    def retry_metrics(self) -> None: ...
    def sweep(self) -> None: ...
    def listen(
        self,
        sock: socket.socket,
        tls: Context | None = None,
        *,
        name: str | None = None,
        https: bool = False,
        proxy_protocol: bool = False,
    ) -> None: ...
    def serve_acme_challenges(self, domains: Iterable[str], thumbprint: str) -> None: ...
    @property
    def proxy_protocol_error(self) -> str: ...
    def open_log(self, path: str, buffer_bytes: int = 1048576) -> None: ...
    def reopen_log(self) -> None: ...
    def close_log(self) -> None: ...
    def spool_stats(self) -> dict[str, Any]: ...
    def take_recent(self, *, slow: bool) -> list[bytes]: ...
    def log_stats(self) -> dict[str, int] | None: ...
    def drain(self) -> None: ...
    def stop(self) -> None: ...
    @property
    def connections(self) -> int: ...
    @property
    def active(self) -> int: ...
    @property
    def draining(self) -> bool: ...
    def stats(self) -> dict[str, int]: ...

@final
class CachePeers:
    def __new__(cls, proxy: Proxy) -> CachePeers: ...
    @property
    def cache(self) -> SharedCache: ...
    @property
    def outbox_end(self) -> int: ...
    def read_outbox(self, start: int, end: int) -> list[bytes] | None: ...
    def stamp(self) -> tuple[int, int]: ...
    def share_entries(
        self, on_miss: Callable[[int, bytes], bool], on_store: Callable[..., object], wait: float, body_max: int
    ) -> None: ...
    def set_hash_key(self, key: bytes) -> None: ...
    def set_position(self, epoch: bytes, sequence: int) -> None: ...
    def resume(self, ticket: int) -> None: ...
    def load(
        self,
        key: bytes,
        stamp: tuple[int, int],
        tags: tuple[bytes, ...],
        age: float,
        ttl: float,
        keep: float,
        kind: int,
        meta: bytes,
        body: bytes,
    ) -> bool: ...
