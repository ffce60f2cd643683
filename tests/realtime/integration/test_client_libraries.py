"""One scenario suite for unmodified centrifuge-js and centrifuge-python, on each transport and encoding.

`make test` connects both libraries directly. `make test-full` adds the gateway and older releases.
"""

import contextlib
import itertools
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.realtime.support.client_host import RemoteClient
from tests.realtime.support.client_variants import (
    JS,
    JS_DIRECT,
    JS_GATEWAY,
    PYTHON_INSTALLED,
    PYTHON_OLDER,
    STREAMS,
    Deployment,
    Variant,
)
from tests.realtime.support.process import ALLOWED, OPEN, RealtimeProcess
from tests.realtime.support.tokens import ENVIRONMENT, TOKENS, signed
from tests.realtime.support.webhook_backend import WebhookBackend, greet
from tests.support.waiting import eventually

SHORT_TTL = 2.5  # `exp` is rounded down to a whole second, so such a token is valid for at least 1.5 seconds.
SETTINGS = f"""{OPEN}{TOKENS}\
compress: 1
user_channels: personal
namespaces:
  closed: {{}}
  users: {{allow_user_limited_channels: true}}
  cached: {{{ALLOWED}, force_recovery: true, force_recovery_mode: cache}}
  kept: {{{ALLOWED}, force_recovery: true}}
  delta: {{{ALLOWED}, force_recovery: true, allowed_delta_types: [fossil], delta_publish: true, allow_tags_filter: true}}
  optin: {{{ALLOWED}, force_recovery: true, allowed_delta_types: [fossil]}}
  tagged: {{{ALLOWED}, force_recovery: true, allow_tags_filter: true}}
"""
TEXT = {"text": "hé\n\u2028😀"}
QUICK = JS_DIRECT + PYTHON_INSTALLED
SLOW = JS_GATEWAY + PYTHON_OLDER
NAMES = (f"name{number:04}" for number in itertools.count())

each_group = pytest.mark.parametrize(
    "variants", [pytest.param(QUICK, id="quick"), pytest.param(QUICK + SLOW, id="all", marks=pytest.mark.full)]
)
"""Runs a test with all variants at once, because it waits for time to pass or because they interact."""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    with contextlib.closing(WebhookBackend()) as backend:
        backend.responses["/"] = greet
        settings = f"{SETTINGS}webhooks: {{rpc: {{url: '{backend.url}/', timeout: 4500ms}}}}\n"
        running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), settings, environment=ENVIRONMENT)
        yield running
        running.stop()


