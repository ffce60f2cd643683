"""Sends the same command sequences to fastcore and to a real Redis, and compares the replies byte for byte.

The sequences cover connection and server commands. test_command_fuzz.py covers data commands.
"""

import re
import shlex
import socket
from collections.abc import Iterator

import pytest

from tests.kv.support.cluster import KvCluster
from tests.kv.support.process import KvProcess
from tests.support.fragmenting import OVER_TLS, Pki, fragmented
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS

SESSIONS = """
PING
PING hi
PING a b
ECHO x
ECHO
SELECT 0
SELECT x
NOSUCH
nosuch x y
QUIT
PING

SET k v
GET k
MULTI
SET k 2
GET k
MULTI
WATCH x
EXEC
EXEC
DISCARD
MULTI
DISCARD

MULTI
SET k
EXEC
MULTI
NOSUCH a b
EXEC
GET k

MULTI
SET k 3
XGROUP NOSUCH k
EXEC
MULTI
SET k 4
CLIENT SETNAME
EXEC
MULTI
SET k 5
EXEC now
GET k
SUBSCRIBE c
CLIENT ID
EXEC

MULTI
INCR n
PUBLISH c m
PING
ECHO x
TYPE k
EXEC

WATCH k
SET k 5
MULTI
GET k
EXEC
GET k
WATCH k
UNWATCH
SET k 6
MULTI
GET k
EXEC

SUBSCRIBE a b
PSUBSCRIBE p*
PING
PING x
GET k
UNSUBSCRIBE a
UNSUBSCRIBE
PUNSUBSCRIBE
PUNSUBSCRIBE
GET k

HELLO 3
SUBSCRIBE a
PSUBSCRIBE ?
PUBLISH a hello
UNSUBSCRIBE a
SSUBSCRIBE s
SPUBLISH s m
SUNSUBSCRIBE
GET nosuch
PUBSUB NUMPAT

HELLO 4
HELLO 3 NOSUCH
HELLO x

HELLO 3 SETNAME a
CLIENT GETNAME
CLIENT SETNAME "a b"
RESET
CLIENT GETNAME

AUTH x
AUTH a b c d
AUTH default x

CLIENT REPLY SKIP
PING
PING x
CLIENT REPLY OFF
PING
SET k 7
CLIENT REPLY ON
PING y
SET k 8

CLIENT NOSUCH
CLIENT KILL 1.2.3.4:5
CLIENT KILL ID 999999
CLIENT KILL FOO bar
CLIENT UNBLOCK 99999
CLIENT KILL ID 0
CLIENT KILL ID x
CLIENT KILL TYPE x
CLIENT KILL LADDR 1.2.3.4:5
CLIENT LIST ID 1 x
CLIENT PAUSE -1
CLIENT NO-EVICT x
CLIENT UNBLOCK x y
CLIENT UNBLOCK x
CLIENT NO-EVICT on

CONFIG GET maxmemory-policy
CONFIG SET nosuch 1
CONFIG GET nosuch
CONFIG NOSUCH
CONFIG SET timeout 5
CONFIG GET timeout
CONFIG SET timeout 0
CONFIG RESETSTAT

PUBSUB CHANNELS
PUBSUB NUMSUB a b
PUBSUB NUMPAT
PUBSUB SHARDNUMSUB a
PUBSUB NOSUCH

WAIT 0 0
WAIT x 0
WAIT 0 -1
SLOWLOG RESET
SLOWLOG LEN
SLOWLOG GET
SLOWLOG GET -2
SLOWLOG NOSUCH
LATENCY LATEST
LATENCY RESET

COMMAND GETKEYS GET a b
COMMAND GETKEYS MSET a b c d
COMMAND GETKEYS ZUNIONSTORE to 2 a b
COMMAND INFO nosuch
COMMAND NOSUCH

ACL WHOAMI
ACL USERS
ACL LIST
ACL GETUSER default
ACL GETUSER nobody
ACL CAT nosuch
ACL GENPASS 0
CLIENT TRACKING off
CLIENT TRACKINGINFO
CLIENT GETNAME x
CLIENT PAUSE x
CLIENT PAUSE 10 nosuch
CLIENT PAUSE 20 WRITE
GET k
SET k 9
CLIENT UNPAUSE
SCRIPT KILL
FUNCTION LIST
FUNCTION FLUSH
FUNCTION FLUSH ASYNC
MODULE LIST
EVAL_RO "return redis.call('get', KEYS[1])" 1 k
EVALSHA_RO nosuch 0
COMMAND LIST FILTERBY MODULE nosuch
COMMAND LIST FILTERBY ACLCAT nosuch
COMMAND LIST FILTERBY NOSUCH x
MEMORY PURGE
MEMORY USAGE
OBJECT FREQ
OBJECT
SAVE

DEL l m z
BLPOP l 0.01
BLPOP l x
BLPOP l -1
BRPOPLPUSH l m 0.01
BLMOVE l m left right 0.01
BLMPOP 0.01 1 l left
BZPOPMIN z 0.01
PING

RPUSH l a b
BLPOP l 0
BLPOP x l 0
MULTI
BLPOP l 0
EXEC

SET s x
BLPOP s 0
BLPOP q s 0
DEL s

XADD x 1-1 a b
XREAD BLOCK 10 STREAMS x 0
XREAD BLOCK 10 STREAMS x $
XREAD COUNT 1 BLOCK 10 STREAMS x y $ 0
XREAD BLOCK x STREAMS x 0
XREAD BLOCK -1 STREAMS x 0
XREAD BLOCK 10 STREAMS x
MULTI
XREAD BLOCK 0 STREAMS x $
EXEC
EVAL "return redis.call('xread', 'count', 1, 'streams', KEYS[1], 0)" 1 x
DEL x
"""

