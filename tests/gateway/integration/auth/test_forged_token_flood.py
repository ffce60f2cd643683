"""An address that sends forged tokens waits, so that other users do not. The tests compare the order of responses."""

import json
import time
from collections.abc import Callable, Iterator

import pytest

from tests.gateway.support import http2_frames as h2
from tests.gateway.support.process import Gateway
from tests.support.tokens import AUDIENCE, ISSUER, SECRET, pem, private, token

ATTACKER = "192.0.2.1"
OTHER = "192.0.2.2"
FLOOD = 100

Request = tuple[str, bytes]  # The client's address and its token.


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Gateway:
    keys = {"HS256": SECRET, "RS256": pem(private("RS256"))}
    providers = {
        alg: {"jwt": {"issuer": ISSUER, "audience": AUDIENCE, "keys": [{"alg": alg, "key": key.decode()}]}}
        for alg, key in keys.items()
    }
    routes = [{"path": f"/{alg}", "auth": alg, "respond": "ok"} for alg in keys]
    routes += [{"path": "/both", "auth": list(keys), "respond": "ok"}, {"path": "/open", "respond": "ok"}]
    settings = f"auth: {json.dumps({'providers': providers})}\nroutes: {json.dumps(routes)}\n"
    return start_shared_gateway(f'access_log: "off"\ntrusted_proxies: [127.0.0.1]\n{settings}', workers=1)


@pytest.fixture
def client(gateway: Gateway) -> Iterator[h2.Client]:
    with h2.Client(gateway.connect()) as client:
        yield client


def valid(alg: str, seconds: float = 600) -> bytes:
    return token(alg, exp=time.time() + seconds)  # The time makes each token distinct.


def forged(alg: str, count: int = FLOOD) -> list[Request]:
    signature = valid(alg).rpartition(b".")[2]
    signed = (token("HS256", header={"alg": alg}, jti=str(number)).rpartition(b".")[0] for number in range(count))
    return [(ATTACKER, each + b"." + signature) for each in signed]


def send(client: h2.Client, path: str, requests: list[Request]) -> list[int]:
    """Send the requests in one write, after one that shows that the worker has other users. Return their streams."""
    heads = [h2.request("/open")]
    heads += [h2.request(path, ("authorization", f"Bearer {t.decode()}"), ("x-forwarded-for", a)) for a, t in requests]
    streams = [client.new_stream() for _ in heads]
    client.wire.send(b"".join(map(client.head, streams, heads, strict=False)))
    return streams[1:]


def statuses(client: h2.Client, streams: list[int]) -> dict[int, int]:
    """Return the status of each stream, in the order of the responses."""
    heads = (client.until(lambda frame: frame.type == h2.HEADERS and frame.stream in streams) for _ in streams)
    return {head.stream: int(dict(head.fields)[":status"]) for head in heads}


@pytest.mark.parametrize("alg", ["RS256", "HS256"])
@pytest.mark.parametrize("repeats", [False, True], ids=["distinct", "repeated"])
def test_valid_user_overtakes_a_flood_and_nobody_is_refused(client: h2.Client, alg: str, repeats: bool) -> None:
    flood = forged(alg, 1) * FLOOD if repeats else forged(alg)
    streams = send(client, f"/{alg}", [*flood, (OTHER, valid(alg)), (ATTACKER, valid(alg))])
    *attack, other, neighbour = streams
    seen = statuses(client, streams)
    assert seen == dict.fromkeys(attack, 401) | {other: 200, neighbour: 200}
    order = list(seen)
    assert order.index(other) < order.index(attack[-1])
    assert alg != "HS256" or order.index(neighbour) < order.index(attack[-1])


def test_cached_token_from_the_address_of_a_flood_does_not_wait(client: h2.Client) -> None:
    known = ATTACKER, valid("RS256")
    statuses(client, send(client, "/RS256", [known]))
    streams = send(client, "/RS256", [*forged("RS256"), known])
    order = list(statuses(client, streams))
    assert order.index(streams[-1]) < order.index(streams[-2])


def test_signed_tokens_for_another_audience_are_delayed_too(gateway: Gateway, client: h2.Client) -> None:
    before = gateway.metrics()["auth_delayed_total"]
    requests = [("192.0.2.3", token("RS256", aud="other", jti=str(number))) for number in range(FLOOD // 4)]
    assert set(statuses(client, send(client, "/RS256", requests)).values()) == {401}
    assert gateway.metrics()["auth_delayed_total"] > before


@pytest.mark.parametrize(("path", "seconds", "status"), [("/RS256", -600, 401), ("/both", 600, 200)])
def test_expired_tokens_and_those_of_a_later_provider_cause_no_delay(
    gateway: Gateway, client: h2.Client, path: str, seconds: float, status: int
) -> None:
    before = gateway.metrics()["auth_delayed_total"]
    streams = send(client, path, [("192.0.2.4", valid("RS256", seconds)) for _ in range(FLOOD // 2)])
    assert set(statuses(client, streams).values()) == {status}
    assert gateway.metrics()["auth_delayed_total"] == before


def test_waiting_requests_are_served_after_others_have_left(gateway: Gateway, client: h2.Client) -> None:
    with h2.Client(gateway.connect()) as leaving:
        statuses(leaving, send(leaving, "/RS256", forged("RS256"))[:1])
        streams = send(client, "/RS256", forged("RS256"))
    for stream in streams[1::2]:
        client.send(h2.RST_STREAM, 0, stream, bytes(4))
    assert set(statuses(client, streams[::2]).values()) == {401}


@pytest.mark.parametrize("alg", ["RS256", "HS256"])
def test_new_token_is_verified_without_the_queue(gateway: Gateway, client: h2.Client, alg: str) -> None:
    before = gateway.metrics()["auth_verified_total"]
    assert set(statuses(client, send(client, f"/{alg}", [(OTHER, valid(alg))] * 3)).values()) == {200}
    metrics = gateway.metrics()
    assert (metrics["auth_verified_total"], metrics["auth_parked_total"]) == (before + 1, 0)
