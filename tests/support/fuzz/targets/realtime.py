"""The real-time server: every transport, the server API, Yjs, and webhooks that the fuzzer answers."""

import json
import re
import ssl
from collections.abc import Iterator
from functools import partial
from typing import Any
from urllib.parse import quote

from pycrdt import Array, Doc, Map, Text, create_update_message

from fastcore_client._shared import stream_grants
from tests.support.fragmenting import Pki
from tests.support.fuzz.conversation import RAW, REPEAT, SPLIT, STALL, Endpoint, connect, steps
from tests.support.fuzz.encodings import JSON, UPGRADE, encode_http1, encode_websocket, request, response, sign_tokens
from tests.support.fuzz.http_seeds import http_seeds
from tests.support.fuzz.target import SECRET, Seed, Target
from tests.support.ports import free_ports

ALLOWED = ", ".join(
    f"allow_{action}_for_{who}: true"
    for action in ("subscribe", "publish", "history", "presence")
    for who in ("client", "anonymous")
)
SETTINGS = f"""
workers: 1
anonymous: true
api_key: {SECRET}
audit_log: "off"
tokens: {{keys: [{{alg: HS256, key: '${{SECRET}}'}}]}}
origins: ["https://*.a.test"]
compress: 64
memory: {{ring: 1MB, history: 8MB, streams: 2MB}}
streams: {{max_bytes: 128KB, keep: 2s}}
collab: {{directory: documents, anonymous: write, clients: write, compact_after: 10, limits: {{document: 64KB}}}}
channels: {{{ALLOWED}, presence: true, join_leave: true, history_size: 5, history_ttl: 1m, allow_recovery: true,
  allowed_delta_types: [fossil], allow_tags_filter: true, allow_user_limited_channels: true}}
namespaces:
  latest: {{{ALLOWED}, history_size: 1, history_ttl: 1m, force_recovery: true, force_recovery_mode: cache, slow: latest}}
  recover: {{{ALLOWED}, history_size: 50, history_ttl: 1m, force_recovery: true, slow: recover}}
  hook: {{subscribe_webhook: true, publish_webhook: true}}
"""
DEFLATE = "Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits=15; server_no_context_takeover"
TEXT = "\x81"
BINARY = "\x82"
TOKEN = "<<{'sub':'user','exp':9999999999,'info':{},'channels':['b'],'subs':{'c':{'data':1}},'meta':{}}>>"
compact = partial(json.dumps, separators=(",", ":"))


def command(name: str, /, **fields: Any) -> str:
    return TEXT + compact({"id": 1, name: fields})


def api(name: str, /, **fields: Any) -> bytes:
    return steps("c", request(f"/api/{name}", f"X-API-Key: {SECRET}", body=compact(fields)))


def read_events(kind: stream_grants.Kind, name: str, *fields: str) -> str:
    """Return the request of a reader of server-sent events, as a proxy sends it."""
    grant = stream_grants.Grant(kind, name, expires_at=9999999999)
    return request(stream_grants.sign(grant, SECRET.encode()), *fields)


def protobuf(number: int, content: str = "") -> str:
    """Return a length-prefixed command with the ID 1, in which the field `number` holds `content`."""
    return f"{len(content) + 4:c}\x08\1{number << 3 | 2:c}{len(content):c}{content}"


def yjs_update() -> bytes:
    document = Doc(
        {"text": (text := Text("héllo")), "map": Map({"a": Array([1.5, None, b"b", {"c": "d"}])})}, client_id=1
    )
    text.format(0, 1, {"bold": True})
    del text[4:5]
    return document.get_update()


