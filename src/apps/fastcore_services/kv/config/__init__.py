"""Settings of the key-value store, and how they are loaded."""

from collections.abc import Iterator, Mapping
from pathlib import Path as FilePath
from typing import Annotated, Literal

from pydantic import AfterValidator, Field, SecretStr

from fastcore_client._shared.units import Address
from fastcore_services.common.config.addresses import check_addresses, collide
from fastcore_services.common.config.base import Finding, Listed, Section
from fastcore_services.common.config.referenced_files import find_problem
from fastcore_services.common.config.service_settings import Flags as Flags
from fastcore_services.common.config.service_settings import ProcessSettings, ServiceSettings
from fastcore_services.common.config.tls import Tls, check_control_tls, check_tls
from fastcore_services.common.config.units import Duration, Size, SocketAddress, Timeout, Whole
from fastcore_services.kv.cluster.metadata.state import GROUPS_MAX, REPLICAS_MAX
from fastcore_services.kv.config.data_api import DataApi
from fastcore_services.kv.config.leaderless import PREFIXES_MAX, Leaderless, check_prefixes
from fastcore_services.kv.config.peer_tls import PeerTls, check_peer_tls
from fastcore_services.kv.config.peers import PeerAddress
from fastcore_services.kv.problems.conditions import CONDITIONS

PREFIX = "FASTCORE_KV_"
CONFIG_VARIABLE = "FASTCORE_KV_CONFIG"

REQUEST_MAX = 1 << 30
"""The default of `client-query-buffer-limit` in Redis."""
SEGMENT_MAX = 64 << 20
PEERS_MAX = 100
SECRET_MIN = 16
"""The minimum length of a peer secret in bytes. A shorter one could be guessed by brute force over the network."""
SECRET_MAX = 511
EVENT_FLAGS = "KEg$lshzxetmndA"
PEER_SECRETS = ("peer_secret", "peer_secret_alternate")


def _check_request_size(size: int) -> int:
    if not 16 << 10 <= size <= REQUEST_MAX:
        raise ValueError("the request size limit must be between 16KB and 1GB")
    return size


def _check_event_flags(flags: str) -> str:
    if unknown := set(flags) - set(EVENT_FLAGS):
        raise ValueError(f"unknown event class {min(unknown)!r}: each character must be one of {EVENT_FLAGS}")
    return "".join(dict.fromkeys(flags))


class Timeouts(Section):
    idle: Duration = 0
    """Clients that neither send nor read anything for this long are closed, unless they are blocked or subscribed.
    0: never."""
    auth: Timeout = 10_000
    """A client that has not finished its TLS handshake and sent the password, if any, in this time is closed."""
    drain: Timeout = 20_000
    """On shutdown, the maximum time to wait for pending writes to reach the disk and, in sharded mode, for clients to
    learn the new leaders.
    """
    election: Annotated[Duration, Field(ge=200, le=60_000)] = 750
    """In a cluster: the Raft election timeout. A follower starts an election after one to two times this long without a
    message from the leader. If nodes have different values, a follower waits at least as long as its leader's value,
    which also sets the duration of the leader's read lease.
    """
    failover: Annotated[Duration, Field(le=600_000)] = 0
    """In replicated mode: how long a node without a leader holds requests before it refuses them. 0: six times
    `election`.
    """
    stall: Annotated[Duration, Field(ge=10, le=60_000)] = 250
    """In a cluster: a node whose disk stalls for this long temporarily transfers its leaderships to other nodes.
    Raise it if all nodes stall occasionally, because each leader change interrupts blocking commands and redirects
    clients.
    """


