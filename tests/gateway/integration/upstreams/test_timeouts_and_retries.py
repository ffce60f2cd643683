"""Client and upstream timeouts, retries, connection pooling and load balancing.

Only tests that wait for a timeout use the gateway with short timeouts, so that other tests do not race against them.
Each group of tests has its own upstreams, and therefore its own connection pools.
"""

import collections
import contextlib
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.support.http1 import EndOfStreamError, Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.processes import stopped_children
from tests.support.upstream import OK_RESPONSE, RawUpstream
from tests.support.waiting import SECONDS, eventually

HEADER = 0.2
IDLE = 0.3
BODY = 0.8
WRITE = 0.3
CONNECT = 0.2
FIRST = 0.2
BETWEEN = 0.2
POOLED = 0.2
# Like BODY, these must not expire when the test is descheduled for half a second.
TOTAL = 0.8
PAUSE = 0.8
SHORT_TIMEOUTS = f"""
defaults: {{buffering: false, timeouts: {{first_byte: {FIRST}, between_bytes: {BETWEEN}}}}}
timeouts: {{header: {HEADER}, idle: {IDLE}, body: {BODY}, write: {WRITE}, connect: {CONNECT}, upstream_idle: {POOLED}}}"""

SETTINGS = """
access_log: "-"
upstreams:
  one: {{targets: ['{one}'], keepalive: 0}}
  pool: {{targets: ['{pool}']}}
  dead: {{targets: ['127.0.0.1:{dead}']}}
  hole: {{targets: ['{hole}']}}
  some-dead: {{targets: ['127.0.0.1:{dead}', '{live}'], keepalive: 0}}
  some-hole: {{targets: ['{hole}', '{live}'], keepalive: 0}}
  left-right: {{targets: ['{left}', '{right}'], keepalive: 0}}
  narrow: {{targets: ['{narrow}'], max_connections: 1, max_pending: 1}}
  weighted: {{targets: [{{address: '{a}', weight: 3}}, {{address: '{b}', weight: 1}}]}}
  hashed: {{targets: ['{a}', '{b}', '{c}'], balance: consistent_hash, hash_on: 'header:X-User'}}
  least: {{targets: ['{left}', '{right}'], balance: least_connections, keepalive: 0}}
routes:
  - {{path: /one/total, upstream: one, timeouts: {{total: {total}, first_byte: 1m, between_bytes: 1m}}}}
  - {{path: /one/slow, upstream: one, timeouts: {{first_byte: {pause}, between_bytes: {pause}}}}}
  - {{path: /one/deaf, upstream: one, timeouts: {{first_byte: 200ms, between_bytes: 200ms}}}}
  - {{path: /one/patient, upstream: one, ignore_client_abort: true}}
  - {{path: /one/mute, upstream: one}}
  - {{path: /one/pause, upstream: one, timeouts: {{first_byte: 1m}}}}
  - {{path: /left-right/never, upstream: left-right, retries: false}}
  - {{path: /one, upstream: one, timeouts: {{first_byte: 1m, between_bytes: 1m}}}}
  - {{path: /pool, upstream: pool, timeouts: {{first_byte: 1m, between_bytes: 1m}}}}
  - {{path: /dead, upstream: dead}}
  - {{path: /hole, upstream: hole}}
  - {{path: /some-dead, upstream: some-dead, timeouts: {{first_byte: 1m, between_bytes: 1m}}}}
  - {{path: /some-hole, upstream: some-hole, timeouts: {{first_byte: 1m, between_bytes: 1m}}}}
  - {{path: /left-right, upstream: left-right}}
  - {{path: /narrow, upstream: narrow, timeouts: {{first_byte: 1m, between_bytes: 1m}}}}
  - {{path: /weighted, upstream: weighted, timeouts: {{first_byte: 1m, between_bytes: 1m}}}}
  - {{path: /hashed, upstream: hashed}}
  - {{path: /least, upstream: least}}
"""

POST = "POST {} HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n"


