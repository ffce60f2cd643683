"""Downloads the data of a running Redis as RDB files, one for each primary.

SYNC yields a point-in-time snapshot. Where it is not allowed, as on most managed services, the file is assembled from
the replies to SCAN and DUMP.
"""

import re
import ssl
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from typing import IO

from fastcore.resp import ReplyError, pack
from fastcore_services.kv.transfer.client import PROBE_SECONDS, SLOTS, Address, Connection, list_replicated_nodes
from fastcore_services.kv.transfer.existing import Key
from fastcore_services.kv.transfer.manifest import Progress
from fastcore_services.kv.transfer.writer import TransferError

CHUNK_BYTES = 1 << 20
SCAN_COUNT = 200
PAYLOAD_FOOTER_BYTES = 10
RDB_HEADER = b"REDIS0010"
RDB_DATABASE = b"\xfe"
RDB_EXPIRES = b"\xfc"
RDB_END = b"\xff" + bytes(8)  # A checksum of 0 is not verified.


@dataclass(frozen=True)
class RedisSource:
    """A Redis server, or any node of a Redis Cluster or of fastcore. The methods raise OSError and RespError."""

    address: Address
    username: str = ""
    password: str = ""
    tls: ssl.SSLContext | None = None
    is_fastcore: bool = False
    replicas: tuple[Address, ...] = ()
    """The other nodes, if the source is a replicated cluster of fastcore."""

    @property
    def nodes(self) -> tuple[Address, ...]:
        """The addresses at which the same keys can be read."""
        return (self.address, *self.replicas)

    def identify(self) -> RedisSource:
        """Return this source with `is_fastcore` and `replicas`, as the server reports them."""
        with self.connect(self.address) as server:
            info = server.read_info("server")
            if info.get("server_name") != "fastcore":
                return self
            replication_id = read_replication_id(server)
            replicas = []
            for address in list_replicated_nodes(server):
                # From this machine, an announced address may lead nowhere, or even to another store.
                with suppress(OSError, ReplyError), self.connect(address, PROBE_SECONDS) as other:
                    is_other_node = other.read_info("server").get("run_id") != info["run_id"]
                    if is_other_node and read_replication_id(other) == replication_id:
                        replicas.append(address)
        return replace(self, is_fastcore=True, replicas=tuple(replicas))

    def find_servers(self) -> list[Address]:
        """Return the servers that together hold all keys."""
        with self.connect(self.address) as server:
            info = server.read_info()
            # Valkey calls this field `server_mode`.
            if info.get("redis_mode", info.get("server_mode")) == "sentinel":
                raise TransferError("the source is a Sentinel; give the address of the primary that it monitors")
            if info.get("cluster_enabled") != "1":
                if info.get("master_link_status", "up") != "up":
                    raise TransferError("the source is a replica that has lost its primary; import the primary")
                return [self.address]
            ranges = server.execute("CLUSTER", "SLOTS")
        missing = SLOTS - sum(last - first + 1 for first, last, *_ in ranges)
        if missing:
            raise TransferError(f"{missing} hash slots of the source cluster have no primary; repair it first")
        primaries = set()
        for _, _, primary, *_ in ranges:
            host, port = primary[:2]
            # An empty host means the same host as the node that was asked.
            primaries.add((host.decode() if host else self.address[0], port))
        return sorted(primaries)

    def list_databases(self) -> list[int]:
        """Return the numbers of the databases that have keys."""
        with self.connect(self.address) as server:
            return list(count_keys(server))

    def list_leaderless_prefixes(self) -> list[str]:
        """Return the prefixes of the keys that SCAN does not list. The source must be fastcore."""
        with self.connect(self.address) as server:
            return [prefix.decode(errors="replace") for prefix, _ in server.execute("BACKUP", "SPACES")]

    def download_snapshot(self, address: Address, file: IO[bytes], progress: Progress) -> None:
        """Write a point-in-time snapshot to `file`. Raises ReplyError, before writing, if the server refuses."""
        with self.connect(address) as server:
            estimate = estimate_size(server)
            announce_options(server, ("rdb-only", "1"))  # This spares the server a buffer of later writes.
            server.send(pack("SYNC"))
            receive_snapshot(server, file, estimate, progress)

    def download_keys(self, address: Address, file: IO[bytes], progress: Progress) -> None:
        """Write the keys to `file` one by one. It may then contain a key more than once."""
        with self.connect(address) as server:
            write_all_keys(server, file, progress)

    def count_writes(self, servers: list[Address]) -> int | None:
        """Return how many write commands the servers have executed so far, or None if that is unavailable."""
        total = 0
        try:
            for address in servers:
                with self.connect(address) as server:
                    calls = count_calls(server)
                    for name, _, flags, *_ in server.execute("COMMAND"):
                        if b"write" in flags:
                            total += calls.get(name.decode(), 0)
        except OSError, ReplyError:
            return None
        return total

    def responds(self) -> bool:
        """Return whether any node accepts a connection and replies, if only with an error."""
        for address in self.nodes:
            with suppress(OSError), closing(Connection(address, "", self.tls, PROBE_SECONDS)) as server:
                server.send(pack("PING"))
                server.receive(1)
                return True
        return False

    def open_connection(self, address: Address, timeout: float | None = None) -> Connection:
        return Connection(address, self.password, self.tls, timeout, self.username)

    def connect(self, address: Address, timeout: float | None = None) -> closing[Connection]:
        return closing(self.open_connection(address, timeout))


