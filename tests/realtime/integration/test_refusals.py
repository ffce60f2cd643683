"""Each refusal is logged with its reason, and is final for the client only if its cause is permanent."""

import asyncio
import contextlib
import itertools
import json
import os
import signal
import socket
import time
import urllib.error
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any

import centrifuge
import jwt
import pytest
from redis import Redis
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from fastcore_services.realtime.collab.editor import BUSY
from fastcore_services.realtime.data.pending_commands import WINDOW
from tests.realtime.support.npm_clients import NpmClients
from tests.realtime.support.process import ALLOWED, Client, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.realtime.support.webhook_backend import WebhookBackend
from tests.realtime.support.wire_client import ClosedError, WireClient
from tests.support.issuers import Issuer
from tests.support.redis_server import RedisServer
from tests.support.tokens import jwk, rsa_key
from tests.support.waiting import SECONDS, eventually

ADDRESS = "198.51.100.7"
PROXIED = {"X-Forwarded-For": ADDRESS}
SETTINGS = f"""{TOKENS}\
log_format: json
trusted_proxies: 127.0.0.0/8
origins: ['https://*.example.com']
user_channels: personal
limits: {{message_bytes: 4k, user_connections: 5}}
channels: {{{ALLOWED}}}
namespaces:
  closed: {{}}
  hooked: {{subscribe_webhook: true}}
  read: {{allow_subscribe_for_client: true, allow_history_for_subscriber: true, history_size: 9, history_ttl: 1m}}
  blind: {{allow_subscribe_for_client: true, history_size: 9, history_ttl: 1m}}
  joins: {{allow_subscribe_for_client: true, force_push_join_leave: true}}
"""


@pytest.fixture(scope="module")
def backend() -> Iterator[WebhookBackend]:
    with contextlib.closing(WebhookBackend()) as running:
        running.responses = {"/": {"result": {}}}
        yield running


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory, backend: WebhookBackend) -> Iterator[RealtimeProcess]:
    directory = tmp_path_factory.mktemp("realtime")
    settings = f"{SETTINGS}collab: {{directory: {directory}/documents, clients: none, limits: {{document: 64k}}}}\n"
    subscribe = f"{{url: '{backend.url}/', timeout: 4s, headers: [X-Tenant, X-User]}}"
    settings += f"webhooks: {{subscribe: {subscribe}, client_emulated_headers: X-Tenant}}\n"
    running = RealtimeProcess(directory, settings, workers=1, environment=ENVIRONMENT)
    yield running
    running.stop()
    assert "eyJ" not in running.log_text()


@pytest.fixture(scope="module")
def npm() -> Iterator[NpmClients]:
    with contextlib.closing(NpmClients()) as clients:
        yield clients


def outcome(url: str, *commands: dict[str, Any]) -> int:
    """Send the commands in one message. Return the first error code or close code, or 0 if all of them succeed."""
    with connect(url, additional_headers=PROXIED) as ws:
        ws.send("\n".join(json.dumps({"id": n, **command}) for n, command in enumerate(commands, 1)))
        try:
            while True:
                for reply in map(json.loads, str(ws.recv(SECONDS)).split("\n")):
                    if "error" in reply or reply.get("id") == len(commands):
                        return int(reply.get("error", {"code": 0})["code"])
        except ConnectionClosed as closed:
            assert closed.rcvd is not None
            return closed.rcvd.code


def login(token: str = "") -> dict[str, Any]:
    return {"connect": {"token": token or signed(sub="ann")}}


def assert_logged(server: RealtimeProcess, reason: str, **fields: object) -> None:
    def is_logged() -> bool:
        records = [json.loads(line) for line in list(server.log) if "fastcore.realtime.refusals" in line]
        return any(reason in record["message"] and fields.items() <= record.items() for record in records)

    server.wait_for_output(is_logged, f"a refusal with {reason!r} and {fields}")


