"""Settings of the key-value store, and how they are loaded."""

from collections.abc import Iterator, Mapping
from pathlib import Path as FilePath
from typing import Annotated, Literal

from pydantic import AfterValidator, Field, SecretStr

from fastcore_services.common.config.addresses import check_addresses, collide
from fastcore_services.common.config.base import Finding, Listed, Section
from fastcore_services.common.config.service_settings import Flags as Flags
from fastcore_services.common.config.service_settings import ServiceSettings
from fastcore_services.common.config.tls import Tls, check_control_tls, check_tls
from fastcore_services.common.config.units import Address, Duration, Size, SocketAddress, Timeout, Whole
from fastcore_services.kv.cluster.metadata.state import GROUPS_MAX, REPLICAS_MAX
from fastcore_services.kv.config.leaderless import SPACES_MAX, Available, check_spaces
from fastcore_services.kv.config.peer_tls import PeerTls, check_peer_tls
from fastcore_services.kv.config.peers import PeerAddress

PREFIX = "FASTCORE_KV_"
CONFIG_VARIABLE = "FASTCORE_KV_CONFIG"

REQUEST_MAX = 512 << 20
"""Redis' own bound for a value."""
SHARED_REQUEST_MAX = 32 << 20
"""Among several nodes: an entry of the log goes to the others as a whole."""
PEERS_MAX = 100
SECRET_MIN = 16
"""Bytes. It is used on the network, where it can be tried without end."""
SECRET_MAX = 511
PEER_SECRETS = ("peer_secret", "peer_secret_alternate")


def _request(size: int) -> int:
    if not 16 << 10 <= size <= REQUEST_MAX:
        raise ValueError("write 16KB to 512MB")
    return size


def _segment(size: int) -> int:
    if not 1 << 20 <= size <= 1 << 30:
        raise ValueError("write 1MB to 1GB")
    return size


class Timeouts(Section):
    idle: Duration = 0
    """Clients that neither send nor read anything for this long are closed, unless they are blocked or subscribed.
    0: never."""
    auth: Timeout = 10_000
    """A client that has not finished its TLS handshake and sent the password, if any, in this time is closed."""
    drain: Timeout = 10_000
    """When stopping: answers that wait for the disk."""
    linger: Annotated[Duration, Field(le=100)] = 2
    """The most that a sync of the disk waits for the clients whom the last one has answered, so that all share it;
    never longer than that one took, and not for a client who writes alone. 0: it begins at once."""
    election: Annotated[Duration, Field(ge=200, le=60_000)] = 750
    """In a cluster: followers start an election after one to two times this long without a message from the leader.
    Nodes may differ: a follower waits at least for its leader's value, which also sets the length of the lease."""
    stall: Annotated[Duration, Field(ge=10, le=60_000)] = 250
    """In a cluster: a node that waits for its disk or its processor for so long has others lead for a while. More where
    all nodes do now and then: each change of leaders ends blocking commands, and sends clients elsewhere."""


class Limits(Section):
    clients: Annotated[int, Field(ge=1, le=1_000_000), Whole] = 10_000
    """Maximum number of clients. Further ones receive an error and are closed. The limit on open files can lower it."""
    request: Annotated[Size, AfterValidator(_request)] = 16 << 20
    """A request, and a transaction; longer ones are refused. Redis allows 512MB: the log then takes room in pieces of
    more than twice that."""
    output: Size = 256 << 20
    """What may wait for a client who does not read; beyond it he is closed. Also the longest reply."""
    memory: Size = 0
    """Of keys and values; beyond it commands that may need more are refused. 0: as much as there is."""
    segment: Annotated[Size, AfterValidator(_segment)] = 64 << 20
    """The log takes room on the disk in such pieces, three to begin with, or larger ones where a request may need them.
    A quarter of one may wait for the disk; who wants to write more waits."""


class Copies(Section):
    log: Size = 64 << 20
    """All keys are copied to a file when the log has grown by so much, and by as much as the last copy had; what the
    log has from before is then given back."""
    every: Timeout = 300_000
    """With `write: memory`, where there is no log: the time between copies, when anything has changed."""


class Slow(Section):
    over: Duration = 10
    """Commands that took longer are kept for SLOWLOG. Times are told in steps of some milliseconds."""
    kept: Annotated[int, Field(ge=0, le=100_000), Whole] = 128
    """How many of them."""


class Scripting(Section):
    enabled: bool = True
    """Whether clients may use `EVAL`, `EVALSHA` and `SCRIPT`. The writes of earlier scripts are kept either way."""
    busy_threshold: Annotated[Duration, Field(le=86_400_000)] = 5000
    """Other clients wait while a script runs, and receive `BUSY` once it has run this long. 0: they keep waiting.
    Redis calls it `busy-reply-threshold`."""
    memory: Annotated[Size, Field(ge=1 << 20)] = 128 << 20
    """Maximum size of a script's Lua heap, including uncollected garbage, and separately of the data that it adds.
    A script that exceeds it fails without any effect."""


Reading = Literal["linearizable", "lease", "session", "any"]