def count_keys(server: Connection) -> dict[int, int]:
    """Return the number of keys in each database that has any."""
    counts = {}
    for name, line in server.read_info("keyspace").items():  # For example, "db0" and "keys=3,expires=1".
        if match := re.fullmatch(r"db(\d+) keys=(\d+).*", f"{name} {line}"):
            counts[int(match[1])] = int(match[2])
    return counts


def count_calls(server: Connection) -> dict[str, int]:
    """Return how often the server has executed each command, by its name in lower case."""
    counts = {}
    for name, line in server.read_info("commandstats").items():  # For example, "cmdstat_get" and "calls=3,usec=12".
        calls, _, _ = line.partition(",")
        counts[name.removeprefix("cmdstat_")] = int(calls.removeprefix("calls="))
    return counts


def read_offset(server: Connection, replication_id: str) -> int | None:
    """Return the length of a replication stream so far, or None unless the server is up to date with that one."""
    info = server.read_info("replication")
    if info["master_replid"] == replication_id and info.get("master_link_status", "up") == "up":
        return int(info["master_repl_offset"])
    return None


def read_replication_id(server: Connection) -> str:
    """Return a random ID that only the nodes of one replicated cluster share."""
    return server.read_info("replication")["master_replid"]


def estimate_size(server: Connection) -> int:
    return int(server.read_info("memory").get("used_memory", 0))


def announce_options(server: Connection, *options: tuple[str, str]) -> None:
    """Send the replication options that the server knows. Without a version, Valkey cannot send the TTLs of fields."""
    for option in (("capa", "eof"), ("version", "9.1.0"), *options):
        with suppress(ReplyError):
            server.execute("REPLCONF", *option)


def read_line(server: Connection) -> bytes:
    """Return the next line without reading beyond it. Raises ReplyError for an error reply."""
    line = b""
    while not line.endswith(b"\n") and len(line) < 1024:
        line = (line + server.receive(1)).lstrip(b"\n")  # The server sends newlines until the snapshot is ready.
    if line.startswith(b"-LOADING"):
        raise ConnectionRefusedError("the node is still loading its data")
    if line.startswith(b"-"):
        raise ReplyError(line[1:].strip().decode(errors="replace"))
    return line


def receive_snapshot(server: Connection, file: IO[bytes], estimate: int, progress: Progress) -> None:
    """Copy a snapshot, which starts either with its length or with a random mark that also ends it."""
    header = read_line(server)
    # The header is either `$<length>` or `$EOF:<mark of 40 bytes>`.
    match = re.fullmatch(rb"\$(?:(\d+)|EOF:(.{40}))\r\n", header)
    if not match:
        raise ReplyError(f"the reply starts with {header[:40]!r}")
    size = int(match[1] or 0)
    mark = match[2]
    if mark:
        tail = b""
        while tail != mark:
            data = server.receive(CHUNK_BYTES)
            file.write(data)
            # Keep the last bytes received, because the mark can be split between two reads.
            tail = (tail + data[-len(mark) :])[-len(mark) :]
            progress(file.tell(), max(estimate, file.tell()))
        file.truncate(file.tell() - len(mark))
        return
    while file.tell() < size:
        file.write(server.receive(min(CHUNK_BYTES, size - file.tell())))
        progress(file.tell(), size)
    file.truncate(file.tell())