class Limits(Section):
    clients: Annotated[int, Field(ge=1, le=1_000_000), Whole] = 10_000
    """Maximum number of clients. Further ones receive an error and are closed. The limit on open files can lower it."""
    request: Annotated[Size, AfterValidator(_check_request_size)] = REQUEST_MAX
    """Maximum size of a request, a transaction or a script's writes. As in Redis, one argument may have 512MB.
    A client may also send this much of a pipeline before it reads any reply, unless `output` is lower.
    """
    output: Size = 2 << 30
    """Maximum output buffer per client. A client that exceeds it is disconnected. Also limits the size of one reply.
    It is lowered to 3/8 of the machine's memory. Subscribers are disconnected at 32MB, as in Redis (`CONFIG SET
    client-output-buffer-limit`).
    """
    memory: Size = 0
    """Maximum memory for keys and values. Above it, keys are evicted, or commands that may use more memory are
    rejected (see `eviction`). Redis's `maxmemory`. 0 means three quarters of the memory that the system allows.
    """

    @property
    def segment_bytes(self) -> int:
        """The size to which log segments grow. It is smaller than SEGMENT_MAX only if requests are small."""
        return min(max(4 * self.request >> 20, 1) << 20, SEGMENT_MAX)


class Eviction(Section):
    policy: Literal[
        "noeviction",
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
    ] = "noeviction"
    """Which keys are deleted at `limits.memory`: none, any (`allkeys`), or those with a TTL (`volatile`), starting with
    the least recently used (`lru`), the least frequently used (`lfu`) or the first to expire (`ttl`). Redis's
    `maxmemory-policy`.
    """


class Snapshot(Section):
    log_size: Size = 64 << 20
    """Write a snapshot and truncate the log when the log has grown by this much, and by at least the size of the
    previous snapshot.
    """
    interval: Timeout = 300_000
    """With `write: memory`, which has no log: the time between snapshots. None is written if nothing has changed."""


class Slowlog(Section):
    threshold: Duration = 10
    """Commands that take longer are recorded in SLOWLOG. Durations have a resolution of a few milliseconds."""
    max_len: Annotated[int, Field(ge=0, le=100_000), Whole] = 128
    """Maximum number of SLOWLOG entries."""


class Scripting(Section):
    enabled: bool = True
    """Whether clients may use `EVAL`, `EVALSHA` and `SCRIPT`. The writes of earlier scripts are kept either way."""
    busy_threshold: Annotated[Duration, Field(le=86_400_000)] = 5000
    """Other clients wait while a script runs, and receive `BUSY` once it has run this long. 0: they keep waiting.
    Redis calls it `busy-reply-threshold`."""


ReadConsistency = Literal["linearizable", "lease", "any"]


class Rule(Section):
    prefix: Annotated[str, Field(min_length=1, max_length=1000)]
    """The key prefix to which the rule applies."""
    read: ReadConsistency | None = None
    """Overrides the top-level `read` for these keys."""
    write: Literal["flushed", "quorum"] | None = None
    """Overrides the top-level `write` for these keys."""