class Rule(Section):
    prefix: Annotated[str, Field(min_length=1, max_length=1000)]
    """Of the keys."""
    read: Reading | None = None
    """Instead of `read`."""
    write: Literal["flushed", "quorum", "local"] | None = None
    """Instead of `write`."""


class Kv(Section):
    listen: Annotated[tuple[SocketAddress, ...], Listed, Field(min_length=1, max_length=64)] = (
        Address("127.0.0.1", 6380),
    )
    """Addresses for Redis clients: `host:port`, `[ipv6]:port`, `:port` (every interface), `unix:/path`."""
    control: SocketAddress = Address("127.0.0.1", 6381)
    """Address of the control plane: health, metrics, settings."""
    control_tls: Tls | None = None
    """Serve the control plane over HTTPS."""
    control_token: SecretStr | None = None
    """Bearer token of the control plane; required when `control` is reachable from other machines. Without it,
    `password` serves as the token for everything but monitoring."""
    control_token_file: str | None = None
    """File that holds the token, as secret stores mount them."""
    control_hosts: Annotated[tuple[str, ...], Listed] = ()
    """Host names the control plane answers to besides its own address and localhost (against DNS rebinding)."""
    data: Annotated[str, Field(min_length=1)] = "var/kv"
    """Directory of the keys; made when it is not there. One node has it at a time."""
    write: Literal["flushed", "quorum", "local", "memory"] = "flushed"
    """When a write is answered. `flushed`: when it is on the disk, in a cluster on those of most nodes that keep the
    key, so that nothing that was answered is ever lost. `quorum`: when most of them have it, and flush it within a
    second: it survives their processes, not the power of most. `local`: when the leader has it; if he dies first it is
    lost.
    `memory`, only for a node that stands alone: at once, without a log; a crash loses what came after the last copy.
    Connections may choose by `CONSISTENCY WRITE`."""
    password: SecretStr | None = None
    """What clients must know; required when `listen` is reachable from other machines."""
    password_file: str | None = None
    """File that holds the password."""
    tls: Tls | None = None
    """With it all addresses of `listen` speak TLS, but unix sockets: clients say `rediss://`."""
    peers: Annotated[tuple[PeerAddress, ...], Listed, Field(max_length=PEERS_MAX)] = ()
    """The initial nodes of a cluster, including this one, as `1=10.0.0.1:6382`; the same on each. They wait until
    `fastcore kv bootstrap` has run once, and afterwards use the list to find each other. Later nodes use `join`. With
    neither setting, the node is standalone."""
    node: Annotated[int, Field(ge=0, lt=1 << 53), Whole] = 0
    """With `peers`: this node's number in that list. A node that has lost its data keeps the setting, but rejoins
    under a new ID."""
    join: Annotated[tuple[SocketAddress, ...], Listed, Field(max_length=PEERS_MAX)] = ()
    """Nodes of a running cluster, by their addresses for other nodes: this one gets its share of the keys."""
    groups: Annotated[int, Field(ge=1, lt=GROUPS_MAX), Whole] = 64
    """With `peers`: into how many parts the keys are cut, for good. Each is kept, led and moved by itself."""
    replicas: Annotated[int, Field(ge=1, le=REPLICAS_MAX), Whole] = 3
    """With `peers`: how many nodes are to keep each key, to begin with."""
    zone: Annotated[str, Field(max_length=64)] = ""
    """What may fail as a whole: a rack, a data centre. No zone keeps more copies of a key than it must."""
    weight: Annotated[float, Field(ge=0.01, le=100)] = 1.0
    """How much this node is to keep, compared with others."""
    peer_listen: SocketAddress = Address("127.0.0.1", 6382)
    """Address for the other nodes: TCP, and UDP for what they say of each other."""
    peer_announce: SocketAddress | None = None
    """Where other nodes find this one. By itself what `peers` has for it; with `join`, `peer_listen`."""
    peer_secret: SecretStr | None = None
    """What nodes must know to be one, at least 16 bytes; required with `peers` and `join`."""
    peer_secret_file: str | None = None
    """File that holds it."""
    peer_secret_alternate: SecretStr | None = None
    """A second secret that is accepted from other nodes, so that `peer_secret` can be changed one node at a time."""
    peer_secret_alternate_file: str | None = None
    """File that holds the alternate secret."""
    peer_tls: PeerTls | None = None
    """Mutual TLS between nodes; set it on all of them. It requires `ca_file`, whose CA should sign only for nodes."""
    announce: SocketAddress | None = None
    """In a cluster: where clients are sent to when this node has what they want. By itself the host where other nodes
    find it, and the port of `listen`."""
    read: Reading = "linearizable"
    """In a cluster: what a read may tell. `linearizable`: all that anybody was told before; the leader asks the others
    whether it still leads, once for all reads of a moment. `lease`: the same, as long as the nodes' clocks run alike.
    `session`: all that this connection was told, by any node that has it. `any`: what the node has, which may be of the
    past. Connections may choose by `CONSISTENCY READ`."""
    rules: Annotated[tuple[Rule, ...], Field(max_length=64)] = ()
    """Other levels for keys that begin in some way; the first that fits counts."""
    available: Annotated[tuple[Available, ...], Field(max_length=SPACES_MAX)] = ()
    """Keys that can always be written, on both sides of a partition too, by their prefixes; the same on each node."""
    checksum_interval: Duration = 600_000
    """In a cluster: the time between comparisons of each group's replicas by checksum. 0 disables the background check;
    `fastcore kv verify` still works."""
    pid_file: str | None = None
    """The master writes its process id here."""
    timeouts: Timeouts = Timeouts()
    """How long is waited for whom."""
    limits: Limits = Limits()
    """Bounds, each with what happens beyond it."""
    copies: Copies = Copies()
    """When all keys are copied to a file of their own."""
    slow: Slow = Slow()
    """What SLOWLOG keeps."""
    scripting: Scripting = Scripting()
    """Lua scripts."""

    @property
    def is_clustered(self) -> bool:
        return bool(self.peers or self.join)

    def addresses(self) -> tuple[Address, ...]:
        """Return every address that the workers listen on."""
        return (*self.listen, self.control, *([self.peer_listen] if self.is_clustered else []))