def _encode_length(n: int) -> bytes:
    return b"\x80" + n.to_bytes(4)


def _is_redis_7(server: Connection) -> bool:
    """Return whether the server has functions and PEXPIRETIME."""
    major_version, _, _ = server.read_info("server")["redis_version"].partition(".")
    return int(major_version) >= 7


def dump_functions(server: Connection) -> bytes:
    """Return the reply to FUNCTION DUMP, or nothing if the server is too old to have functions."""
    return bytes(server.execute("FUNCTION", "DUMP")) if _is_redis_7(server) else b""


def write_all_keys(server: Connection, file: IO[bytes], progress: Progress) -> None:
    """Write an RDB file with the functions and all keys, which are read one by one. It may have a key twice."""
    estimate = estimate_size(server)
    is_recent = _is_redis_7(server)
    file.write(RDB_HEADER)
    file.write(dump_functions(server)[:-PAYLOAD_FOOTER_BYTES])  # Without its footer, the dump consists of RDB records.
    for db in count_keys(server):
        with _selecting(server, db, file):
            cursor = None
            while cursor != b"0":
                cursor, names = server.execute("SCAN", cursor or 0, "COUNT", SCAN_COUNT)
                _append_keys(server, names, is_recent, file)
                progress(file.tell(), max(estimate, file.tell()))
    file.write(RDB_END)


def write_keys(server: Connection, keys: Iterable[Key], file: IO[bytes], on_page: Callable[[], object]) -> list[Key]:
    """Write an RDB file with `keys`, and return those that do not exist. `on_page` may use the connection."""
    is_recent = _is_redis_7(server)
    names_by_db = defaultdict[int, list[bytes]](list)
    for db, name in keys:
        names_by_db[db].append(name)
    missing = []
    file.write(RDB_HEADER)
    for db, names in names_by_db.items():
        with _selecting(server, db, file):
            for start in range(0, len(names), SCAN_COUNT):
                page = names[start : start + SCAN_COUNT]
                missing += [(db, name) for name in _append_keys(server, page, is_recent, file)]
                on_page()
    file.write(RDB_END)
    return missing


@contextmanager
def _selecting(server: Connection, db: int, file: IO[bytes]) -> Iterator[None]:
    """Select `db` in the file and, for the `with` block, on the connection, which is otherwise in database 0."""
    file.write(RDB_DATABASE + _encode_length(db))
    if db == 0:  # A needless SELECT would appear in the statistics that a later import reports.
        yield
        return
    server.execute("SELECT", db)
    yield
    server.execute("SELECT", 0)


def _append_keys(server: Connection, names: list[bytes], is_recent: bool, file: IO[bytes]) -> list[bytes]:
    """Append the keys `names` to `file` in RDB format, and return those that do not exist.

    `is_recent` is whether the server supports PEXPIRETIME.
    """
    expiry_command = "PEXPIRETIME" if is_recent else "PTTL"
    server.send(b"".join(pack("DUMP", name) + pack(expiry_command, name) for name in names))
    now_ms = 0 if is_recent else int(time.time() * 1000)  # PEXPIRETIME is absolute, but PTTL is relative to now.
    missing = []
    for name in names:
        payload = server.read_result()
        expiry = server.read_result()
        if payload is None or expiry == -2:
            missing.append(name)
            continue
        if expiry >= 0:
            file.write(RDB_EXPIRES + (now_ms + expiry).to_bytes(8, "little"))
        # DUMP returns a type byte, the value and a footer. In an RDB file, the name goes between the first two.
        file.write(payload[:1] + _encode_length(len(name)) + name)
        file.write(memoryview(payload)[1:-PAYLOAD_FOOTER_BYTES])
    return missing