@pytest.fixture(scope="module")
def _deployment(server: RealtimeProcess, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    running = Deployment(server, tmp_path_factory.mktemp("clients"))
    yield running
    running.close()


@pytest.fixture
def deployment(_deployment: Deployment) -> Iterator[Deployment]:
    yield _deployment
    _deployment.disconnect_clients()


@pytest.fixture(params=[*QUICK, *(pytest.param(variant, marks=pytest.mark.full) for variant in SLOW)], ids=str)
def variant(request: pytest.FixtureRequest) -> Variant:
    return request.param  # type: ignore[no-any-return]


@pytest.fixture
def connect(deployment: Deployment, variant: Variant) -> Callable[..., RemoteClient]:
    return lambda **options: deployment.client(variant, **options)


@pytest.fixture
def name() -> str:
    """A name for the test's channels and users."""
    return next(NAMES)


Connect = Callable[..., RemoteClient]


def error_code(target: RemoteClient, method: str, *arguments: Any) -> int | None:
    with pytest.raises(OSError) as refusal:
        target.call(method, *arguments)
    return refusal.value.errno


def refusal_code(client: RemoteClient, channel: str, **options: Any) -> int:
    subscription = client.idle_subscription(channel, **options)
    subscription.call("subscribe")
    return int(subscription.wait("unsubscribed")["code"])


def document(version: int, text: str = "plain text") -> dict[str, Any]:
    """Return a payload that differs little from its other versions."""
    return {"version": version, "lines": [f"{text} {line}" for line in range(30)]}


def deltas(subscription: RemoteClient) -> int:
    """Return the number of publications that the library has reconstructed from a delta."""
    return int(subscription.call("deltaStats")["numDeltaPayloads"])


# --- Commands -------------------------------------------------------------------------------------------------------


def test_client_publication_is_delivered_with_sender_info_and_stored(connect: Connect, name: str) -> None:
    clients = connect(token=signed(sub="ann", info={"name": "Ann"})), connect()
    subscriptions = [client.subscribe(name) for client in clients]
    subscriptions[0].call("publish", TEXT)
    for subscription in subscriptions:
        received = subscription.wait("publication")
        assert (received["data"], received["offset"]) == (TEXT, 1)
        assert (received["info"]["user"], received["info"]["connInfo"]) == ("ann", {"name": "Ann"})
    history = subscriptions[1].call("history", {"limit": 10})
    assert [(item["data"], item["info"]["user"]) for item in history["publications"]] == [(TEXT, "ann")]
    assert history["offset"] == 1


def test_history_is_paged_in_both_directions(server: RealtimeProcess, connect: Connect, name: str) -> None:
    [epoch] = {server.api("publish", channel=name, data=[n])["epoch"] for n in range(1, 5)}
    subscription = connect().subscribe(name)

    def page(**options: Any) -> list[Any]:
        return [item["data"] for item in subscription.call("history", options)["publications"]]

    assert page(limit=-1) == [[1], [2], [3], [4]]
    assert page(limit=2, since={"offset": 1, "epoch": epoch}) == [[2], [3]]
    assert page(limit=2, reverse=True) == [[4], [3]]
    assert error_code(subscription, "history", {"limit": 1, "since": {"offset": 1, "epoch": "other"}}) == 112


def test_presence_and_join_leave_events_track_subscribers(connect: Connect, name: str) -> None:
    watcher = connect().subscribe(name, joinLeave=True)
    assert watcher.wait("join")["info"]["user"] == ""  # The watcher's own join event.
    guest = connect(token=signed(sub="ann", info=TEXT))
    guest_subscription = guest.subscribe(name)
    joined = watcher.wait("join")["info"]
    assert (joined["user"], joined["connInfo"]) == ("ann", TEXT)
    assert watcher.call("presenceStats") == {"numClients": 2, "numUsers": 2}
    present = watcher.call("presence")["clients"]
    assert sorted(item.get("user", "") for item in present.values()) == ["", "ann"]
    assert present[joined["client"]]["connInfo"] == TEXT
    guest_subscription.call("unsubscribe")
    assert watcher.wait("leave")["info"]["user"] == "ann"
    guest_subscription.call("subscribe")
    watcher.wait("join")
    guest.call("disconnect")
    assert watcher.wait("leave")["info"]["user"] == "ann"


def test_rpc_returns_the_webhooks_result_or_error_code(connect: Connect) -> None:
    client = connect(token=signed(sub="ann"))
    assert client.call("rpc", "greet", TEXT) == {"data": {"hello": TEXT, "user": "ann"}}
    codes = {"refuse": 103, "error": 1001, "fail": 100}
    assert {method: error_code(client, "rpc", method, {}) for method in codes} == codes


def test_subscription_to_forbidden_or_invalid_channel_is_rejected(connect: Connect) -> None:
    client = connect(token=signed(sub="ann"))
    codes = {
        **dict.fromkeys(["$room", "closed:x", "users:x#bob,eve", "personal#bob"], 103),
        **dict.fromkeys(["x" * 256, "ümlaut"], 107),
        "nowhere:x": 102,
    }
    assert {channel: refusal_code(client, channel) for channel in codes} == codes
    assert refusal_code(connect(), "users:x#") == 103


def test_restricted_channels_accept_only_the_authorized_user(connect: Connect) -> None:
    client = connect(token=signed(sub="ann"))
    client.subscribe("users:x#bob,ann")
    client.subscribe("$closed:x", token=signed(sub="ann", channel="$closed:x"))
    client.idle_subscription("$closed:y", token=signed(sub="bob", channel="$closed:y")).call("subscribe")
    assert client.wait("disconnected")["code"] == 3500  # Using another user's token ends the connection.


# --- Connections ----------------------------------------------------------------------------------------------------


def test_invalid_token_ends_the_connection_for_good(deployment: Deployment, variant: Variant) -> None:
    client = deployment.idle_client(variant, token="not.a.token")
    client.call("connect")
    assert client.wait("disconnected")["code"] == 3500


@pytest.mark.full
@each_group
def test_clients_refresh_tokens_before_they_expire(
    server: RealtimeProcess, deployment: Deployment, variants: list[Variant], name: str
) -> None:
    channel = f"$closed:{name}"

    def start(variant: Variant) -> tuple[RemoteClient, RemoteClient, list[float], list[float]]:
        lifetimes = [-5, SHORT_TTL, SHORT_TTL, 600]
        channel_lifetimes = [SHORT_TTL, 600]
        client = deployment.idle_client(variant, getToken=lambda _: signed(take(lifetimes), sub="ann"))
        client.call("connect")
        assert client.wait("error")["error"]["code"] == 109  # The first token has already expired.
        client.wait("connected")
        subscription = client.subscribe(
            channel, getToken=lambda context: signed(take(channel_lifetimes), sub="ann", channel=context["channel"])
        )
        return client, subscription, lifetimes, channel_lifetimes

    def take(lifetimes: list[float]) -> float:
        return lifetimes.pop(0) if lifetimes else 600

    started = [start(variant) for variant in variants]
    for variant, (client, subscription, *unused) in zip(variants, started, strict=True):
        eventually(lambda unused=unused: not any(unused), f"{variant} has refreshed its tokens")
        assert client.call("rpc", "greet", 1)["data"]["user"] == "ann"
        server.api("publish", channel=channel, data=str(variant))
        subscription.wait("publication", lambda event, variant=variant: event["data"] == str(variant))
        assert (client.count("connected"), subscription.count("subscribed")) == (1, 1), variant


def test_client_reconnects_only_after_non_terminal_close_code(
    server: RealtimeProcess, connect: Connect, variant: Variant, name: str
) -> None:
    client = connect(token=signed(sub=name))
    for code in (3011, 4001):
        server.api("disconnect", user=name, disconnect={"code": code, "reason": "gö"})
        event = client.wait(variant.interruption)
        assert (event["code"], event["reason"]) == (code, "gö")
        client.wait("connected")
    for code in (3501, 4500, 0):
        server.api("disconnect", user=name, disconnect={"code": code, "reason": "go"} if code else None)
        event = client.wait("disconnected")
        assert (event["code"], event["reason"]) == ((code, "go") if code else (3503, "force disconnect"))
        client.call("connect")
        client.wait("connected")


def test_client_reconnects_after_connection_expires(
    server: RealtimeProcess, connect: Connect, variant: Variant, name: str
) -> None:
    client = connect(token=signed(sub=name))
    server.api("refresh", user=name, expire_at=int(time.time()) - 60)
    assert client.wait(variant.interruption)["code"] == 3005
    client.wait("connected")
    server.api("refresh", user=name, expired=True)
    assert client.wait(variant.interruption)["code"] == 3005


def test_server_side_subscriptions_deliver_publications_including_those_missed_while_offline(
    server: RealtimeProcess, deployment: Deployment, variant: Variant, name: str
) -> None:
    kept = f"kept:{name}"
    added = f"kept:{name}-added"
    personal = f"personal#{name}"
    claims = {"channels": [name], "subs": {kept: {"info": {"role": "reader"}, "data": {"hi": 1}}}}
    relay = deployment.relay(variant)
    client = deployment.client(variant, relay.port, token=signed(sub=name, **claims))
    subscribed = {event["channel"]: event for event in (client.wait("subscribed") for _ in range(3))}
    assert set(subscribed) == {name, kept, personal}
    assert subscribed[kept]["data"] == {"hi": 1}
    server.api("publish", channel=personal, data="for you")
    assert client.data(1) == ["for you"]

    if not variant.is_older_python:
        server.api("subscribe", user=name, channel=added, data={"by": "the api"})
        assert client.wait("subscribed", lambda event: event["channel"] == added)["data"] == {"by": "the api"}
        server.api("publish", channel=added, data=1)
        assert client.data(1) == [1]
    removed = name if variant.is_older_python else added
    server.api("unsubscribe", user=name, channel=removed)
    assert client.wait("unsubscribed")["channel"] == removed

    server.api("publish", channel=kept, data=1)
    assert client.data(1) == [1]
    relay.cut()
    client.wait(variant.interruption)
    server.api("publish", channel=kept, data=2)
    relay.restore()
    again = client.wait("subscribed", lambda event: event["channel"] == kept)
    assert (again["wasRecovering"], again["recovered"]) == (True, True)
    assert client.data(1) == [2]


@pytest.mark.parametrize(("transport", "encoding"), STREAMS)
def test_emulation_requests_reach_sessions_on_every_worker(
    server: RealtimeProcess, deployment: Deployment, transport: str, encoding: str
) -> None:
    """One worker receives all emulation requests, because they share a connection."""
    reached = set()

    def connect_another() -> bool:
        client = deployment.client(Variant(JS, transport, encoding), pinEmulation=True)
        reached.add(server.get(f"/connections/{client.call('rpc', 'identify', None)['data']}")["worker"])
        return len(reached) == server.expected

    eventually(connect_another, "every worker has accepted a stream")


@pytest.mark.parametrize("proxied", [variant for variant in JS_GATEWAY if variant.transport != "websocket"], ids=str)
def test_gateway_forwards_each_stream_event_at_once(
    server: RealtimeProcess, deployment: Deployment, proxied: Variant, name: str
) -> None:
    subscription = deployment.client(proxied).subscribe(name)
    for data in ("small", "large" * 40_000, "small again"):
        server.api("publish", channel=name, data=data)
        assert subscription.data(1) == [data]


def test_gateway_does_not_log_the_token_of_an_sse_client(deployment: Deployment) -> None:
    deployment.client(Variant(JS, "sse", "json", "http1"), token=signed(sub="ann")).call("disconnect")
    assert deployment.gateway is not None
    assert deployment.gateway.access_of("/connection/sse")["query"] == "cf_connect=***"


@pytest.mark.full
@pytest.mark.parametrize("release", ["0.4.2", "0.5.0"])
def test_early_python_client_connects_and_publishes(deployment: Deployment, release: str, name: str) -> None:
    subscription = deployment.client(Variant(release, "websocket", "json")).subscribe(name)
    subscription.call("publish", "hello")
    assert [item["data"] for item in subscription.call("history", {"limit": 9})["publications"]] == ["hello"]


# --- Recovery -------------------------------------------------------------------------------------------------------


def test_publications_arrive_once_and_in_order_across_reconnects(
    server: RealtimeProcess, deployment: Deployment, variant: Variant, name: str
) -> None:
    relay = deployment.relay(variant)
    subscription = deployment.client(variant, relay.port).subscribe(name, recoverable=True)
    for n in range(30):
        if n % 10 == 5:
            relay.cut()
        if n % 10 == 8:
            relay.restore()
        server.api("publish", channel=name, data=[n])
    assert subscription.data(30) == [[n] for n in range(30)]


def test_recovery_reports_failure_if_a_missed_publication_has_been_removed(
    server: RealtimeProcess, deployment: Deployment, variant: Variant, name: str
) -> None:
    relay = deployment.relay(variant)
    subscription = deployment.client(variant, relay.port).subscribe(name, recoverable=True)
    server.api("publish", channel=name, data="old")
    assert subscription.data(1) == ["old"]
    relay.cut()
    subscription.wait("subscribing")
    server.api("publish", channel=name, data="missed")
    server.api("history_remove", channel=name)
    relay.restore()
    again = subscription.wait("subscribed")
    assert (again["wasRecovering"], again["recovered"]) == (True, False)
    server.api("publish", channel=name, data="newer")
    assert subscription.data(1) == ["newer"]


def test_new_subscriber_receives_the_latest_publication_if_the_recovery_mode_is_cache(
    server: RealtimeProcess, connect: Connect, name: str
) -> None:
    for price in (1, 2, 3):
        server.api("publish", channel=f"cached:{name}", data=price)
    subscription = connect().subscribe(f"cached:{name}")
    server.api("publish", channel=f"cached:{name}", data=4)
    assert subscription.data(2) == [3, 4]


# --- Delta compression and tag filters ------------------------------------------------------------------------------


def test_deltas_are_used_before_and_after_recovery(
    server: RealtimeProcess, deployment: Deployment, variant: Variant, name: str
) -> None:
    channel = f"delta:{name}"
    relay = deployment.relay(variant)
    server.api("publish", channel=channel, data=document(0))  # The client never sees this base.
    client = deployment.client(variant, relay.port)
    subscription = client.subscribe(channel, delta="fossil")

    def publish(*versions: int) -> list[Any]:
        for version in versions:
            server.api("publish", channel=channel, data=document(version))
        return [document(version) for version in versions]

    assert publish(1, 2, 3) == subscription.data(3)
    assert deltas(subscription) == 2
    for versions in ((4, 5, 6), ()):
        relay.cut()
        client.wait(variant.interruption)
        missed = publish(*versions)
        relay.restore()
        assert subscription.wait("subscribed")["recovered"]
        assert subscription.data(len(missed)) == missed
        before = deltas(subscription)
        assert publish(7, 8, 9) == subscription.data(3)
        assert deltas(subscription) >= before + 2
    assert [item["data"] for item in subscription.call("history", {"limit": 2})["publications"]] == publish(0, 1)


def test_deltas_preserve_non_ascii_text(server: RealtimeProcess, connect: Connect, name: str) -> None:
    """Neighboring characters share their first bytes in UTF-8, so a delta can begin or end inside a character."""
    subscription = connect().subscribe(f"delta:{name}", delta="fossil")
    base = document(0, 'Привет 世界 😀 "\\\n\u2028')
    sent = [
        {"head": base, "mark": mark, "tail": base} for mark in ("é", "è", "😀", "😁", "🙀", "世", "丗", "a", "b", "")
    ]
    for data in sent:
        subscription.call("publish", data)
    assert subscription.data(len(sent)) == sent
    assert deltas(subscription) >= 2


def test_deltas_are_used_only_where_the_namespace_and_the_publisher_ask_for_them(
    server: RealtimeProcess, connect: Connect, name: str
) -> None:
    client = connect()
    for channel, delta, expected in (
        (f"optin:{name}", True, 2),
        (f"optin:{name}-", False, 0),
        (f"kept:{name}", True, 0),
    ):
        subscription = client.subscribe(channel, delta="fossil")
        for version in range(3):
            server.api("publish", channel=channel, data=document(version), delta=delta)
        assert subscription.data(3) == [document(version) for version in range(3)]
        assert deltas(subscription) == expected


def test_tag_filter_applies_to_live_and_recovered_publications(
    server: RealtimeProcess, deployment: Deployment, variant: Variant, name: str
) -> None:
    channel = f"tagged:{name}"
    relay = deployment.relay(variant)
    ticker = {"key": "t", "cmp": "in", "vals": ["a", "ä"]}
    cheap = {"key": "price", "cmp": "lt", "val": "9.5"}
    client = deployment.client(variant, relay.port)
    subscription = client.subscribe(
        channel, tagsFilter={"op": "and", "nodes": [ticker, {"op": "not", "nodes": [cheap]}]}
    )
    matching = [{"t": "a", "price": "10"}, {"t": "ä"}]

    def publish() -> None:
        for tags in ({"t": "b"}, matching[0], {}, {"t": "a", "price": "9"}, matching[1], {"t": "b"}):
            server.api("publish", channel=channel, data="quote", tags=tags)

    def received() -> list[Any]:
        return [subscription.wait("publication")["tags"] for _ in matching]

    publish()
    assert received() == matching
    relay.cut()
    client.wait(variant.interruption)
    publish()
    relay.restore()
    assert subscription.wait("subscribed")["recovered"]
    assert received() == matching
    publish()
    assert received() == matching
    assert (subscription.count("publication"), subscription.count("subscribed")) == (6, 2)


def test_tag_filter_is_rejected_if_it_is_invalid_or_not_allowed(connect: Connect, name: str) -> None:
    client = connect()
    assert refusal_code(client, name, tagsFilter={"key": "t", "cmp": "eq", "val": "a"}) == 107
    assert refusal_code(client, f"tagged:{name}", tagsFilter={"key": "t", "cmp": "like", "val": "a"}) == 107


# --- Mixed clients --------------------------------------------------------------------------------------------------


@each_group
def test_clients_of_every_variant_share_a_channel(deployment: Deployment, variants: list[Variant], name: str) -> None:
    """Each variant subscribes with and without delta compression, and with a filter that accepts everything."""
    modes: list[dict[str, Any]] = [{}, {"delta": "fossil"}, {"tagsFilter": {"key": "t", "cmp": "nex"}}]
    subscriptions = [
        deployment.client(variant).subscribe(f"delta:{name}", **mode) for variant in variants for mode in modes
    ]
    sent = [{"from": f"größer {variant}", "common": str(document(0))} for variant in variants]
    for publisher, data in zip(subscriptions[:: len(modes)], sent, strict=True):
        publisher.call("publish", data)
    for subscription in subscriptions:
        assert subscription.data(len(sent)) == sent
    assert {deltas(subscription) for subscription in subscriptions[1 :: len(modes)]} == {len(sent) - 1}


@each_group
def test_protobuf_clients_exchange_binary_payloads(deployment: Deployment, variants: list[Variant], name: str) -> None:
    subscriptions = [
        deployment.client(variant).subscribe(f"delta:{name}", **mode)
        for variant in variants
        if variant.encoding == "protobuf"
        for mode in ({}, {"delta": "fossil"})
    ]
    sent = [{"hex": (bytes(range(256)) + bytes([n])).hex()} for n in range(len(subscriptions))]
    for publisher, data in zip(subscriptions, sent, strict=True):
        publisher.call("publish", data)
    for subscription in subscriptions:
        assert subscription.data(len(sent)) == sent
        assert [item["data"] for item in subscription.call("history", {"limit": -1})["publications"]] == sent
    assert {deltas(subscription) for subscription in subscriptions[1::2]} == {len(sent) - 1}