class Kv(ProcessSettings):
    listen: Annotated[tuple[SocketAddress, ...], Listed, Field(min_length=1, max_length=64)] = (
        Address("127.0.0.1", 6380),
    )
    """Addresses for Redis clients: `host:port`, `[ipv6]:port`, `:port` (every interface), `unix:/path`."""
    control: SocketAddress = Address("127.0.0.1", 6381)
    """Address of the control plane: health, metrics, settings."""
    data: Annotated[str, Field(min_length=1)] = "var/kv"
    """The data directory, which is created if it is missing. Only one node can use it at a time."""
    write: Literal["flushed", "quorum", "memory"] = "flushed"
    """When a write is acknowledged. `flushed`: after it is synced to disk (in a cluster, on a majority of the
    replicas), so acknowledged writes are never lost. `quorum`: after a majority has received it; they sync within a
    second, so it survives process crashes but not a power loss on the majority. `memory` (standalone only): immediately
    and without a log; a crash loses all writes since the last snapshot. A connection can override this with
    `CONSISTENCY WRITE`.
    """
    password: SecretStr | None = None
    """The password of the default user. It or `acl_file` is required when `listen` is reachable from other machines."""
    password_alternate: SecretStr | None = None
    """A second value that is accepted while you [rotate](../secrets.md#rotating-a-secret) `password`."""
    acl_file: Annotated[str, Field(min_length=1, max_length=1000)] | None = None
    """File that defines [users](access-control.md), in the format of Redis's `aclfile`. It is read at startup and by
    `ACL LOAD`. If `password` is set, it replaces the default user's passwords in the file."""
    tls: Tls | None = None
    """Enables TLS on all `listen` addresses except Unix sockets. Clients then use `rediss://`."""
    peers: Annotated[tuple[PeerAddress, ...], Listed, Field(max_length=PEERS_MAX)] = ()
    """The initial nodes of a cluster, including this one, as `1=10.0.0.1:6382`; the same on each. They wait until
    `fastcore kv bootstrap` has run once, and afterwards use the list to find each other. Later nodes use `join`. With
    neither setting, the node is standalone."""
    node: Annotated[int, Field(ge=0, lt=1 << 53), Whole] = 0
    """With `peers`: this node's number in that list. A node that has lost its data keeps the setting, but rejoins
    under a new ID."""
    join: Annotated[tuple[SocketAddress, ...], Listed, Field(max_length=PEERS_MAX)] = ()
    """Peer addresses of nodes in a running cluster. This node joins that cluster and receives a share of its keys."""
    mode: Literal["replicated", "sharded"] = "replicated"
    """With `peers` or `join`: how the cluster stores keys. `replicated`: every node has all keys, and ordinary Redis
    clients can use any node. `sharded`: the keys are divided among the nodes, which requires Redis Cluster clients, and
    [rules out](cluster.md#what-sharded-mode-lacks) numbered databases, `ACL SETUSER`, Celery and RQ. It must be the
    same on all nodes. To move to shards later, [copy the keys](grow.md) to a new cluster with
    `fastcore kv import --follow`."""
    groups: Annotated[int, Field(ge=1, lt=GROUPS_MAX), Whole] = 64
    """With `peers`, in sharded mode: the number of Raft groups (shards) into which the keys are divided. It cannot be
    changed later."""
    replicas: Annotated[int, Field(ge=1, le=REPLICAS_MAX), Whole] = 3
    """With `peers`, in sharded mode: the initial number of replicas of each key."""
    zone: Annotated[str, Field(max_length=64)] = ""
    """This node's failure domain, such as a rack or a data centre. Replicas are spread across zones as far as
    possible.
    """
    weight: Annotated[float, Field(ge=0.01, le=100)] = 1.0
    """This node's share of the replicas, relative to the other nodes."""
    peer_listen: SocketAddress = Address("127.0.0.1", 6382)
    """Address for other nodes: TCP for replication, and UDP for gossip."""
    peer_announce: SocketAddress | None = None
    """The address announced to other nodes. The default is this node's entry in `peers`, or `peer_listen` with
    `join`.
    """
    peer_secret: SecretStr | None = None
    """The shared secret that authenticates nodes, at least 16 bytes; required with `peers` and `join`."""
    peer_secret_alternate: SecretStr | None = None
    """A second secret that is accepted from other nodes, so that `peer_secret` can be changed one node at a time."""
    peer_tls: PeerTls | None = None
    """Mutual TLS between nodes; set it on all of them. It requires `ca_file`, whose CA should sign only for nodes."""
    announce: SocketAddress | None = None
    """This node's address for clients, as `SENTINEL` and redirects report it. The default is the host announced to
    other nodes, with the port of `listen`.
    """
    master_name: Annotated[str, Field(pattern=r"^[0-9A-Za-z._-]{1,64}$")] = "mymaster"
    """The name under which Redis Sentinel clients find the leader. Use the same name on all nodes."""
    follower_role: Literal["replica", "master"] = "replica"
    """In replicated mode: the role that a follower reports to clients. It accepts writes either way. Use `master` if a
    client that insists on a master, such as valkey-glide, has the address of only one node or of a load balancer."""
    read: ReadConsistency = "linearizable"
    """In a cluster: the consistency of reads. `linearizable`: a read sees every acknowledged write; the leader confirms
    its leadership with a quorum once per batch of reads (ReadIndex). `lease`: the same guarantee, provided that the
    nodes' clocks run at about the same rate. `any`: any replica may respond, possibly with stale data. A connection
    can override this with `CONSISTENCY READ`.
    """
    rules: Annotated[tuple[Rule, ...], Field(max_length=64)] = ()
    """Consistency levels for particular key prefixes. The first matching rule applies."""
    leaderless: Annotated[tuple[Leaderless, ...], Field(max_length=PREFIXES_MAX)] = ()
    """In sharded mode: prefixes of leaderless (CRDT) keys, which stay writable on both sides of a partition. Must be
    the same on all nodes."""
    checksum_interval: Duration = 600_000
    """In a cluster: the time between comparisons of each group's replicas by checksum. 0 disables the background check;
    `fastcore kv verify` still works."""
    audit_log: Annotated[str, Field(min_length=1)] = "-"
    """Where to record changes made through the control plane, as JSON lines: `-` for the server log, `off`, or the path
    of a file to append to.
    """
    data_api: DataApi = DataApi()
    """The [key browser](key-browser.md) of the web console."""
    timeouts: Timeouts = Timeouts()
    """Timeouts for clients, the disk and elections."""
    limits: Limits = Limits()
    """Limits on clients, requests and memory."""
    eviction: Eviction = Eviction()
    """What happens when the keys reach `limits.memory`."""
    snapshot: Snapshot = Snapshot()
    """When snapshots are written."""
    slowlog: Slowlog = Slowlog()
    """The log of slow commands (SLOWLOG)."""
    scripting: Scripting = Scripting()
    """Lua scripts."""
    notify_keyspace_events: Annotated[str, AfterValidator(_check_event_flags)] = ""
    """The keyspace notifications to publish, in the notation of Redis. For example, `Ex` publishes the names of expired
    keys. Use the same value on every node.
    """

    @property
    def is_clustered(self) -> bool:
        return bool(self.peers or self.join)

    @property
    def is_replicated(self) -> bool:
        return self.is_clustered and self.mode == "replicated"

    def addresses(self) -> tuple[Address, ...]:
        """Return every address that the workers listen on."""
        if self.is_clustered:
            return (*self.listen, self.control, self.peer_listen)
        return (*self.listen, self.control)