def post(path: str, length: int) -> bytes:
    return POST.format(path, length).encode()


@pytest.fixture(scope="module")
def targets() -> Iterator[dict[str, RawUpstream]]:
    upstreams = {name: RawUpstream() for name in ("one", "pool", "live", "left", "right", "narrow", "a", "b", "c")}
    upstreams["hole"] = RawUpstream(backlog=0)
    for name in ("a", "b", "c"):
        upstreams[name].serve(_named(name.encode()))
    yield upstreams
    for upstream in upstreams.values():
        upstream.close()


def _named(name: bytes) -> Callable[[Wire], None]:
    def handle(wire: Wire) -> None:
        while True:
            wire.read_request()
            wire.send(build_response(name))

    return handle


@pytest.fixture(scope="module")
def full_backlog(targets: dict[str, RawUpstream]) -> Iterator[None]:
    """Fill the listen backlog of the "hole" target, so that further connection attempts hang."""
    with contextlib.ExitStack() as held:
        for _ in range(4):
            sock = held.enter_context(socket.socket())
            sock.setblocking(False)
            sock.connect_ex(("127.0.0.1", targets["hole"].port))
        yield


@pytest.fixture(scope="module")
def settings(targets: dict[str, RawUpstream], full_backlog: None) -> str:
    addresses = {name: upstream.address for name, upstream in targets.items()}
    return SETTINGS.format(dead=free_ports(1)[0], total=TOTAL, pause=PAUSE, **addresses)


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], settings: str) -> Gateway:
    return start_shared_gateway("timeouts: {connect: 1m}\ndefaults: {buffering: false}" + settings)


@pytest.fixture(scope="module")
def short_gateway(start_shared_gateway: Callable[..., Gateway], settings: str) -> Gateway:
    return start_shared_gateway(SHORT_TIMEOUTS + settings)


def connect_and_send(gateway: Gateway, data: bytes, receive_buffer: int = 0) -> Wire:
    """Open a connection whose first bytes arrive before the gateway can start its header timeout."""
    with stopped_children(gateway.process.pid):
        client = gateway.connect(receive_buffer=receive_buffer)
        client.send(data)
    return client


def trickle(wire: Wire) -> None:
    """Send 20 bytes in one second, which is longer than BODY and PAUSE."""
    for _ in range(20):
        time.sleep(0.05)
        wire.send(b"x")


@pytest.fixture
def client(gateway: Gateway) -> Iterator[Wire]:
    gateway.access.clear()
    with gateway.connect() as wire:
        yield wire


@contextlib.contextmanager
def assert_duration(at_least: float, at_most: float = 3.0) -> Iterator[None]:
    """Check how long the block takes. The step that starts the gateway's timer must be inside the block."""
    began = time.monotonic()
    yield
    took = time.monotonic() - began
    assert at_least - 0.02 <= took <= at_least + at_most, took


# --- Clients ----------------------------------------------------------------------------------------------------------


def test_client_that_sends_nothing_is_closed_without_response(short_gateway: Gateway) -> None:
    with assert_duration(HEADER), short_gateway.connect() as client:
        assert client.ended()


def test_idle_client_is_closed(short_gateway: Gateway) -> None:
    with assert_duration(IDLE), connect_and_send(short_gateway, get("/weighted")) as client:
        client.read_response()
        assert client.ended()


@pytest.mark.parametrize("drip", [False, True])
def test_incomplete_request_head_gets_408(short_gateway: Gateway, drip: bool) -> None:
    with assert_duration(HEADER), connect_and_send(short_gateway, b"GET /one HTTP/1.1\r\nX: ") as client:
        stop = threading.Event()

        def feed() -> None:
            with contextlib.suppress(OSError):
                while drip and not stop.wait(0.05):
                    client.send(b"x")

        feeder = threading.Thread(target=feed)
        feeder.start()
        response = client.read_response()
        stop.set()
        feeder.join(SECONDS)
    assert (response.status, response["connection"]) == (408, "close")
    while short_gateway.next_access().get("error") != "header_timeout":  # Skip the lines of earlier tests.
        pass


