"""A standalone KV node, the client and peer ports of a one-node cluster, and two replicas with TLS and eviction."""

import hmac
import json
import re
import socket
import struct
from collections.abc import Iterator, Sequence
from functools import cached_property, partial
from typing import Any

import msgpack
import redis

from fastcore.hashing import crc32c, crc32c_mask
from fastcore.resp import pack_many
from fastcore_services.kv.cluster.bootstrap import bootstrap_directories
from fastcore_services.kv.cluster.gossip.authentication import mac
from fastcore_services.kv.cluster.metadata.state import Node
from tests.kv.support import rdb
from tests.kv.support.command_cases import CaseGenerator, is_data_command
from tests.kv.support.command_generator import read_table
from tests.kv.support.server_cases import SessionGenerator
from tests.kv.support.session import Session
from tests.support.fragmenting import Pki
from tests.support.fuzz.conversation import FIN, RAW, REPEAT, SPLIT, STALL, Endpoint, connect, steps
from tests.support.fuzz.encodings import CHUNKED, CHUNKS, JSON, encode_http1, request
from tests.support.fuzz.server import WAIT_SECONDS
from tests.support.fuzz.target import SECRET, Seed, Target
from tests.support.ports import free_ports

SETTINGS = f"""
password: {SECRET}
acl_file: users.acl
notify_keyspace_events: KEA
slowlog: {{threshold: 0s, max_len: 4}}
limits: {{request: 256KB, output: 1MB, memory: 16MB}}
"""
# The fuzzer's user may do anything except stop the server or lock the harness out.
USERS = """user app on >secret ~* &* +@all -shutdown -client|pause -client|kill -config|set -acl|setuser -acl|deluser -acl|load
user reader on >secret %R~a* &a* +@read +@pubsub
"""
LOGIN = b"AUTH app secret\r\n"
ADMIN_LOGIN = f"AUTH default {SECRET}\r\n".encode()
VITAL_PARAMETERS = {b"requirepass", b"maxclients", b"maxmemory", b"timeout", b"client-output-buffer-limit"}
"""A new value for one of these could lock the harness out."""
ADMINISTRATION = [
    "user reset >a <a #" + "ab" * 32 + " ~a* %R~b %W~c &d +@read -get +config|get +select|0 (+set ~e) sanitize-payload",
    "user allkeys allchannels allcommands nopass;user clearselectors resetkeys resetchannels nocommands;user (+get",
    "user +nothing;user %X~a;user +@nothing;user !00;user <a;user allkeys ~a;forget",
    "config latency-monitor-threshold 1 slowlog-max-len 4 lfu-log-factor 10;config latency-tracking yes",
    "config notify-keyspace-events KEA;config acllog-max-len 9 acl-pubsub-default resetchannels;config hz 20",
    "config maxmemory 1gb maxclients 9 requirepass a;config client-output-buffer-limit pubsub^32mb^8mb^60^normal^0^0^0",
    "config appendonly no;config save ^;config maxmemory-policy nothing;config hz 1 hz 2;config timeout x;config a b",
    "kill TYPE pubsub SKIPME no;kill MAXAGE 9 ID 1;kill LADDR 127.0.0.1:1;kill ADDR a;kill TYPE a",
]
"""Inputs of `encode_administration`. Spaces separate words, `;` separates lines, and `^` stands for a space."""
SCRIPTS = [
    "return cjson.encode(cjson.decode('{\"a\":[1,2.5,null]}'))",
    "return {cmsgpack.unpack(cmsgpack.pack({1,-300,2.5,'x',{a=true}}))}",
    "return {struct.unpack('>I2sc3d', struct.pack('>I2sc3d', 7, 'a', 'abc', 1.5))}",
    "return {('a(b)c'):gsub('(%a+)%b()', '%1'), ('ab'):find('[^b]-$'), redis.sha1hex(''), bit.tohex(1)}",
    "local function f(...) return arg end return f('', os.clock(), cjson.new().encode_sparse_array(true, 1, 1))",
    "return {'', pcall(tostring, setmetatable({}, {__tostring=tostring})), table.foreach(math, type), unpack({1}, -1)}",
    "redis.setresp(3) redis.call('hset', KEYS[1], 1, 2) return {redis.call('hgetall', KEYS[1]), redis.pcall('x')}",
    "redis.log(redis.LOG_DEBUG, 'a', 1) redis.set_repl(3) return {'', redis.acl_check_cmd('get', 'a'), redis.call('time')}",
    "return {'', {verbatim_string={format='txt', string='a'}}, {big_number='1'}, {set={a=true}}, redis.call('ping')}",
    "local t = {3, 1, 2} table.insert(t, 1, 4) table.remove(t, 2) table.sort(t, function(a, b) return a > b end) "
    "for k in pairs(redis) do rawget(redis, k) end rawset(t, 4, 5) return {'', t}",
    "math.randomseed(1) return {('ab'):rep(3), math.random(), math.random(9), math.random(2, 9), collectgarbage('count')}",
    "return {'', xpcall(error, tostring), loadstring('return 1')(), pcall(redis.call, 'x'), pcall(rawset, redis, 1, 1)}",
    r"""return {'', cjson.decode('["\\u00e9\\ud83d\\ude00\\n", true, false, -1e3, {}]'), pcall(cjson.decode, '[nan')}""",
]
STREAM = "XADD s 1-1 f v;XADD s 2-1 f 7;XADD s 3-1 g w;XGROUP CREATE s g 0;XREADGROUP GROUP g c COUNT 2 STREAMS s >;XDEL s 1-1"
SENTINEL_COMMANDS = "GET-MASTER-ADDR-BY-NAME", "REPLICAS", "SENTINELS", "CKQUORUM", "MASTER"
SET_KEY = "redis.call('set',KEYS[1],ARGV[1])"
SESSIONS = [
    ("BLPOP l 0", "RPUSH l 1 2"),
    ("BLMOVE l m LEFT RIGHT 0", "MULTI;RPUSH l 1;SWAPDB 0 1;SWAPDB 0 1;EXEC"),
    ("SELECT 1;BZPOPMIN z 0", "ZADD z 1 a;MOVE z 1"),
    ("DEL s;XGROUP CREATE s g $ MKSTREAM;XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s * f v;DEL s"),
    ("SUBSCRIBE a;PSUBSCRIBE __key*;SSUBSCRIBE b", "PUBLISH a 1;SPUBLISH b 1;SET a 1;PUBLISH a 2;PUBSUB NUMSUB a"),
    ("SUBSCRIBE a", "MULTI;SET a 1;PUBLISH a 1;EXEC;EVAL redis.call('publish','a',1) 0;PUBSUB CHANNELS"),
    ("WATCH a;MULTI;INCR a", "SET a 1 PX 1;ONCE t 99 INCR b;ONCE t 99 INCR b;FLUSHALL ASYNC"),
    ("MONITOR", f"MULTI;SET a 1;EVAL {SET_KEY} 1 a 2;FCALL f 0;EXEC"),
    (f"WATCH b;MULTI;EVAL {SET_KEY} 1 a 2;GET a", f"SCRIPT LOAD return~1;EVAL {SET_KEY} 1 a 3;SCRIPT FLUSH"),
    ("FUNCTION LOAD REPLACE #!lua~name=l\nredis.register_function('f',function()~return~1~end)", "FCALL f 0"),
    ("HELLO 3;CLIENT TRACKING ON;GET a;MGET b c", "SET a 1;MULTI;DEL b;SET c 1;EXEC;FLUSHDB"),
    ("HELLO 3;CLIENT TRACKING ON BCAST PREFIX a PREFIX b;CLIENT TRACKING ON BCAST PREFIX ab", "MSET a 1 b 2"),
    ("SET a 1;WAIT 1 50;WAITAOF 1 1 50", "SET a 2;MULTI;WAIT 1 0;WAITAOF 0 0 0;EXEC;ROLE;INFO everything"),
    ("PING", ";".join(f"SENTINEL {name} mymaster" for name in SENTINEL_COMMANDS) + ";SENTINEL MASTERS"),
    ("GET a", ";".join(f"SETRANGE {key} 200000 x;STRLEN a" for key in "abcdefghij") + ";EVAL return~1 0;FLUSHALL"),
    (
        "DEL s;" + STREAM,
        "XINFO STREAM s FULL;XINFO CONSUMERS s g;XINFO GROUPS s;XPENDING s g - + 9;XAUTOCLAIM s g d 0 0",
    ),
    ("SADD t a b c 1 2;HSET h a 1 b 2 c 3", "SRANDMEMBER t 2;SRANDMEMBER t -7;HRANDFIELD h 2 WITHVALUES;SPOP t 4"),
    ("DEL p q;PFADD p " + " ".join(map(str, range(40))), "PFADD q 1;PFMERGE q p;PFDEBUG TODENSE p;PFCOUNT p q"),
    ("SET a 1;GET a", "SLOWLOG GET;LATENCY HISTOGRAM;LATENCY HISTOGRAM get;LATENCY LATEST;INFO latencystats"),
    ("ZADD z 1e-7 a 1.25 b 1e300 c 0.1 d", "HELLO 3;ZRANGE z 0 -1 WITHSCORES;INCRBYFLOAT f 0.1;BACKUP"),
    ("CLIENT SETINFO LIB-NAME a;CLIENT REPLY SKIP;BLPOP l 0", "CLIENT LIST TYPE normal;CLIENT LIST ID 1 2;CLIENT INFO"),
    ("SET a 1;BGSAVE;LASTSAVE", "ACL LOG;ACL GETUSER reader;ACL DRYRUN reader GET b;ACL CAT read;CONFIG GET *"),
    ("EVAL for~i=1,3e5~do~end 0", "LATENCY HISTORY command;LATENCY GRAPH command;LATENCY DOCTOR;LATENCY RESET command"),
    ("SET a 1", "BACKUP CHANGES;SET b 1 PX 1;XGROUP CREATE s c $ MKSTREAM;DEL a;BACKUP CHANGES;FLUSHDB;BACKUP CHANGES"),
]
"""Commands of two clients. In this table, spaces separate words, `;` separates commands, and `~` stands for a space."""
HOST = "127.0.0.77"
HELLO_BYTES = 72
PROOF_BYTES = 32
COSTLY_OFFSETS = {b"SETRANGE": range(2**23, 2**29), b"SETBIT": range(2**26, 2**32), b"BITFIELD": range(2**26, 2**32)}
"""These pad a string to between 8 and 512 MB. Greater offsets are errors, which cost nothing."""