def _check_settings(settings: Kv, environ: Mapping[str, str]) -> Iterator[Finding]:
    """Yield the path and the message of each problem that involves several settings or the file system."""
    has_token = settings.control_token is not None
    yield from check_addresses(settings.listen, tls=(), control=settings.control, has_token=has_token)
    if settings.acl_file is not None:
        problem = find_problem(settings.acl_file)
        if problem:
            yield ("acl_file",), problem
    if settings.password is None and settings.acl_file is None:
        for number, address in enumerate(settings.listen):
            if not address.is_loopback:
                message = f"{address} can be reached from other machines, so clients need password"
                yield ("listen", number), message
    yield from _check_secret_lengths(settings)
    yield from check_tls(settings.tls, ("tls",))
    yield from check_control_tls(settings.control_tls, settings.control)
    if settings.data_api.access == "token" and not has_token:
        yield ("data_api", "access"), "`token` requires control_token"
    if settings.data_api.ca_file is not None:
        if problem := find_problem(settings.data_api.ca_file):
            yield ("data_api", "ca_file"), problem
        if settings.tls is None or not settings.is_clustered:
            yield ("data_api", "ca_file"), "has no effect unless the node is in a cluster and `tls` is set; remove it"
    if settings.peer_tls is not None:
        yield from check_peer_tls(settings.peer_tls)
    if settings.peers or settings.join or settings.node:
        yield from _check_cluster(settings)
    yield from _check_mode(settings)
    yield from check_prefixes(settings.leaderless)
    if FilePath(settings.data).exists() and not FilePath(settings.data).is_dir():
        yield ("data",), f"{settings.data} is not a directory"