class Realtime(Target):
    identifier = rb'"session":"[^"]*","node":"[^"]*"|"node":"[^"]*","session":"[^"]*"|"epoch":"[^"]*"'

    def start(self) -> None:
        [port] = free_ports(1)
        (backend, accept) = self.listen()
        hooks = {
            name: {"url": f"http://127.0.0.1:{backend}/", "timeout": "4s"} for name in ("subscribe", "publish", "rpc")
        }
        control = self.launch_service("realtime", f"listen: 127.0.0.1:{port}\nwebhooks: {hooks}{SETTINGS}")
        # These servers have the settings that exclude those of the first: Redis, PostgreSQL, TLS, and logins by webhook.
        (secure, guarded) = free_ports(2)
        pki = Pki(self.directory)
        self.launch_service(
            "realtime",
            f"listen: 127.0.0.1:{secure}\ntls: {{certificate: {pki.pem}, key: {pki.pem}}}\n"
            f"redis: {{url: '{self.launch_redis()}'}}\nwebhooks: {hooks | {'connect': hooks['rpc']}}"
            + re.sub("(?m)^(anonymous|collab):.*", "", SETTINGS),
        )
        self.launch_with_postgres(
            "realtime",
            f"listen: 127.0.0.1:{guarded}\nworkers: 1\nanonymous: true\ncollab: {{store: $STORE, compact_after: 10}}\n"
            f"webhooks: {{collab: {hooks['rpc']}}}",
        )
        self._room = 0

        def websocket(path: str, *fields: str, port: int = port, tls: ssl.SSLContext | None = None) -> Endpoint:
            return Endpoint(
                lambda: connect(port, tls, first=request(path.format(self._room), *UPGRADE, *fields).encode()),
                lambda payload: encode_websocket(sign_tokens(payload)),
            )

        self.endpoints = {
            "w": websocket("/connection/websocket"),
            "z": websocket("/connection/websocket", DEFLATE),
            "p": websocket("/connection/websocket", "Sec-WebSocket-Protocol: centrifuge-protobuf"),
            "y": websocket("/collab/room{}"),
            "s": websocket("/connection/websocket", port=secure, tls=pki.client()),
            "t": websocket("/collab/room{}", port=guarded),
            "c": Endpoint(partial(connect, port), lambda payload: encode_http1(sign_tokens(payload))),
            "h": Endpoint(partial(connect, secure, pki.client()), encode_http1),
            "m": Endpoint(partial(connect, control), encode_http1),
            "x": Endpoint(accept, encode_http1),
        }

    def reset(self) -> None:
        self._room += 1

    def seeds(self) -> Iterator[Seed]:
        login = command("connect", token=TOKEN, name="js")
        subscribe = command("subscribe", channel="a", join_leave=True)
        subscribed = steps("w", login, subscribe)
        publish = command("publish", channel="a", data={"text": "hello " * 20})
        yield subscribed + steps("z", login, subscribe, "\xc1" + publish[1:], action=SPLIT), b"hello"
        yield steps("w", '\1{"id":1,', "\x89ping", '\x80"connect":{}}\n{}', "\x8a", "\x88\3\xe8bye"), b"\x8a\4ping"
        for name in ("presence", "presence_stats", "history", "unsubscribe"):
            yield subscribed + steps("w", command(name, channel="a")), f'"{name}"'.encode()
        recover = TEXT + '{"id":2,"subscribe":{"channel":"a","recover":true,"recoverable":true,"offset":1,$ID}}'
        yield (
            steps("w", login, publish, command("history", channel="a", limit=2, reverse=True), recover),
            b"was_recovering",
        )
        tagged = api("publish", channel="a", data="tagged " * 9, tags={"k": "1"}, delta=True)
        tag_filter = {
            "op": "and",
            "nodes": [{"key": "k", "cmp": "gte", "val": "1"}, {"key": "k", "cmp": "in", "vals": ["1"]}],
        }
        for options in ({"delta": "fossil"}, {"tf": tag_filter}):
            yield steps("w", login, command("subscribe", channel="a", **options)) + tagged * 2, b"tagged"
        private = {"channel": "$a", "token": "<<{'sub':'user','channel':'$a','exp':9999999999}>>"}
        yield (
            steps(
                "w",
                login,
                command("subscribe", **private),
                command("sub_refresh", **private),
                command("refresh", token=TOKEN),
            ),
            b'"refresh"',
        )
        yield (
            steps("w", login, command("subscribe", channel="a#user")),
            b'"subscribe"',
        )
        for channel in ("a", "latest:a"):
            flood = steps("W", login) + steps("W", command("publish", channel=channel, data="$FILL" * 3), action=REPEAT)
            yield steps("w", login, command("subscribe", channel=channel), action=STALL) + flood + steps("w"), b"xxxx"
        for channel in ("a", "latest:a", "recover:a"):  # Subscribers of each kind fall behind by more than the ring.
            joined = steps("w", login, command("subscribe", channel=channel), action=STALL)
            joined += steps("z", login, command("subscribe", channel=channel), action=STALL)
            joined += steps(
                "p", BINARY + protobuf(4), BINARY + protobuf(5, f"\n{len(channel):c}{channel}"), action=STALL
            )
            flood = (
                steps("W", login) + steps("W", command("publish", channel=channel, data="$FILL" * 3), action=REPEAT) * 4
            )
            yield joined + flood + steps("w") + steps("z") + steps("p"), b"xxxx"
        for name, answer in (
            ("subscribe", {"result": {"data": "hooked", "info": {}, "override": {"presence": {"value": True}}}}),
            ("publish", {"error": {"code": 400, "message": "hooked", "temporary": True}}),
            ("rpc", {"disconnect": {"code": 4000, "reason": "hooked"}}),
        ):
            call = command(name, channel="hook:a", method="m", data=1)
            yield steps("w", login, call) + steps("x", response("Connection: close", body=compact(answer))), b"hooked"
        binary = (
            protobuf(4),
            protobuf(5, "\n\1a"),
            protobuf(7, "\n\1a\x12\3\xffpb"),
            protobuf(8, "\n\1a"),
            protobuf(10, "\n\1a\x38\2"),
        )
        yield subscribed + steps("p", *(BINARY + each for each in binary)), b"\xffpb"
        yield from self._http_seeds(subscribe[1:], tagged)
        yield from self._api_seeds(subscribed)
        yield from self._event_seeds(tagged)
        for letter in "ch":
            yield from http_seeds(letter, "/api/publish", compact({"channel": "a", "data": 1}), f"X-API-Key: {SECRET}")
        update = b"\x82" + create_update_message(yjs_update())
        awareness = BINARY + '\1\x0b\1\1\1\7{"a":1}'
        yield (
            steps("Y", BINARY + "\0\0\1\0") + steps("y", update, awareness, BINARY + "\3", BINARY + "\0\0\3\1\1\2"),
            b"bold",
        )
        # An update that waits for `update`, and splits a surrogate pair. Its ten successors cause a compaction.
        edits = [b"\1\2\2\0\x84\1\0\4\xf0\x9f\x98\x80\x82\2\1\2\2{}\4true\1\2\1\1\2"]
        edits += [b"\1\1\3%c\4\1\4text\2!%d\0" % (2 * number, number) for number in range(10)]
        first, *later = (b"\x82" + create_update_message(edit) for edit in edits)
        yield steps("y", first, update, *later, BINARY + "\0\0\3\1\2\1"), b"!9"
        result = {"user": "u", "expire_at": 9999999999, "channels": ["b"], "access": "write"}
        granted = steps("x", response("Connection: close", body=compact({"result": result})))
        queries = command("history", channel="a", limit=2), command("presence", channel="a")
        yield steps("s", command("connect", data=1)) + granted + steps("s", subscribe, publish, *queries), b'"presence"'
        yield steps("t") + granted + steps("t", update, BINARY + "\0\0\1\0"), b"bold"
        editor = steps("C", request("/collab/room?token=<<{'sub':'user'}>>", *UPGRADE)) + steps(
            "C", encode_websocket(update), action=RAW
        )
        write = api("collab_write", room="room", update="AAA=")
        yield (
            editor + write + api("collab_read", room="room") + api("collab_list") + api("collab_remove", room="room"),
            b'"room"',
        )

    def _http_seeds(self, subscribe: str, publication: bytes) -> Iterator[Seed]:
        login = command("connect")[1:]
        origin = "Origin: https://b.a.test"
        emulation = steps("c", request("/emulation", origin, body=f'{{$ID,"data":{compact(subscribe)}}}'))
        for stream in (
            request("/connection/http_stream", origin, body=login),
            request(f"/connection/sse?cf_connect={quote(login)}"),
        ):
            yield steps("C", stream) + emulation + publication, b" 204 "
        binary = "Content-Type: application/octet-stream"
        yield (
            steps("C", request("/connection/http_stream", binary, body=protobuf(4)))
            + steps("c", request("/emulation", binary, body="\n\1n\x12\1s\x1a\1\0")),
            b" 200 ",
        )
        yield (
            steps("c", request("/emulation", origin, "Access-Control-Request-Method: POST", method="OPTIONS")),
            b"b.a.test",
        )
        handshake = request("/connection/websocket?cf_ws_frame_ping_pong=true", *UPGRADE, DEFLATE, origin)
        yield steps("c", handshake, "\x89\x81abcde"), b"\x8a\1\4"

    def _event_seeds(self, publication: bytes) -> Iterator[Seed]:
        events = ["one\r\ntwo", {"event": "named", "data": "$FILL"}, "streamed"]
        written = api("stream_write", batches=[{"name": "s", "attempt": 1, "events": events, "outcome": "success"}])
        again = api("stream_write", batches=[{"name": "s", "attempt": 2, "events": events, "outcome": "failed"}])
        yield steps("C", read_events("named", "s")) + written + again + steps("C"), b"streamed"
        owned = api("stream_write", batches=[{"name": "j", "job": "j", "attempt": 2, "events": events}])
        resumed = read_events("job", "j", "Last-Event-ID: 0123abcd-9", "Origin: https://b.a.test")
        yield owned + steps("C", resumed) + owned + steps("C"), b"event: reset"
        yield steps("c", read_events("job", "j", "Last-Event-ID: end")), b" 204 "
        yield steps("C", read_events("channel", "a")) + publication + steps("C"), b"data: tagged"
        yield steps("c", read_events("channel", "a", "Last-Event-ID: 0123abcd-1")) + publication, b"event: gone"
        yield publication + steps("c", read_events("history", "a")), b"event: reset"
        flood = (
            steps("W", command("connect"))
            + steps("W", command("publish", channel="a", data="$FILL" * 3), action=REPEAT) * 4
        )
        yield steps("c", read_events("channel", "a"), action=STALL) + flood + steps("c"), b"data: xxxx"

    def _api_seeds(self, subscribed: bytes) -> Iterator[Seed]:
        for call in (
            api("broadcast", channels=["a", "b"], b64data="/w==", idempotency_key="k", version=1, version_epoch="e"),
            api("subscribe", user="user", channel="d", info={}, expire_at=9999999999),
            api("unsubscribe", user="user", channel="a"),
            api("disconnect", user="user", whitelist=["c"], disconnect={"code": 4000, "reason": "r"}),
            api("refresh", user="user", expire_at=9999999999),
            api("history", channel="a", limit=-1) + api("history_remove", channel="a"),
            api("channels", pattern="[a-c]*") + api("batch", commands=[{"presence": {"channel": "a"}}, {"info": {}}]),
            steps("c", request(f"/api?api_key={SECRET}", body='{"method":"presence_stats","params":{"channel":"a"}}')),
        ):
            yield subscribed + call, b'"result"'
        key = f"Authorization: Bearer {SECRET}"
        pages = (request(path, key) for path in ("/channels?pattern=a*", "/channels/a", "/connections?user=user"))
        publish = request("/channels/a/publish", key, JSON, body='{"data":"published"}')
        yield (
            subscribed + steps("m", *pages, publish, request("/users/user/connections", key, JSON, method="DELETE")),
            b"published",
        )