def reduce_offsets(words: list[bytes]) -> list[bytes]:
    """Keep padding short. 200 MB take 0.24 s, as in Redis, so repeating such a command would count as a hang."""
    if not (costly := COSTLY_OFFSETS.get(words[0].upper())):
        return words
    return [b"%d" % costly.start if re.fullmatch(rb"\d{7,10}", w) and int(w) in costly else w for w in words]


def encode_commands(payload: bytes) -> bytes:
    """Encode commands that are separated by CR, and whose words are separated by tabs."""
    return pack_many([reduce_offsets(line.split(b"\t")) for line in payload.split(b"\r")])


def confine(verb: bytes, words: list[bytes]) -> list[bytes]:
    """Return a command that the fuzzer's own user may not send, with arguments that keep the harness working."""
    match verb:
        case b"config" if VITAL_PARAMETERS & {word.lower() for word in words}:
            # The invalid last value rejects the whole command, after the others have been parsed.
            return [b"CONFIG", b"SET", *words, b"maxmemory-samples", b"0"]
        case b"config":
            return [b"CONFIG", b"SET", *words]
        case b"kill":
            return [b"CLIENT", b"KILL", b"USER", b"app", *words]
        case b"forget":
            return [b"ACL", b"DELUSER", b"guest"]
        case _:
            return [b"ACL", b"SETUSER", b"guest", *words, b"off"]