@pytest.mark.parametrize(
    "head", [post("/one/b", 100), b"POST /one/b HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nab"]
)
def test_stalled_request_body_gets_408(short_gateway: Gateway, targets: dict[str, RawUpstream], head: bytes) -> None:
    with assert_duration(BODY), connect_and_send(short_gateway, head) as client:
        response = client.read_response()
    with targets["one"].accept() as target:
        assert response.status == 408
        with pytest.raises(EndOfStreamError):
            target.read_request()
    line = short_gateway.access_of("/one/b")
    assert (line["status"], line["error"]) == (408, "body_timeout")


def test_half_close_inside_request_head_closes_connection(client: Wire) -> None:
    client.send(b"GET /one HTTP/1.1\r\n")
    client.finish()
    assert client.ended()


def test_half_close_inside_request_body_aborts_and_logs_499(
    client: Wire, gateway: Gateway, targets: dict[str, RawUpstream]
) -> None:
    client.send(post("/one/half", 10) + b"123")
    with targets["one"].accept() as target:
        target.read_head()
        client.finish()
        assert target.read_rest() in (b"", b"123")
    assert client.ended()
    line = gateway.access_of("/one/half")
    assert (line["status"], line["error"]) == (499, "client_closed")


def test_half_close_after_complete_request_gets_response_with_ignore_client_abort(
    client: Wire, targets: dict[str, RawUpstream]
) -> None:
    client.send(get("/one/patient"))
    client.finish()
    with targets["one"].accept() as target:
        target.read_head()
        target.send(OK_RESPONSE)
    assert client.read_response().body == b"ok"
    assert client.ended()


def test_client_reset_closes_upstream_connection_and_logs_499(
    client: Wire, gateway: Gateway, targets: dict[str, RawUpstream]
) -> None:
    client.send(get("/one/reset"))
    with targets["one"].accept() as target:
        target.read_head()
        client.reset()
        assert target.ended()
    line = gateway.access_of("/one/reset")
    assert (line["status"], line["error"]) == (499, "client_closed")


def test_client_that_never_reads_hits_write_timeout(short_gateway: Gateway, targets: dict[str, RawUpstream]) -> None:
    long = build_response(b"x" * 100_000_000)  # Build the response before any timeout starts.
    with connect_and_send(short_gateway, get("/one/unread"), receive_buffer=4096):
        target = targets["one"].accept()
        target.read_head()
        with assert_duration(WRITE), contextlib.suppress(OSError):
            target.send(long)
        target.close()
        line = short_gateway.access_of("/one/unread")
        assert (line["status"], line["error"]) == (200, "write_timeout")


# --- Targets ----------------------------------------------------------------------------------------------------------


def test_first_byte_timeout_gives_504(short_gateway: Gateway, targets: dict[str, RawUpstream]) -> None:
    with (
        assert_duration(FIRST),
        connect_and_send(short_gateway, get("/one/mute")) as client,
        targets["one"].accept() as target,
    ):
        response = client.read_response()
        assert target.read_request().start == "GET /one/mute HTTP/1.1"
        assert target.ended()
    assert response.status == 504
    assert response.problem["type"].endswith("response-timeout")
    assert response["connection"] is None, "the client connection must stay open"
    assert short_gateway.access_of("/one/mute")["error"] == "first_byte_timeout"


