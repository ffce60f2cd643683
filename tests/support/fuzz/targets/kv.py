"""A standalone KV node with a password, the client and peer ports of a one-node cluster, and two replicas with TLS."""

import hmac
import json
import re
import socket
import struct
from collections.abc import Iterator, Sequence
from functools import cached_property, partial
from typing import Any

import msgpack

from fastcore.hashing import crc32c, crc32c_mask
from fastcore.resp import pack_many
from fastcore_services.kv.cluster.bootstrap import bootstrap_directories
from fastcore_services.kv.cluster.gossip.authentication import mac
from fastcore_services.kv.cluster.metadata.state import Node
from tests.kv.support.command_cases import CaseGenerator, is_data_command
from tests.kv.support.command_generator import read_table
from tests.kv.support.server_cases import SessionGenerator
from tests.kv.support.session import Session
from tests.support.fragmenting import Pki
from tests.support.fuzz.conversation import FIN, RAW, REPEAT, SPLIT, STALL, Endpoint, connect, steps
from tests.support.fuzz.encodings import JSON, encode_http1, request
from tests.support.fuzz.server import WAIT_SECONDS
from tests.support.fuzz.target import SECRET, Seed, Target
from tests.support.ports import free_ports

SETTINGS = f"""
password: {SECRET}
acl_file: users.acl
notify_keyspace_events: KEA
limits: {{request: 256KB, output: 1MB, memory: 16MB}}
"""
# The fuzzer's user may do anything except stop the server or lock the harness out.
USERS = """user app on >secret ~* &* +@all -shutdown -client|pause -client|kill -config|set -acl|setuser -acl|deluser -acl|load
user reader on >secret %R~a* &a* +@read +@pubsub
"""
LOGIN = b"AUTH app secret\r\n"
SCRIPTS = [
    "return cjson.encode(cjson.decode('{\"a\":[1,2.5,null]}'))",
    "return {cmsgpack.unpack(cmsgpack.pack({1,-300,2.5,'x',{a=true}}))}",
    "return {struct.unpack('>I2sc3d', struct.pack('>I2sc3d', 7, 'a', 'abc', 1.5))}",
    "return {('a(b)c'):gsub('(%a+)%b()', '%1'), ('ab'):find('[^b]-$'), redis.sha1hex(''), bit.tohex(1)}",
    "redis.setresp(3) redis.call('hset', KEYS[1], 1, 2) return {redis.call('hgetall', KEYS[1]), redis.pcall('x')}",
]
HOST = "127.0.0.77"
HELLO_BYTES, PROOF_BYTES = 72, 32


def encode_commands(payload: bytes) -> bytes:
    """Encode commands that are separated by CR, and whose words are separated by tabs."""
    return pack_many([line.split(b"\t") for line in payload.split(b"\r")])


def commands(requests: Sequence[Sequence[Any]]) -> bytes:
    return b"\r".join(b"\t".join(w if isinstance(w, bytes) else str(w).encode() for w in words) for words in requests)


def encode_peer_frame(payload: bytes) -> bytes:
    return struct.pack("<II", len(payload) - 1, crc32c_mask(crc32c(payload))) + payload


def peer_hello(cluster_id: str, sender: int = 2) -> bytes:
    return b"fcraft3\n" + struct.pack("<QQ32x", sender, 1) + bytes.fromhex(cluster_id)


def connect_peer(port: int, cluster_id: str, sender: int = 2) -> socket.socket:
    """Authenticate to node 1."""
    sock = connect(port, first=(hello := peer_hello(cluster_id, sender)))
    sock.sendall(hmac.digest(SECRET.encode(), b"c" + hello + sock.recv(HELLO_BYTES), "sha256"))
    return sock


def connect_gossip(port: int) -> socket.socket:
    sock = socket.socket(type=socket.SOCK_DGRAM)
    sock.connect(("127.0.0.1", port))
    return sock


def encode_gossip(cluster_id: str, payload: bytes) -> bytes:
    """Sign a message. Its strings become a loopback address, because the node sends datagrams to those hosts."""
    try:
        message = msgpack.unpackb(payload, list_hook=lambda items: [HOST if isinstance(i, str) else i for i in items])
    except ValueError:
        return payload
    body = msgpack.packb([cluster_id, message])
    return mac(SECRET.encode(), body) + body