class TestLog:
    @pytest.mark.parametrize(
        ("token", "code", "reason"),
        [
            (
                jwt.encode({"sub": "ann"}, jwt.Key.load("another secret of at least 32 bytes", "HS256")),
                3500,
                "signature does not match",
            ),
            (jwt.encode({"sub": "ann"}, "", "none"), 3500, "alg is none"),
            (jwt.encode({"sub": "ann"}, jwt.Key.load("x" * 64, "HS512")), 3500, "no key for alg 'HS512'"),
            (signed(86_400, sub=42), 3500, "sub must be a string"),
            (signed(86_400, sub="\ud83d"), 3500, "sub must be valid Unicode"),
            (signed(86_400, server_tags_filter={"key": "a"}), 3500, "server_tags_filter is not supported"),
            (signed(-60, sub="ann"), 109, "exp passed"),
            (signed(86_400, channels=["no:such"]), 102, "subscription to 'no:such'"),
            ("", 3501, "the anonymous setting is false"),
        ],
        ids=lambda part: "token" if str(part).startswith("eyJ") else None,
    )
    def test_refused_connection_is_logged(self, server: RealtimeProcess, token: str, code: int, reason: str) -> None:
        assert outcome(server.url, {"connect": {"token": token}}) == code
        assert_logged(server, reason, action="connect", code=code, address=ADDRESS, level="INFO")

    @pytest.mark.parametrize(
        ("kind", "request_", "code", "reason"),
        [
            ("subscribe", {"channel": "no:such"}, 102, "namespace 'no'"),
            ("subscribe", {"channel": "closed:a"}, 103, "allow_subscribe_for_client"),
            ("subscribe", {"channel": "$a"}, 103, "requires a subscription token"),
            ("subscribe", {"channel": "personal#bob"}, 103, "reserved for the users"),
            (
                "subscribe",
                {"channel": "a", "token": signed(86_400, sub="bob", channel="a")},
                3500,
                "sub claim is 'bob'",
            ),
            ("publish", {"channel": "closed:a", "data": 1}, 103, "allow_publish_for_client"),
            ("history", {"channel": "read:a"}, 103, "the client is not subscribed"),
            ("presence", {"channel": "closed:a"}, 108, "presence is not set"),
            *(("subscribe", {"channel": f"map{n}", "type": n}, 108, "map and shared poll") for n in (1, 4)),
        ],
        ids=lambda part: "" if isinstance(part, dict) else None,
    )
    def test_refused_command_is_logged(
        self, server: RealtimeProcess, kind: str, request_: dict[str, Any], code: int, reason: str
    ) -> None:
        assert outcome(server.url, login(), {kind: request_}) == code
        assert_logged(server, reason, action=kind, code=code, address=ADDRESS, user="ann", channel=request_["channel"])

    @pytest.mark.parametrize(
        ("command", "code", "reason"),
        [
            ({"id": 0, "send": {"data": 1}}, 3508, "send command is not supported"),
            ({"new": {}}, 3501, "command is unknown"),
            ({"subscribe": {"channel": 1}}, 3501, ".subscribe.channel"),
            ({"rpc": {"data": "x" * 5000}}, 1009, "limits.message_bytes"),
        ],
        ids=["send", "unknown", "malformed", "oversized"],
    )
    def test_message_that_closes_the_connection_is_logged(
        self, server: RealtimeProcess, command: dict[str, Any], code: int, reason: str
    ) -> None:
        assert outcome(server.url, login(), command) == code
        assert_logged(server, reason, code=code, address=ADDRESS)

    def test_origin_that_matches_no_wildcard_is_logged(self, server: RealtimeProcess) -> None:
        with connect(server.url, additional_headers={"Origin": "https://a.example.com"}) as ws:
            ws.send(json.dumps({"id": 1, **login()}))
            assert "connect" in json.loads(ws.recv(SECONDS))
        with connect(server.url, additional_headers={**PROXIED, "Origin": "https://example.org"}):
            pass
        assert_logged(server, "'https://example.org' is not allowed", action="handshake", code=3507, address=ADDRESS)

    def test_refused_editor_is_logged(self, server: RealtimeProcess) -> None:
        for token, code, reason in (
            (signed(sub="ann"), 4403, "collab.clients"),
            (signed()[:-4], 4401, "invalid token"),
        ):
            with connect(f"ws://127.0.0.1:{server.port}/collab/plans?token={token}", additional_headers=PROXIED):
                assert_logged(server, reason, action="editor", code=code, address=ADDRESS, room="plans")

    def test_editor_that_sends_an_oversized_message_is_logged(self, server: RealtimeProcess) -> None:
        url = f"ws://127.0.0.1:{server.port}/collab/large?token={signed(sub='ann', collab=['large'])}"
        with connect(url) as ws, pytest.raises(ConnectionClosed):
            ws.send(bytes(2 << 20))  # The limit for a message is at least 1 MB.
            while True:
                ws.recv(SECONDS)
        assert_logged(server, "collab.limits.document", action="editor", code=4413, user="ann", room="large")

    def test_refused_server_api_call_is_logged(self, server: RealtimeProcess) -> None:
        with pytest.raises(urllib.error.HTTPError) as refused:
            server.call("info", {}, key="wrong")
        refused.value.close()
        assert_logged(server, "X-API-Key", code=401, address="127.0.0.1", path="/api/info")
        server.api("broadcast", channels=["a", "no:such"], data=1)
        assert_logged(server, "namespace 'no'", action="api.broadcast", code=102, channel="no:such")
        assert server.call("disconnect", {"user": 42})["error"]["code"] == 107
        assert_logged(server, "$.user", action="api.disconnect", address="127.0.0.1")

    def test_admin_api_shows_address_and_connection_time(self, server: RealtimeProcess) -> None:
        before = int(time.time())
        with connect(server.url, additional_headers=PROXIED) as ws:
            ws.send(json.dumps({"id": 1, **login(signed(sub="listed"))}))
            ws.recv(SECONDS)
            (listed,) = server.get("/connections?user=listed")
        assert (listed["address"], listed["transport"], listed["protocol"]) == (ADDRESS, "websocket", "json")
        assert before <= listed["connected_at"] <= time.time()