def test_between_bytes_timeout_aborts_response(short_gateway: Gateway, targets: dict[str, RawUpstream]) -> None:
    with connect_and_send(short_gateway, get("/one/pause")) as client, targets["one"].accept() as target:
        target.read_request()
        with assert_duration(BETWEEN):
            target.send(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf")
            assert client.was_reset()
        assert target.ended()
    assert client.received.endswith(b"half")
    line = short_gateway.access_of("/one/pause")
    assert (line["status"], line["error"]) == (200, "response_truncated")


def test_slow_response_does_not_time_out_as_long_as_bytes_keep_arriving(
    client: Wire, targets: dict[str, RawUpstream]
) -> None:
    client.send(get("/one/slow"))
    with targets["one"].accept() as target:
        target.read_request()
        target.send(b"HTTP/1.1 200 OK\r\nContent-Length: 20\r\n\r\n")
        trickle(target)
        assert client.read_response().body == b"x" * 20


@pytest.mark.parametrize("started", [False, True])
def test_total_timeout_gives_504_or_aborts_started_response(
    client: Wire, gateway: Gateway, targets: dict[str, RawUpstream], started: bool
) -> None:
    with assert_duration(TOTAL):
        client.send(get("/one/total"))
        with targets["one"].accept() as target:
            target.read_request()
            if started:
                target.send(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf")
                assert client.was_reset()
            else:
                assert client.read_response().status == 504
            assert target.ended()
    assert gateway.access_of("/one/total")["error"] == ("response_truncated" if started else "total_timeout")


def test_target_that_never_reads_gives_504(client: Wire, gateway: Gateway, targets: dict[str, RawUpstream]) -> None:
    size = 100_000_000
    client.send(post("/one/deaf", size))

    def send() -> None:
        with contextlib.suppress(OSError):
            for _ in range(size // 100_000):
                client.send(b"x" * 100_000)

    sender = threading.Thread(target=send)
    sender.start()
    with targets["one"].accept():
        response = client.read_response()
    assert response.status == 504
    client.close()
    sender.join(SECONDS)
    assert gateway.access_of("/one/deaf")["error"] == "send_timeout"


def test_slow_upload_does_not_trigger_upstream_timeouts(
    short_gateway: Gateway, targets: dict[str, RawUpstream]
) -> None:
    """The upload takes longer than first_byte and between_bytes, but each byte arrives within the body timeout."""
    with connect_and_send(short_gateway, post("/one/slow", 20)) as client, targets["one"].accept() as target:
        trickle(client)
        assert target.read_request().body == b"x" * 20
        target.send(OK_RESPONSE)
        assert client.read_response().body == b"ok"


def test_connect_timeout_gives_504(short_gateway: Gateway) -> None:
    with assert_duration(CONNECT), connect_and_send(short_gateway, get("/hole")) as client:
        response = client.read_response()
    assert response.status == 504
    assert response.problem["type"].endswith("connect-timeout")
    line = short_gateway.access_of("/hole")
    assert line["error"] == "connect_timeout"
    assert line["upstream"].startswith("hole/127.0.0.1:")


def test_refused_connection_gives_502_and_marks_target_down(client: Wire, gateway: Gateway) -> None:
    client.send(get("/dead"))
    response = client.read_response()
    assert response.status == 502
    assert response.problem["type"].endswith("connect-failed")
    assert gateway.access_of("/dead")["error"] == "connect"
    states = {upstream["name"]: upstream["targets"] for upstream in gateway.get("/upstreams")[1]}
    assert states["dead"][0]["health"] == "down"


# --- Retries ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("path", ["/some-dead", "/some-hole"])
def test_connect_failure_is_retried_on_next_target(
    short_gateway: Gateway, targets: dict[str, RawUpstream], path: str
) -> None:
    """This is safe even for POST, because nothing has been sent yet."""
    tries = []
    for _ in range(2):
        with connect_and_send(short_gateway, post(path, 4) + b"body") as client, targets["live"].accept() as target:
            assert target.read_request().body == b"body"
            target.send(OK_RESPONSE)
            assert client.read_response().status == 200
        tries.append(short_gateway.access_of(path).get("tries", 1))
    assert sorted(tries) == [1, 2]


def open_pooled_connection(client: Wire, upstream: RawUpstream) -> Wire:
    """Run one request and return the target's end of the connection, which is now idle in the pool."""
    client.send(get("/pool"))
    target = upstream.accept()
    target.read_request()
    target.send(OK_RESPONSE)
    assert client.read_response().body == b"ok"
    return target


@pytest.mark.parametrize("how", ["close", "reset"])
@pytest.mark.parametrize("method", ["GET", "HEAD", "OPTIONS", "DELETE", "QUERY"])
def test_idempotent_request_is_retried_if_the_target_closes_the_pooled_connection(
    client: Wire, gateway: Gateway, targets: dict[str, RawUpstream], method: str, how: str
) -> None:
    stale = open_pooled_connection(client, targets["pool"])
    before = gateway.metrics()["upstream_stale_retries_total"]
    client.send(get("/pool", method=method))
    stale.read_request()
    getattr(stale, how)()
    with targets["pool"].accept() as target:
        assert target.read_request().start == f"{method} /pool HTTP/1.1"
        target.send(build_response(b"ok", "Connection: close"))
        assert client.read_response(method).status == 200
    assert gateway.metrics()["upstream_stale_retries_total"] == before + 1


@pytest.mark.parametrize(
    "request_bytes",
    [
        post("/pool/2", 4) + b"body",
        post("/pool/2", 0),
        post("/pool/2", 300_000).replace(b"POST", b"PUT") + bytes(300_000),
        b"PUT /pool/2 HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n0\r\nX-Sum: 0\r\n\r\n",
        get("/pool/2", method="LOCK"),
    ],
    ids=["POST", "empty POST", "PUT with a large streamed body", "PUT with trailers", "unknown method"],
)
def test_request_that_is_unsafe_to_resend_gets_502_if_the_target_closes_the_pooled_connection(
    client: Wire, gateway: Gateway, targets: dict[str, RawUpstream], request_bytes: bytes
) -> None:
    stale = open_pooled_connection(client, targets["pool"])
    client.send(request_bytes)
    stale.read_request()
    stale.close()
    response = client.read_response()
    assert response.status == 502
    assert gateway.access_of("/pool/2")["error"] == "upstream_closed"
    assert targets["pool"].no_pending_connection()


def test_pooled_connection_is_closed_when_idle(short_gateway: Gateway, targets: dict[str, RawUpstream]) -> None:
    with (
        assert_duration(POOLED),
        connect_and_send(short_gateway, get("/pool")) as client,
        targets["pool"].accept() as target,
    ):
        target.read_request()
        target.send(OK_RESPONSE)
        assert client.read_response().body == b"ok"
        assert target.ended()


def test_connection_closed_by_target_is_removed_from_pool(
    client: Wire, gateway: Gateway, targets: dict[str, RawUpstream]
) -> None:
    open_pooled_connection(client, targets["pool"]).close()
    metric = f'endpoint_open{{endpoint="{targets["pool"].address}",upstream="pool"}}'
    eventually(lambda: gateway.metrics()[metric] == 0)
    client.send(post("/pool", 0))
    with targets["pool"].accept() as target:
        target.read_request()
        target.send(build_response(b"ok", "Connection: close"))
        assert client.read_response().status == 200


@pytest.mark.full
def test_default_pool_does_not_reuse_a_connection_that_gunicorn_would_be_closing(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream]
) -> None:
    target = make_upstream().serve()
    gateway = start_gateway(f"upstreams: {{u: {{targets: ['{target.address}']}}}}\nroutes: [{{path: /, upstream: u}}]")
    assert gateway.request(post("/", 0)).status == 200
    time.sleep(1.9)  # This is the client's pause. gunicorn's keep-alive timeout is 2 s, and uvicorn's 5 s.
    assert gateway.request(post("/", 0)).status == 200
    assert len(target.wires) == 2


def accept_either(targets: dict[str, RawUpstream]) -> tuple[str, Wire]:
    """Accept the next connection to the "left" or "right" target. Return the target's name and the connection."""
    listeners = {targets[name].listener: name for name in ("left", "right")}
    while True:
        ready, _, _ = select.select(list(listeners), [], [], SECONDS)
        name = listeners[ready[0]]
        wire = targets[name].accept()
        if not wire.sock.recv(9, socket.MSG_PEEK).startswith(b"OPTIONS *"):  # A ping follows each closed connection.
            return name, wire
        wire.close()


def test_retry_uses_another_target(client: Wire, gateway: Gateway, targets: dict[str, RawUpstream]) -> None:
    client.send(get("/left-right/x"))
    first, target = accept_either(targets)
    target.read_request()
    target.close()
    second, target = accept_either(targets)
    assert second != first
    target.read_request()
    target.send(OK_RESPONSE)
    target.close()
    assert client.read_response().status == 200
    line = gateway.access_of("/left-right/x")
    assert line["tries"] == 2
    assert line["upstream"] == f"left-right/{targets[second].address}"


def test_exhausted_retries_give_502(client: Wire, gateway: Gateway, targets: dict[str, RawUpstream]) -> None:
    client.send(get("/left-right/x"))
    for _ in range(2):
        _, target = accept_either(targets)
        target.read_request()
        target.close()
    assert client.read_response().status == 502
    assert gateway.access_of("/left-right/x")["tries"] == 2


@pytest.mark.parametrize(
    ("path", "reply"),
    [
        ("/left-right/never", b""),
        ("/left-right/x", b"HTTP/1.1 200 O"),
        ("/left-right/x", b"HTTP/1.1 103 Hints\r\n\r\n"),
    ],
    ids=["route forbids", "response started", "interim response sent"],
)
def test_no_retry_if_disabled_or_response_has_started(
    client: Wire, gateway: Gateway, targets: dict[str, RawUpstream], path: str, reply: bytes
) -> None:
    client.send(get(path))
    _, target = accept_either(targets)
    target.read_request()
    target.send(reply)
    target.close()
    assert client.read_response().status == 502
    assert "tries" not in gateway.access_of(path)


# --- Limits -----------------------------------------------------------------------------------------------------------


def test_requests_queue_at_max_connections_and_get_503_when_queue_is_full(
    gateway: Gateway, targets: dict[str, RawUpstream]
) -> None:
    gateway.access.clear()
    with gateway.connect() as first, gateway.connect() as second, gateway.connect() as third:
        first.send(get("/narrow/1"))
        target = targets["narrow"].accept()
        target.read_request()
        second.send(get("/narrow/2"))
        eventually(lambda: gateway.metrics()["waiting_requests"] == 1)
        third.send(get("/narrow/3"))
        response = third.read_response()
        assert (response.status, response["retry-after"]) == (503, "1")
        assert response.problem["type"].endswith("overloaded")
        assert gateway.access_of("/narrow/3")["error"] == "overload"
        target.send(OK_RESPONSE)
        assert first.read_response().status == 200
        assert target.read_request().target == "/narrow/2", "the queued request must reuse the connection"
        target.send(build_response(b"ok", "Connection: close"))
        assert second.read_response().status == 200
        assert targets["narrow"].no_pending_connection()
        assert target.ended()


def test_wait_for_a_free_upstream_connection_times_out(short_gateway: Gateway, targets: dict[str, RawUpstream]) -> None:
    with connect_and_send(short_gateway, get("/narrow/1")) as first, targets["narrow"].accept() as target:
        target.read_request()
        with assert_duration(CONNECT), connect_and_send(short_gateway, get("/narrow/2")) as second:
            assert second.read_response().status == 504
        assert short_gateway.access_of("/narrow/2")["error"] == "connect_timeout"
        target.send(build_response(b"ok", "Connection: close"))
        assert first.read_response().status == 200
        assert targets["narrow"].no_pending_connection()


def test_disconnected_client_is_removed_from_connection_queue(
    gateway: Gateway, targets: dict[str, RawUpstream]
) -> None:
    with gateway.connect() as first, gateway.connect() as second:
        first.send(get("/narrow/1"))
        with targets["narrow"].accept() as target:
            target.read_request()
            second.send(get("/narrow/2"))
            eventually(lambda: gateway.metrics()["waiting_requests"] == 1)
            second.reset()
            eventually(lambda: gateway.metrics()["waiting_requests"] == 0)
            target.send(build_response(b"ok", "Connection: close"))
            assert first.read_response().status == 200
            assert target.ended()


# --- Balancing --------------------------------------------------------------------------------------------------------


def test_round_robin_follows_target_weights(client: Wire) -> None:
    counted: collections.Counter[bytes] = collections.Counter()
    for _ in range(40):
        client.send(get("/weighted"))
        counted[client.read_response().body] += 1
    assert counted == {b"a": 30, b"b": 10}


def test_consistent_hash_maps_each_key_to_one_target(client: Wire) -> None:
    assignments: dict[int, set[bytes]] = collections.defaultdict(set)
    for user in range(30):
        for _ in range(2):
            client.send(get("/hashed", f"X-User: {user}"))
            assignments[user].add(client.read_response().body)
    assert all(len(found) == 1 for found in assignments.values()), "each user must stay on one target"
    assert set().union(*assignments.values()) == {b"a", b"b", b"c"}


def test_least_connections_avoids_busy_target(gateway: Gateway, client: Wire, targets: dict[str, RawUpstream]) -> None:
    with gateway.connect() as holder:
        holder.send(get("/least"))
        busy, held = accept_either(targets)
        held.read_request()
        for _ in range(4):
            client.send(get("/least"))
            name, target = accept_either(targets)
            assert name != busy
            target.read_request()
            target.send(OK_RESPONSE)
            target.close()
            assert client.read_response().status == 200
        held.send(OK_RESPONSE)
        assert holder.read_response().status == 200
        held.close()


# --- Name resolution --------------------------------------------------------------------------------------------------


def test_unresolvable_hostname_fails_only_its_own_upstream(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream]
) -> None:
    good = make_upstream().serve()
    gateway = start_gateway(
        f"""
access_log: "-"
upstreams: {{bad: {{targets: ['nowhere.invalid:80']}}, good: {{targets: ['{good.address}']}}}}
routes: [{{path: /bad, upstream: bad}}, {{path: /, upstream: good}}]
""",
        ready=False,
    )
    gateway.wait_log("Listening at")
    assert gateway.get("/readyz")[0] == 200, "a DNS failure must not make every gateway replica unready"
    gateway.wait_log("upstream bad: cannot resolve nowhere.invalid:80")
    response = gateway.request(get("/bad"))
    assert (response.status, response.problem["type"]) == (503, "urn:fastcore:problem:no-target")
    assert gateway.access_of("/bad")["error"] == "no_target"
    assert gateway.request(get("/")).body == b"ok", "other upstreams are served meanwhile"


def test_pool_reuses_surplus_connections_at_once_and_otherwise_closes_them(
    start_gateway: Callable[..., Gateway],
) -> None:
    with contextlib.ExitStack() as stack:
        upstream = stack.enter_context(contextlib.closing(RawUpstream()))
        gateway = start_gateway(
            f"timeouts: {{upstream_idle: 1m}}\nupstreams: {{u: {{targets: ['{upstream.address}'], keepalive: 2}}}}\n"
            "routes: [{path: /, upstream: u}]\n"
        )
        clients = [stack.enter_context(gateway.connect()) for _ in range(10)]
        for client in clients:
            client.send(get("/") * 2)
        targets = [upstream.accept() for _ in clients]
        for _ in range(2):
            for target in targets:
                target.read_request()
            with stopped_children(gateway.process.pid):  # All connections become idle before the next requests start.
                for target in targets:
                    target.send(OK_RESPONSE)
            assert {client.read_response().status for client in clients} == {200}
        assert upstream.no_pending_connection()
        sockets = [target.sock for target in targets]
        eventually(lambda: len(select.select(sockets, [], [], 0)[0]) == 8)