class Kv(Target):
    def start(self) -> None:
        self._port, cluster, peer = free_ports(3)
        (self.directory / "users.acl").write_text(USERS)
        control = self.launch_service("kv", f"listen: 127.0.0.1:{self._port}\ndata: standalone{SETTINGS}")
        cluster_id = bootstrap_directories({self.directory / "node": Node(1, "127.0.0.1", peer)}, groups=2, replicas=1)
        kinds = ", ".join(
            f"{{prefix: '{kind}:', kind: {kind}, n: 1}}" for kind in ("register", "siblings", "set", "counter")
        )
        self.launch_service(
            "kv",
            f"listen: 127.0.0.1:{cluster}\ndata: node\nnode: 1\npeers: ['1=127.0.0.1:{peer}']\nleaderless: [{kinds}]\n"
            f"mode: sharded\npeer_listen: 127.0.0.1:{peer}\npeer_secret: {SECRET}{SETTINGS}",
        )
        pki = Pki(self.directory)
        first, second = self._launch_replicas(kinds.replace("n: 1", "n: 2"), pki)
        self.endpoints = {
            "c": Endpoint(partial(connect, self._port, first=LOGIN), encode_commands),
            "a": Endpoint(partial(connect, self._port), encode_commands),
            "s": Endpoint(partial(connect, cluster, first=LOGIN), encode_commands),
            "r": Endpoint(partial(connect, first, first=LOGIN), encode_commands),
            "q": Endpoint(partial(connect, second, pki.client(), LOGIN), encode_commands),
            "m": Endpoint(partial(connect, control), encode_http1),
            "h": Endpoint(partial(connect, peer)),
            "p": Endpoint(partial(connect_peer, peer, cluster_id), encode_peer_frame),
            "g": Endpoint(partial(connect_gossip, peer), partial(encode_gossip, cluster_id)),
        }

    def _launch_replicas(self, kinds: str, pki: Pki) -> list[int]:
        """Return the client ports of two nodes of one Raft group, one of which must forward its writes.

        They use TLS between them, and the second also uses it for its clients.
        """
        ports, peers = free_ports(2), dict(enumerate(free_ports(2), 1))
        nodes = {self.directory / f"replica{n}": Node(n, "127.0.0.1", peer) for n, peer in peers.items()}
        bootstrap_directories(nodes, groups=1, replicas=2)
        addresses = [f"{n}=127.0.0.1:{peer}" for n, peer in peers.items()]
        peer_tls = f"peer_tls: {pki.block(f'ca_file: {pki.ca_file}')}\n"
        for n, port, tls in zip(peers, ports, (peer_tls, f"{peer_tls}tls: {pki.block()}\n"), strict=True):
            self.launch_service(
                "kv",
                f"listen: 127.0.0.1:{port}\ndata: replica{n}\nnode: {n}\npeers: {addresses}\nleaderless: [{kinds}]\n"
                f"mode: sharded\n{tls}peer_listen: 127.0.0.1:{peers[n]}\npeer_secret: {SECRET}{SETTINGS}",
            )
        return ports

    @cached_property
    def _admin(self) -> Session:
        session = self.resources.enter_context(Session(self._port))
        session.socket.settimeout(WAIT_SECONDS)
        session(f"HELLO 3 AUTH default {SECRET}")
        return session

    def reset(self) -> None:
        assert (reply := self._admin("FLUSHALL")) == "OK", reply

    def seeds(self) -> Iterator[Seed]:
        yield steps("a", "GET a\r\n*2\r\n$4\r\nAUTH\r\n$1\r\nx\r\nECHO \"a\\x41\" 'b'\r\n", action=RAW), b"WRONGPASS"
        yield steps("a", "HELLO\t3\tAUTH\treader\tsecret\tSETNAME\tn\rGET\ta\rGET\tb", action=SPLIT), b"NOPERM"
        yield steps("c", "BLPOP\tl\t0") + steps("C", "RPUSH\tl\twoken", action=FIN), b"woken"
        yield steps("c", "XREAD\tBLOCK\t0\tSTREAMS\ts\t$") + steps("C", "XADD\ts\t*\tf\twoken"), b"woken"
        yield steps("c", "WATCH\ta\rMULTI\rINCR\ta") + steps("C", "SET\ta\t1\tPX\t9999") + steps("c", "EXEC"), b"*-1"
        yield steps("c", "PSUBSCRIBE\t*", action=STALL) + steps("C", "PUBLISH\ta\t$FILL", action=REPEAT), b":1"
        yield steps("c", "MONITOR") + steps("C", "GET\ta"), b'"a"'
        yield steps("s", "MSET\ta\t1\tb\t2\rGET\ta\rSCAN\t0\rCLUSTER\tSHARDS\rCLUSTER\tNODES"), b"myself"
        yield steps("s", "SET\tregister:a\t1\rSET\tsiblings:a\t1\rSIBLINGS\tsiblings:a\rDEL\tregister:a"), b":1"
        yield steps("s", "INCRBY\tcounter:a\t2\rSADD\tset:a\tone\ttwo\rSREM\tset:a\tone\rSMEMBERS\tset:a"), b"two"
        for node, other in ("rq", "qr"):  # An election may fail these commands, so only the last reply is certain.
            for text in (
                "WATCH\ta\rMULTI\rINCR\ta\rEXEC\rGET\ta\rONCE\tt\t99\tINCR\ta\rEVAL\treturn 1\t1\ta\rPUBLISH\ta\tb",
                "SET\tsiblings:a\t1\rSADD\tset:a\tb\rINCR\tcounter:a\rGET\tcounter:a\rSCAN\t0",
            ):
                waiting = steps(other, "BLPOP\tl\t0") + steps(other.upper(), "SUBSCRIBE\ta")
                yield waiting + steps(node, f"{text}\rRPUSH\tl\t1\rPING"), b"PONG"
        yield steps("c", "XADD\ts\t1\tf\tv\rXGROUP\tCREATE\ts\tg\t0\rDUMP\ts"), b"1-0"
        for script in SCRIPTS:
            yield steps("c", f"EVAL\t{script}\t1\ta"), b"\r\n$"
        token = f"Authorization: Bearer {SECRET}"
        pages = (request(path, token) for path in ("/diagnostics", "/slowlog", "/clients", "/status", "/metrics"))
        yield steps("c", "PING") + steps("m", *pages), b"fastcore_kv"
        for path, fields in (
            ("/keys/scan", {"pattern": "a*"}),
            ("/keys/value", {"key": "a"}),
            ("/commands", {"command": "HGETALL 'a'"}),
        ):
            body = json.dumps({"login": {"username": "app", "password": "secret"}, **fields})
            yield steps("c", "HSET\ta\tb\t\xff") + steps("m", request(path, token, JSON, body=body)), b" 200 "
        yield from self._command_seeds()
        yield from self._peer_seeds()

    def _command_seeds(self) -> Iterator[Seed]:
        table = read_table(self._admin.typed("COMMAND"), self._admin.typed("COMMAND DOCS"))
        cases, sessions = CaseGenerator(0, table, []), SessionGenerator(0, [s for s in table if not is_data_command(s)])
        for spec in table:
            if is_data_command(spec):
                requests = [each for _ in range(3) for case in cases.generate(spec) for each in case.requests]
            else:
                requests = sessions.session(spec)
            letter = "s" if spec.group == "cluster" else "c"
            yield steps(letter, re.sub(rb"(.)\1{999,}", b"$FILL", commands(requests))), b"+OK"

    def _peer_seeds(self) -> Iterator[Seed]:
        yield steps("h", peer_hello("00" * 16), bytes(PROOF_BYTES), action=SPLIT), b"fcraft"
        update = [2, 1, 1, [HOST, 9, True, 5, False], [3]]
        yield steps("g", msgpack.packb([1, 2, 7, [update], 1])), b"127.0.0.1"
        for message in ([2, 2, 7, [], 3, HOST, 9], [3, 2, 7, [update]], [4, 2, 7, []], [5, 2, 1, "", False, False]):
            yield steps("g", msgpack.packb(message)) + steps("g", bytes(40), action=RAW), b""
        # A Raft frame has a group, a length and a message: its kind, recipient, sender, term and six more numbers.
        for kind in range(1, 12):
            yield steps("p", bytes([1, 2, 10, kind, 1, 2, 1, 1, 1, 0, 0, 0, 0])), b""
        yield steps("p", bytes([1, 2, 14, 5, 1, 2, 1, 1, 1, 0, 0, 0, 1, 0, 1, 1, 0])), b""
        for kind in range(2, 6):  # These frames transfer a snapshot.
            yield steps("p", bytes([kind, 2, 1, 1, 1, 0])), b""
        for kind in range(1, 14):  # These frames carry the messages of the KV layer.
            yield steps("p", bytes([6, kind, *[1] * 16])), b""