class TestCentrifugoSemantics:
    def test_history_permission_grants_recovery_and_its_absence_is_logged(self, server: RealtimeProcess) -> None:
        with server.connect(token=signed(sub="ann")) as client:
            assert client.subscribe("read:a", recoverable=True)["recoverable"]
            assert "recoverable" not in client.subscribe("blind:a", recoverable=True)
        assert_logged(server, "allow_recovery is not set", action="recovery", channel="blind:a")

    def test_user_with_a_non_ascii_id_gets_a_personal_channel(self, server: RealtimeProcess) -> None:
        with server.connect(token=signed(sub="Zoë")) as client:
            server.api("publish", channel="personal#Zoë", data=1)
            assert next(client.publications("personal#Zoë"))["data"] == 1

    def test_token_whose_info_has_a_lone_surrogate_is_accepted(self, server: RealtimeProcess) -> None:
        with server.connect(token=signed(sub="ann", info={"name": "😀 \ud83d"}, channels=["joins:cut"])) as client:
            assert client.push()["join"]["info"]["conn_info"] == {"name": "😀 \ufffd"}

    def test_connect_subscribes_to_listed_channels_only_if_the_client_may(self, server: RealtimeProcess) -> None:
        subs: dict[str, Any] = {name: {} for name in ("open", "$secret", "closed:a", "no:such", "personal#bob")}
        with server.connect(token=signed(sub="ann"), subs=subs) as client:
            assert set(client.connect_result["subs"]) == {"open", "personal#ann"}

    def test_join_events_need_no_presence_and_can_be_overridden(self, server: RealtimeProcess) -> None:
        quiet = {"joins:a": {"override": {"join_leave": {"value": False}}}}
        with server.connect(token=signed(sub="ann", channels=["joins:a"])) as ann:
            assert ann.push()["join"]["info"]["user"] == "ann"
            with server.connect(token=signed(sub="quiet", subs=quiet)):
                with server.connect(token=signed(sub="bob", channels=["joins:a"])):
                    assert ann.push()["join"]["info"]["user"] == "bob"
                assert ann.push()["leave"]["info"]["user"] == "bob"

    def test_only_listed_headers_of_the_connect_command_reach_the_webhook(
        self, server: RealtimeProcess, backend: WebhookBackend
    ) -> None:
        subscribe = {"subscribe": {"channel": "hooked:a"}}
        for headers, code in (({"x-tenant": "a", "X-User": "root"}, 0), ({"X-Tenant": "a\r\nX-User: b"}, 107)):
            assert outcome(server.url, {"connect": {"token": signed(sub="ann"), "headers": headers}}, subscribe) == code
        ((_, _, received),) = backend.requests
        assert received["X-Tenant"] == "a" and "X-User" not in received
        assert_logged(server, "webhooks.client_emulated_headers", action="header")

    @pytest.mark.parametrize(("channels", "code"), [(["$a"], 0), ([], 3010), (["$a", "$b"], 3010)])
    def test_refresh_with_other_channels_makes_the_client_reconnect(
        self, server: RealtimeProcess, channels: list[str], code: int
    ) -> None:
        refresh = {"refresh": {"token": signed(sub="ann", channels=channels)}}
        assert outcome(server.url, login(signed(sub="ann", channels=["$a"])), refresh) == code