def _findings(settings: Kv, environ: Mapping[str, str]) -> Iterator[Finding]:
    has_token = settings.control_token is not None or settings.control_token_file is not None
    yield from check_addresses(settings.listen, (), settings.control, has_token)
    if settings.password is None and settings.password_file is None:
        for number, address in enumerate(settings.listen):
            if not address.is_loopback:
                message = f"{address} can be reached from other machines, so clients need password or password_file"
                yield ("listen", number), message
    yield from _check_secret_lengths(settings)
    yield from check_tls(settings.tls, ("tls",))
    yield from check_control_tls(settings.control_tls, settings.control)
    if settings.peer_tls is not None:
        yield from check_peer_tls(settings.peer_tls)
    if settings.peers or settings.join or settings.node:
        yield from _findings_of_cluster(settings)
    yield from check_spaces(settings.available)
    if FilePath(settings.data).exists() and not FilePath(settings.data).is_dir():
        yield ("data",), f"{settings.data} is no directory"


def _check_secret_lengths(settings: Kv) -> Iterator[Finding]:
    for name in ("password", *PEER_SECRETS):
        if (secret := getattr(settings, name)) is None:
            continue
        path = (f"{name}_file" if getattr(settings, f"{name}_file") else name,)
        length = len(secret.get_secret_value().encode())
        if length > SECRET_MAX:
            yield path, f"the secret must be at most {SECRET_MAX} bytes long, but has {length}"
        elif length < SECRET_MIN and name in PEER_SECRETS and settings.is_clustered:
            yield path, f"the secret must be at least {SECRET_MIN} bytes long, but has {length}"


def _findings_of_cluster(settings: Kv) -> Iterator[Finding]:
    yield from _findings_of_peers(settings)
    if settings.peer_secret is None and settings.peer_secret_file is None:
        yield ("peers" if settings.peers else "join",), "nodes know each other by peer_secret: there is none"
    if settings.write == "memory":
        yield ("write",), "a cluster answers a write when most nodes that keep it have it on their disks: use `flushed`"
    if settings.limits.request > SHARED_REQUEST_MAX:
        yield ("limits", "request"), "in a cluster at most 32MB"
    if settings.peer_listen.path:
        yield ("peer_listen",), "other nodes cannot reach a unix socket"
    if any(collide(settings.peer_listen, other) for other in (*settings.listen, settings.control)):
        yield ("peer_listen",), f"{settings.peer_listen} is also an address of listen or control"
    if settings.announce is not None and (settings.announce.path or settings.announce.is_any):
        yield ("announce",), f"clients cannot be sent to {settings.announce}"
    if settings.announce is None and all(address.path for address in settings.listen):
        yield ("listen",), "clients that are sent to this node need a port"


def _findings_of_peers(settings: Kv) -> Iterator[Finding]:
    """Who this node is, and where."""
    numbers = [peer.node for peer in settings.peers]
    if settings.peers and settings.join:
        yield ("join",), "a node begins a cluster (`peers`) or joins one (`join`), not both"
    if settings.node not in numbers and not settings.join:
        yield ("node",), f"`peers` has no node {settings.node}: say which of them this one is"
    if settings.node and settings.join:
        yield ("node",), "who joins draws a number of its own"
    for place, number in enumerate(numbers):
        if number in numbers[:place]:
            yield ("peers", place), f"node {number} is there twice"
    for place, address in enumerate(settings.join):
        if address.path or address.is_any:
            yield ("join", place), f"nobody is reached at {address}"
    announced = settings.peer_announce
    if announced is not None and (announced.path or announced.is_any):
        yield ("peer_announce",), f"other nodes cannot reach {announced}"
    if announced is None and settings.join and settings.peer_listen.is_any:
        yield ("peer_listen",), "other nodes must find this one: name its address here, or in peer_announce"


_settings = ServiceSettings(Kv, PREFIX, _findings, ("control_token", "password", *PEER_SECRETS))
load_settings, checked = _settings.load, _settings.checked