def _check_secret_lengths(settings: Kv) -> Iterator[Finding]:
    """Yield a finding for each secret that is too long, and for each peer secret that could be guessed."""
    for name in ("password", "password_alternate", *PEER_SECRETS):
        secret = getattr(settings, name)
        if secret is None:
            continue
        length = len(secret.get_secret_value().encode())
        if length > SECRET_MAX:
            yield (name,), f"the secret must be at most {SECRET_MAX} bytes long, but has {length}"
        elif length < SECRET_MIN and name in PEER_SECRETS and settings.is_clustered:
            yield (name,), f"the secret must be at least {SECRET_MIN} bytes long, but has {length}"


def _check_cluster(settings: Kv) -> Iterator[Finding]:
    """Yield the problems in the settings of a cluster node, including addresses that others could not use."""
    yield from _check_peers(settings)
    if settings.peer_secret is None:
        key = "peers" if settings.peers else "join"
        yield (key,), "cluster mode requires peer_secret"
    if settings.write == "memory":
        yield ("write",), "cluster mode does not support `memory`: use `flushed` or `quorum`"
    if settings.peer_listen.path:
        yield ("peer_listen",), "must be a TCP address: other nodes cannot reach a unix socket"
    if any(collide(settings.peer_listen, other) for other in (*settings.listen, settings.control)):
        message = (
            f"{settings.peer_listen} is also an address of listen or control; peer_listen must use a different port"
        )
        yield ("peer_listen",), message
    if settings.announce is not None and (settings.announce.path or settings.announce.is_any):
        yield ("announce",), f"must be a specific host and port to redirect clients to, not {settings.announce}"
    if settings.announce is None and all(address.path for address in settings.listen):
        yield ("listen",), "must include a TCP address, so that clients can be redirected to this node"


def _check_mode(settings: Kv) -> Iterator[Finding]:
    """Yield a finding for `mode` on a standalone node, and for each setting that needs sharded mode."""
    if "mode" in settings.model_fields_set and not settings.is_clustered:
        yield ("mode",), f"{settings.mode} mode requires `peers` or `join`"
    if settings.mode == "sharded":
        return
    if len(settings.peers) > REPLICAS_MAX:
        yield ("peers",), f"more than {REPLICAS_MAX} nodes require `mode: sharded`"
    for name in ("groups", "replicas", "leaderless"):
        if name in settings.model_fields_set and getattr(settings, name):
            yield (name,), "applies only to a sharded cluster; remove it, or set `mode: sharded` on all nodes"


def _check_peers(settings: Kv) -> Iterator[Finding]:
    """Check this node's number and the peer addresses."""
    numbers = [peer.node for peer in settings.peers]
    if settings.peers and settings.join:
        yield ("join",), "`peers` (create a cluster) and `join` (join an existing one) must not both be set"
    if settings.node not in numbers and not settings.join:
        yield ("node",), f"`peers` has no node {settings.node}: `node` must be this node's number in that list"
    if settings.node and settings.join:
        yield ("node",), "must not be set with `join`, because a joining node gets a random ID"
    for index, number in enumerate(numbers):
        if number in numbers[:index]:
            yield ("peers", index), f"node {number} is listed twice"
    for index, address in enumerate(settings.join):
        if address.path or address.is_any:
            yield ("join", index), f"must be the host and port of another node, not {address}"
    announced = settings.peer_announce
    if announced is not None and (announced.path or announced.is_any):
        yield ("peer_announce",), f"must be a host and port that other nodes can reach, not {announced}"
    if announced is None and settings.join and settings.peer_listen.is_any:
        yield ("peer_listen",), "must be a specific address that other nodes can reach, unless peer_announce is set"


_settings = ServiceSettings(
    Kv, PREFIX, _check_settings, ("password", "password_alternate", *PEER_SECRETS), conditions=CONDITIONS
)
load_settings = _settings.load
checked = _settings.checked