class TestFinalOrTemporary:
    def test_expired_token_in_a_refresh_is_not_final(self, server: RealtimeProcess) -> None:
        assert outcome(server.url, login(), {"refresh": {"token": signed(-1, sub="ann")}}) == 3005
        with server.connect(token=signed(sub="ann")) as client:
            client.subscribe("$a", token=signed(sub="ann", channel="$a"))
            reply = client.command("sub_refresh", channel="$a", token=signed(-1, sub="ann", channel="$a"))
            assert reply["error"] == {"code": 109, "message": "token expired", "temporary": True}

    def test_npm_client_connects_once_its_token_becomes_valid(self, server: RealtimeProcess, npm: NpmClients) -> None:
        token = signed(sub="early", nbf=time.time() + 0.5)
        npm.client(server.url, token=token, minReconnectDelay=50, maxReconnectDelay=100).call("disconnect")

    def test_clients_give_up_on_a_token_with_an_unknown_namespace(
        self, server: RealtimeProcess, npm: NpmClients
    ) -> None:
        token = signed(sub="ann", channels=["no:such"])
        client = npm.idle_client(server.url, token=token)
        client.call("connect")
        assert client.wait("disconnected")["code"] == 102
        assert asyncio.run(python_disconnect_code(server.url, token)) == 102

    def test_clients_give_up_after_an_oversized_subscribe(self, server: RealtimeProcess, npm: NpmClients) -> None:
        client = npm.client(server.url, token=signed(sub="ann"))
        client.idle_subscription("a", data="x" * 5000).call("subscribe")
        client.wait("disconnected")
        assert asyncio.run(python_disconnect_code(server.url, signed(sub="ann"), data="x" * 5000)) == 3501

    @pytest.mark.parametrize("wire", ["sse/json", "http_stream/protobuf"])
    @pytest.mark.parametrize("size", [5000, 20_000])
    def test_oversized_emulation_request_ends_the_stream_for_good(
        self, server: RealtimeProcess, wire: str, size: int
    ) -> None:
        with WireClient(server.port, wire, token=signed(sub="ann")) as client:
            assert client.emulate(b" " * size, session=f"{client.connect_result['client']}.{'0' * 32}") == 413
            assert client.emulate(client.encode({"id": 9, "unsubscribe": {"channel": "a"}})) == 204
            assert client.receive()["id"] == 9
            assert client.emulate(b" " * size) == 413
            with pytest.raises(ClosedError, match="3501"):
                client.receive()

    @pytest.mark.parametrize("wire", ["sse/json", "http_stream/json", "http_stream/protobuf"])
    def test_oversized_connect_ends_the_stream_for_good(self, server: RealtimeProcess, wire: str) -> None:
        with pytest.raises(ClosedError, match="3501"):
            WireClient(server.port, wire, token="x" * 10_000)

    def test_jwks_outage_is_temporary_and_shown_by_readyz(self, tmp_path: Path, npm: NpmClients) -> None:
        def issued(key: int, kid: str) -> str:
            return jwt.encode({"sub": "ann"}, jwt.Key.load(rsa_key(key), "RS256"), headers={"kid": kid})

        with contextlib.closing(Issuer()) as issuer:
            issuer.mode = "fail"
            settings = (
                f"tokens: {{jwks_url: '{issuer.url}', jwks_refresh: 6s}}\nlog_format: json\n"
                f"collab: {{directory: {tmp_path}/documents}}\n"
            )
            server = UnreadyProcess(tmp_path, settings, workers=1)
            try:
                assert readiness(server) == 503
                with connect(f"ws://127.0.0.1:{server.port}/collab/plans?token={issued(0, 'a')}"):
                    assert_logged(server, "jwks_url cannot be fetched", action="editor", code=BUSY)
                client = npm.idle_client(server.url, token=issued(0, "a"), minReconnectDelay=50, maxReconnectDelay=100)
                client.call("connect")
                assert client.wait("error")["error"]["code"] == 100
                issuer.mode = "ok"
                client.wait("connected")
                client.call("disconnect")
                assert readiness(server) == 200

                issuer.mode = "fail"
                issuer.keys = [*issuer.keys, jwk(rsa_key(1), kid="b")]

                def is_reported() -> bool:
                    assert outcome(server.url, login(issued(1, "b"))) == 100
                    return "RealtimeKeysUnavailable" in str(server.get("/conditions"))

                eventually(is_reported, "a fetch has failed")
                assert outcome(server.url, login(issued(0, "a"))) == 0
                issuer.mode = "ok"
                eventually(lambda: outcome(server.url, login(issued(1, "b"))) == 0, "the new key is known")
                eventually(lambda: outcome(server.url, login(issued(1, "c"))) == 3500, "an unknown key is final")
            finally:
                server.stop()

    def test_only_connections_that_reply_to_a_ping_count_against_the_users_limit(
        self, server: RealtimeProcess, npm: NpmClients
    ) -> None:
        token = signed(sub="roaming")
        with contextlib.ExitStack() as stack:
            for _ in range(2):
                stack.enter_context(server.connect(token=token))
            base = f"http://127.0.0.1:{server.port}"
            options = {"transport": "http_stream", "emulationEndpoint": f"{base}/emulation"}
            stream = npm.client(f"{base}/connection/http_stream", token=token, **options)
            stack.callback(stream.call, "disconnect")
            silent_stream = stack.enter_context(WireClient(server.port, "sse/json", token=token))
            silent_socket = stack.enter_context(server.connect(token=token))
            with silent_socket.socket.protocol_mutex:  # The client library cannot process its input meanwhile.
                stack.enter_context(server.connect(token=token))
            with pytest.raises(ConnectionClosed, match="3012"):
                silent_socket.push()
            with pytest.raises(ClosedError, match="3012"):
                while True:
                    silent_stream.receive()
            assert_logged(server, "limits.user_connections", code=3012, user="roaming")
            stack.enter_context(server.connect(token=token))
            assert outcome(server.url, login(token)) == 3504

    def test_users_limit_spares_connections_whose_pong_is_delayed(
        self, server: RealtimeProcess, backend: WebhookBackend
    ) -> None:
        token = signed(sub="busy")
        with contextlib.ExitStack() as stack:
            stack.callback(backend.requests.clear)
            *_, paused = [stack.enter_context(server.connect(token=token)) for _ in range(5)]
            backend.released.clear()
            stack.callback(backend.released.set)
            # The server stops reading from a client that has this many unfinished commands.
            commands = [{"id": 2, "subscribe": {"channel": "hooked:a"}}] * (2 * WINDOW)
            for begin in range(0, len(commands), 64):
                paused.socket.send("\n".join(map(json.dumps, commands[begin : begin + 64])))
            eventually(lambda: backend.requests, "the webhook is called")
            assert outcome(server.url, login(token)) == 100
            backend.released.set()
            for _ in commands:
                paused._line()
            assert outcome(server.url, login(token)) == 3504

    @pytest.mark.full
    def test_connections_of_a_killed_node_do_not_count_against_the_users_limit(self, tmp_path: Path) -> None:
        with contextlib.ExitStack() as stack:
            redis = stack.enter_context(contextlib.closing(RedisServer(tmp_path)))
            settings = f"{TOKENS}limits: {{user_connections: 1}}\nredis: 'redis://127.0.0.1:{redis.port}'\n"
            survivor = RealtimeProcess(tmp_path, settings, workers=1, environment=ENVIRONMENT)
            stack.callback(survivor.stop)
            killed = RealtimeProcess(tmp_path, settings, workers=1, environment=ENVIRONMENT)
            with contextlib.ExitStack() as until_killed:
                until_killed.callback(killed.kill)
                first = stack.enter_context(killed.connect(token=signed(sub="ann")))
                assert outcome(survivor.url, login()) == 3504
                with Redis(port=redis.port) as store:  # The limit must also hold if the other node's clock is ahead.
                    store.hset("fastcore{:\0user ann}:present", first.connect_result["client"], str(2 * time.time_ns()))
                assert outcome(survivor.url, login()) == 3504
            # Until its lease expires, the node may only be cut off, so the user is told to try again.
            seen: list[int] = []

            def is_admitted() -> bool:
                seen.append(outcome(survivor.url, login()))
                return not seen[-1]

            eventually(is_admitted, "the user is admitted")
            assert set(seen) <= {0, 100, 111}
            with survivor.connect(token=signed(sub="ann")):
                assert outcome(survivor.url, login()) == 3504

    @pytest.mark.full
    def test_connections_of_a_killed_worker_do_not_count_against_the_users_limit(self, tmp_path: Path) -> None:
        server = RealtimeProcess(tmp_path, f"{TOKENS}limits: {{user_connections: 1}}\n", environment=ENVIRONMENT)
        try:
            with server.connect(token=signed(sub="ann")):
                (listed,) = server.get("/connections")
                os.kill(server.process.pid, signal.SIGSTOP)  # No new worker may clean up after the killed one.
                os.kill(int(listed["worker"].rpartition("-")[2]), signal.SIGKILL)
                assert outcome(server.url, login()) == 0
        finally:
            server.kill()

    @pytest.mark.full
    def test_users_limit_spares_a_client_that_is_reading_a_backlog(self, server: RealtimeProcess) -> None:
        token = signed(sub="slow")
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
        sock.connect(("127.0.0.1", server.port))
        with contextlib.ExitStack() as stack:
            for _ in range(4):
                stack.enter_context(server.connect(token=token))
            slow = stack.enter_context(Client(server.url, {"token": token}, sock=sock, max_queue=1))
            slow.subscribe("backlog")
            server.api("broadcast", channels=["backlog"] * 300, data="x" * 10_000)
            refusal = stack.enter_context(ThreadPoolExecutor()).submit(outcome, server.url, login(token))
            for _ in range(300):
                assert "pub" in slow.push()
                wait([refusal], 0.02)  # Read slowly until the new connection has been refused.
            assert refusal.result() in (100, 3504)
            assert "error" not in slow.command("unsubscribe", channel="backlog")

    @pytest.mark.full
    def test_client_that_reads_slowly_but_steadily_stays_connected(self, server: RealtimeProcess) -> None:
        """The socket's send buffer takes longer than `timeouts.write` to become writable again at this rate."""
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32 << 10)
        sock.connect(("127.0.0.1", server.port))
        with Client(server.url, {"token": signed(sub="ann")}, sock=sock, max_queue=1) as client:
            client.subscribe("steady")
            server.call("batch", {"commands": [{"publish": {"channel": "steady", "data": "x" * 10_000}}] * 600})
            for n, publication in enumerate(itertools.islice(client.publications("steady"), 600), 1):
                assert publication["offset"] == n
                time.sleep(0.1 if n < 130 else 0)
            assert "error" not in client.command("presence_stats", channel="steady")


class UnreadyProcess(RealtimeProcess):
    """A server that counts as started although `/readyz` fails."""

    def ready(self) -> bool:
        with contextlib.suppress(OSError):
            return bool(self.api("info"))
        return False


def readiness(server: RealtimeProcess) -> int:
    try:
        server.get("/readyz")
    except urllib.error.HTTPError as error:
        error.close()
        return error.code
    return 200


async def python_disconnect_code(url: str, token: str, **subscription: Any) -> int:
    """Connect with centrifuge-python, and return the code with which it stops reconnecting."""
    disconnected: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    class Events(centrifuge.ClientEventHandler):
        async def on_disconnected(self, ctx: centrifuge.DisconnectedContext) -> None:
            disconnected.set_result(ctx.code)

    client = centrifuge.Client(url, token=token, events=Events())
    try:
        await client.new_subscription("a", **subscription).subscribe()
        await client.connect()
        return await asyncio.wait_for(disconnected, SECONDS)
    finally:
        await client.disconnect()
        # The library closes its socket in a task of its own, which `asyncio.run` would cancel.
        while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
            assert not (await asyncio.wait(tasks, timeout=SECONDS))[1]