RAW = [
    b"PING\r\n",
    b"ping\n",
    b'set "a b" \'c\'\r\nget "a b"\r\n',
    b'get "a\r\n',
    b"\r\n\r\nPING\r\n",
    b"*0\r\nPING\r\n",
    b"*-1\r\nPING\r\n",
    b"*1\r\n$4\r\nPI",
    b"*1\r\n+PING\r\n",
    b"*x\r\n",
    b"*1\r\n$x\r\n",
    b"*1\r\n$-1\r\n",
    b"*1\r\n$4\r\nPING\r\n" * 1000,
    b"GET nosuch\r\n" * 5000,
    b"x" * 70_000,
]

MASKS = [(re.compile(rb"(\$2\r\nid\r\n):\d+"), rb"\1:0"), (re.compile(rb"\$\d\r\n7\.\d\.\d+"), b"7")]
"""Masks connection IDs and versions, which differ between the servers."""


def request(line: str) -> bytes:
    words = [word.encode() for word in shlex.split(line)]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def exchange(port: int, sent: bytes) -> bytes:
    """Send `sent`, and return everything that the server sends before it closes the connection."""
    received = bytearray()
    with socket.create_connection(("127.0.0.1", port), SECONDS) as sock:
        sock.sendall(sent)
        if b"QUIT" not in sent:
            sock.shutdown(socket.SHUT_WR)
        while chunk := sock.recv(1 << 16):
            received += chunk
    for pattern, replacement in MASKS:
        received = bytearray(pattern.sub(replacement, received))
    return bytes(received)


@pytest.fixture(scope="module", params=["plain", OVER_TLS])
def ports(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[int, int]]:
    directory = tmp_path_factory.mktemp("kv")
    pki = Pki(directory) if request.param == "tls" else None
    kv = KvProcess(directory, f"tls: {pki.block()}\n" if pki else "")
    server = RedisServer(directory)
    with fragmented(kv, pki):
        yield kv.port, server.port
    server.close()
    kv.stop()


@pytest.mark.parametrize(
    "session", [part.strip() for part in SESSIONS.split("\n\n")], ids=lambda session: session.split()[0]
)
def test_sequences_of_server_commands_get_the_same_reply_bytes_as_from_redis(
    ports: tuple[int, int], session: str
) -> None:
    kv_port, redis_port = ports
    sent = b"".join(map(request, [*session.splitlines(), "RESET", "QUIT"]))
    assert exchange(kv_port, sent) == exchange(redis_port, sent)


@pytest.fixture(scope="module")
def clustered(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """Yield the port of a single-node cluster with eight groups."""
    cluster = KvCluster(tmp_path_factory.mktemp("kv"), count=1, groups=8)
    yield cluster.nodes[1].port
    cluster.stop()


@pytest.mark.parametrize("sent", RAW, ids=lambda sent: repr(sent[:20]))
def test_replies_to_inline_and_malformed_requests_match_redis(
    ports: tuple[int, int], clustered: int, sent: bytes
) -> None:
    """A malformed request gets one error, and then the connection is closed."""
    kv_port, redis_port = ports
    expected = exchange(redis_port, sent)
    assert exchange(kv_port, sent) == expected
    assert exchange(clustered, sent) == expected


def test_client_no_touch_keeps_the_no_evict_flag(clustered: int) -> None:
    assert b" flags=e " in exchange(clustered, b"CLIENT NO-EVICT on\r\nCLIENT NO-TOUCH off\r\nCLIENT INFO\r\n")


def test_hello_reports_cluster_mode_on_a_cluster_node(clustered: int) -> None:
    assert b"mode\r\n$7\r\ncluster\r\n" in exchange(clustered, b"HELLO\r\n")
