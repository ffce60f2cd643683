"""Downloads the data of a running Redis as RDB files, one for each primary.

SYNC yields a point-in-time snapshot. Where it is not allowed, as on most managed services, the file is assembled from
the replies to SCAN and DUMP.
"""

import re
import ssl
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import IO

from fastcore.resp import ReplyError, pack
from fastcore_services.kv.transfer.client import SLOTS, Address, Connection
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
    """A Redis server, or any node of a Redis Cluster. The methods raise OSError and RespError."""

    address: Address
    username: str = ""
    password: str = ""
    tls: ssl.SSLContext | None = None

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
            return _list_databases(server)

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
            estimate = estimate_size(server)
            info = server.read_info()
            is_redis_7 = int(info["redis_version"].partition(".")[0]) >= 7
            file.write(RDB_HEADER)
            if is_redis_7:  # Functions exist since Redis 7. Without its footer, their dump consists of RDB records.
                file.write(server.execute("FUNCTION", "DUMP")[:-PAYLOAD_FOOTER_BYTES])
            for db in _list_databases(server):
                server.execute("SELECT", db)
                file.write(RDB_DATABASE + _encode_length(db))
                cursor = None
                while cursor != b"0":
                    cursor, names = server.execute("SCAN", cursor or 0, "COUNT", SCAN_COUNT)
                    _write_keys(server, names, is_redis_7, file)
                    progress(file.tell(), max(estimate, file.tell()))
            file.write(RDB_END)

    def count_writes(self, servers: list[Address]) -> int | None:
        """Return how many write commands the servers have executed so far, or None if that is unavailable."""
        total = 0
        try:
            for address in servers:
                with self.connect(address) as server:
                    stats = server.read_info("commandstats")
                    for name, _, flags, *_ in server.execute("COMMAND"):
                        if b"write" not in flags:
                            continue
                        if line := stats.get(f"cmdstat_{name.decode()}"):  # For example, "calls=3,usec=12".
                            calls, _, _ = line.partition(",")
                            total += int(calls.removeprefix("calls="))
        except (OSError, ReplyError):
            return None
        return total

    def read_offset(self, replication_id: str) -> int | None:
        """Return the length of a replication stream so far, or None unless the server is up to date with that one."""
        with suppress(OSError, ReplyError), self.connect(self.address) as server:
            info = server.read_info("replication")
            if info["master_replid"] == replication_id and info.get("master_link_status", "up") == "up":
                return int(info["master_repl_offset"])
        return None

    def connect(self, address: Address) -> "closing[Connection]":
        return closing(Connection(address, self.password, self.tls, username=self.username))


def _list_databases(server: Connection) -> list[int]:
    return [int(name[2:]) for name in server.read_info("keyspace") if re.fullmatch(r"db\d+", name)]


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


def _write_keys(server: Connection, names: list[bytes], is_recent: bool, file: IO[bytes]) -> None:
    """Append the keys `names` to `file` in RDB format. `is_recent` is whether the server supports PEXPIRETIME."""
    expiry_command = "PEXPIRETIME" if is_recent else "PTTL"
    server.send(b"".join(pack("DUMP", name) + pack(expiry_command, name) for name in names))
    now_ms = 0 if is_recent else int(time.time() * 1000)  # PEXPIRETIME is absolute, but PTTL is relative to now.
    for name in names:
        payload = server.read_result()
        expiry = server.read_result()
        if payload is None or expiry == -2:  # The key has been deleted since SCAN listed it.
            continue
        if expiry >= 0:
            file.write(RDB_EXPIRES + (now_ms + expiry).to_bytes(8, "little"))
        # DUMP returns a type byte, the value and a footer. In an RDB file, the name goes between the first two.
        file.write(payload[:1] + _encode_length(len(name)) + name)
        file.write(memoryview(payload)[1:-PAYLOAD_FOOTER_BYTES])