def encode_administration(payload: bytes) -> bytes:
    """Encode lines that begin with a verb of `confine`, and read the user that they may have changed."""
    lines = (line.split(b"\t") for line in payload.split(b"\r"))
    changes = [confine(verb, words) for verb, *words in lines]
    return pack_many([*changes, ["ACL", "GETUSER", "guest"], ["ACL", "LIST"], ["ECHO", "done"]])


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


def encode_restore(body: bytes) -> bytes:
    """Restore an RDB value with a valid checksum, and read it again."""
    return pack_many([["RESTORE", "a", 0, rdb.payload(body, 12), "REPLACE"], ["DUMP", "a"], ["COPY", "a", "b"]])


class Kv(Target):
    cluster_settings = "mode: replicated\neviction: {policy: allkeys-lru}\n"
    groups = 1

    def start(self) -> None:
        self._port, cluster, peer = free_ports(3)
        (self.directory / "users.acl").write_text(USERS)
        control = self.launch_service("kv", f"listen: 127.0.0.1:{self._port}\ndata: standalone{SETTINGS}")
        nodes = {self.directory / "node": self._node(1, peer)}
        cluster_id = bootstrap_directories(nodes, groups=self.groups, replicas=1)
        self.launch_service(
            "kv",
            f"listen: 127.0.0.1:{cluster}\ndata: node\nnode: 1\npeers: ['1=127.0.0.1:{peer}']\n"
            f"{self.cluster_settings.replace('$N', '1')}peer_listen: 127.0.0.1:{peer}\npeer_secret: {SECRET}{SETTINGS}",
        )
        pki = Pki(self.directory)
        first, second = self._launch_replicas(pki)
        self.endpoints = {
            "c": Endpoint(partial(connect, self._port, first=LOGIN), encode_commands),
            "a": Endpoint(partial(connect, self._port), encode_commands),
            "d": Endpoint(partial(connect, self._port, first=LOGIN), encode_restore),
            "s": Endpoint(partial(connect, cluster, first=LOGIN), encode_commands),
            "r": Endpoint(partial(connect, first, first=LOGIN), encode_commands),
            "q": Endpoint(partial(connect, second, pki.client(), LOGIN), encode_commands),
            "u": Endpoint(partial(connect, self._port, first=ADMIN_LOGIN), encode_administration, allows_raw=False),
            "v": Endpoint(partial(connect, first, first=ADMIN_LOGIN), encode_administration, allows_raw=False),
            "m": Endpoint(partial(connect, control), encode_http1),
            "h": Endpoint(partial(connect, peer)),
            "p": Endpoint(partial(connect_peer, peer, cluster_id), encode_peer_frame),
            "g": Endpoint(partial(connect_gossip, peer), partial(encode_gossip, cluster_id)),
        }

    def _node(self, number: int, port: int) -> Node:
        return Node(number, "127.0.0.1", port, replicated="replicated" in self.cluster_settings)

    def _launch_replicas(self, pki: Pki) -> list[int]:
        """Return the client ports of two nodes of one Raft group, one of which must forward or redirect its writes.

        They use TLS between them, and the second also uses it for its clients.
        """
        ports = free_ports(2)
        peers = dict(enumerate(free_ports(2), 1))
        nodes = {self.directory / f"replica{n}": self._node(n, peer) for n, peer in peers.items()}
        bootstrap_directories(nodes, groups=1, replicas=2)
        addresses = [f"{n}=127.0.0.1:{peer}" for n, peer in peers.items()]
        peer_tls = f"peer_tls: {pki.block(f'ca_file: {pki.ca_file}')}\n"
        for n, port, tls in zip(peers, ports, (peer_tls, f"{peer_tls}tls: {pki.block()}\n"), strict=True):
            self.launch_service(
                "kv",
                f"listen: 127.0.0.1:{port}\ndata: replica{n}\nnode: {n}\npeers: {addresses}\n{tls}"
                f"{self.cluster_settings.replace('$N', '2')}peer_listen: 127.0.0.1:{peers[n]}\n"
                f"peer_secret: {SECRET}{SETTINGS.replace('16MB', '1MB')}",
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
        yield steps("c", "XADD\ts\t1\tf\tv\rXGROUP\tCREATE\ts\tg\t0\rDUMP\ts"), b"1-0"
        for script in SCRIPTS:
            yield steps("c", f"EVAL\t{script}\t1\ta"), b"\r\n$"
        token = f"Authorization: Bearer {SECRET}"
        pages = (request(path, token) for path in ("/conditions", "/slowlog", "/clients", "/status", "/metrics"))
        yield steps("c", "PING") + steps("m", *pages), b"fastcore_kv"
        for path, fields in (
            ("/keys/scan", {"pattern": "a*"}),
            ("/keys/value", {"key": "a"}),
        ):
            body = json.dumps({"login": {"username": "app", "password": "secret"}, **fields})
            yield steps("c", "HSET\ta\tb\t\xff") + steps("m", request(path, token, JSON, body=body)), b" 200 "
        yield steps("m", request("/keys/scan", token, JSON, CHUNKED) + CHUNKS, action=SPLIT), b" 400 "
        yield steps("m", request("/keys/scan", token, JSON, "Expect: 100-continue", body="{$FILL")), b" 400 "
        yield from self._administration_seeds()
        yield from self._session_seeds()
        yield from self._restore_seeds()
        yield from self._command_seeds()
        yield from self._peer_seeds()

    def _administration_seeds(self) -> Iterator[Seed]:
        for text in ADMINISTRATION:
            lines = text.replace(" ", "\t").replace("^", " ").replace(";", "\r")
            for letter in "uv":
                yield steps("c", "SUBSCRIBE\ta") + steps(letter, lines), b"done"

    def _session_seeds(self) -> Iterator[Seed]:
        for first, second in SESSIONS:
            first, second = (text.replace(" ", "\t").replace("~", " ").replace(";", "\r") for text in (first, second))
            # An election may fail the commands, so only the reply to ECHO is certain.
            for one, other in ("cC", "rq", "qr"):
                yield steps(one, first) + steps(other, f"{second}\rECHO\tdone") + steps(one, "EXEC\rRESET"), b"done"

    def _restore_seeds(self) -> Iterator[Seed]:
        with redis.Redis(port=self._port, password=SECRET, socket_timeout=WAIT_SECONDS) as client:
            for command in (*STREAM.split(";"), "HSET h a 1 b x", "HPEXPIREAT h 5000000000000 FIELDS 1 a", "SADD i 1 70000",
                            "SADD t a", "ZADD z 1.5 a -7 b", "RPUSH l a 300 -70000 5000000000"):  # fmt: skip
                client.execute_command(*command.split())
            bodies = [client.dump(key)[:-10] for key in "shitzl"]
        items = b"\1a", b"\xf2", b"\xfe\5", b"\xc0\1\2", b"\xf0\1\2\3", b"\xd0\1\2\3\4", b"\xe0" + bytes(8), b"\x40\1b"
        bodies += [bytes([kind]) + rdb.ziplist(*items) for kind in (10, 13)]
        bodies += [b"\x09" + rdb.string(b"\1\1a\1\0b\xff"), b"\0" + rdb.repeated(b"ab", 2, 2, b"c")]
        bodies += [bytes([kind, 1]) + rdb.strings(b"a", b"1")[: 2 if kind < 3 else 4] for kind in (1, 2, 3, 4)]
        for body in bodies:
            yield steps("d", body), b"+OK\r\n+OK"

    def _command_seeds(self) -> Iterator[Seed]:
        table = read_table(self._admin.typed("COMMAND"), self._admin.typed("COMMAND DOCS"))
        cases = CaseGenerator(0, table, [])
        sessions = SessionGenerator(0, [s for s in table if not is_data_command(s)])
        for spec in table:
            if is_data_command(spec):
                requests = [each for _ in range(3) for case in cases.generate(spec) for each in case.requests]
            else:
                requests = sessions.session(spec)
            yield steps("c", re.sub(rb"(.)\1{999,}", b"$FILL", commands(requests))), b"+OK"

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
        for kind in range(1, 22):  # These frames carry the messages of the KV layer, each in a single part.
            yield steps("p", bytes([6, 0, kind, *[1] * 16])), b""
