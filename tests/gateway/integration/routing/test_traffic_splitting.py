"""Traffic splitting between upstreams: weights, sticky keys, and interaction with other route settings."""

from collections import Counter
from collections.abc import Callable, Iterator

import pytest

from fastcore_services.gateway.config import load_settings
from tests.gateway.support.config_api import put
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.issuers import ISSUER, Issuer, bearer, make_token
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream

SETTINGS = """\
access_log: "-"
cache: {{memory: 16MB}}
auth: {{providers: {{main: {{jwt: {{issuer: '{issuer}', audience: api, jwks_url: '{url}'}}}}}}}}
upstreams:
  old: {{targets: ['{old}']}}
  new: {{targets: ['{new}']}}
  dead: {{targets: ['127.0.0.1:{dead}'], retries: {{attempts: 0}}}}
routes:
  - {{name: third, path: /third, split: [{{upstream: old, weight: 2}}, new]}}
  - {{path: /none, split: [old, {{upstream: dead, weight: 0}}]}}
  - {{path: /ip, split: {{by: client_ip, shares: [old, new]}}}}
  - {{path: /header, split: {{by: "header:X-Team", shares: [old, new]}}}}
  - {{path: /cookie, split: {{by: "cookie:id", shares: [old, new]}}}}
  - {{path: /query, split: {{by: "query:id", shares: [old, new]}}}}
  - {{path: /user, auth: main, split: {{by: user, shares: [old, new]}}}}
  - {{path: /dead, split: [{{upstream: dead}}], response_headers: {{set: {{X-Route: dead}}}}}}
  - {{path: /cached, cache: {{default_ttl: 1m}}, split: [old, new]}}
"""


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Gateway]:
    def named(name: bytes) -> Callable[[Wire], None]:
        def serve(wire: Wire) -> None:
            while True:
                wire.read_request()
                wire.send(build_response(name))

        return serve

    issuer = Issuer()
    old = RawUpstream().serve(named(b"old"))
    new = RawUpstream().serve(named(b"new"))
    yield start_shared_gateway(
        SETTINGS.format(issuer=ISSUER, url=issuer.url, old=old.address, new=new.address, dead=free_ports(1)[0])
    )
    issuer.close()
    for upstream in (old, new):
        upstream.close()


def count_by_upstream(gateway: Gateway, times: int, path: str, *lines: str, source: str = "") -> Counter[bytes]:
    counts: Counter[bytes] = Counter()
    with gateway.connect(source) as wire:
        for _ in range(times):
            wire.send(get(path, *lines))
            counts[wire.read_response().body] += 1
    return counts


@pytest.mark.full
def test_traffic_is_split_in_proportion_to_weights(gateway: Gateway) -> None:
    """A third of 3,000 requests is 1,000 with a standard deviation of 26. The test allows five deviations."""
    counts = count_by_upstream(gateway, 3000, "/third")
    assert counts.total() == 3000
    assert abs(counts[b"new"] - 1000) < 130
    line = gateway.access_of("/third")
    assert line["route"] == "third"
    assert line["upstream"].partition("/")[0] in ("old", "new")


def test_upstream_with_zero_weight_gets_no_traffic(gateway: Gateway) -> None:
    assert count_by_upstream(gateway, 200, "/none") == {b"old": 200}


@pytest.mark.parametrize(
    ("path", "with_value"),
    [
        ("/header", lambda value: ("/header", [f"X-Team: {value}"])),
        ("/cookie", lambda value: ("/cookie", [f"Cookie: a=b; id={value}"])),
        ("/query", lambda value: (f"/query?id={value}", [])),
        ("/user", lambda value: ("/user", [bearer(make_token(sub=value))])),
    ],
)
def test_same_sticky_key_always_selects_same_upstream(
    gateway: Gateway, path: str, with_value: Callable[[str], tuple[str, list[str]]]
) -> None:
    assignments = Counter[bytes]()
    for number in range(40):
        target, lines = with_value(f"someone-{number}")
        counts = count_by_upstream(gateway, 4, target, *lines)
        assert len(counts) == 1, counts
        assignments.update(counts.keys())
    assert min(assignments[b"old"], assignments[b"new"]) > 5


def test_split_is_random_without_sticky_key(gateway: Gateway) -> None:
    for path in ("/header", "/cookie", "/query"):
        assert len(count_by_upstream(gateway, 60, path)) == 2


def test_split_by_client_ip_is_sticky(gateway: Gateway) -> None:
    assignments = [count_by_upstream(gateway, 4, "/ip", source=f"127.0.7.{number}") for number in range(1, 31)]
    assert all(len(counts) == 1 for counts in assignments)
    assert {name for counts in assignments for name in counts} == {b"old", b"new"}


def test_traffic_split_route_adds_its_response_headers_to_the_502_for_an_unreachable_upstream(gateway: Gateway) -> None:
    response = gateway.request(get("/dead"))
    assert (response.status, response["x-route"]) == (502, "dead")
    assert gateway.access_of("/dead")["error"] == "connect"


def test_traffic_split_serves_responses_from_both_upstreams_when_caching_is_enabled(gateway: Gateway) -> None:
    assert set(count_by_upstream(gateway, 50, "/cached")) == {b"old", b"new"}


def test_clients_assigned_to_an_upstream_stay_on_it_when_its_weight_is_raised(
    start_gateway: Callable[..., Gateway],
) -> None:
    old = RawUpstream()
    new = RawUpstream()
    for upstream, name in ((old, b"old"), (new, b"new")):

        def serve(wire: Wire, name: bytes = name) -> None:
            while True:
                wire.read_request()
                wire.send(build_response(name))

        upstream.serve(serve)

    def text(weight: int) -> str:
        shares = f"[{{upstream: new, weight: {weight}}}, {{upstream: old, weight: {100 - weight}}}]"
        return (
            f"upstreams: {{old: {{targets: ['{old.address}']}}, new: {{targets: ['{new.address}']}}}}\n"
            f"routes: [{{path: /, split: {{by: 'query:id', shares: {shares}}}}}]\n"
        )

    gateway = start_gateway(text(0), token=True)
    migrated: set[int] = set()
    for weight in (0, 10, 50, 100):
        assert put(gateway, text(weight))[0] == 200
        now = {number for number in range(100) if count_by_upstream(gateway, 1, f"/?id={number}")[b"new"]}
        assert migrated <= now
        migrated = now
        assert abs(len(now) - weight) < 25
    assert len(migrated) == 100
    old.close()
    new.close()


@pytest.mark.parametrize(
    ("route", "problem"),
    [
        ("{path: /, split: [a, c]}", "routes[0].split.shares[1].upstream: unknown upstream 'c'"),
        ("{path: /, split: [{upstream: a, weight: 0}]}", "routes[0].split: at least one weight must be greater than 0"),
        ("{path: /, split: []}", "routes[0].split.shares: the number of items must be at least 1"),
        ("{path: /, split: [a], upstream: a}", "routes[0].split: split conflicts with upstream"),
        ("{path: /, split: {by: user, shares: [a]}}", "routes[0].split.by: splitting by user requires `auth`"),
        ("{path: /, split: {by: path, shares: [a]}}", "routes[0].split.by: split.by must be random, client_ip"),
        ("{path: /, split: {by: 'header', shares: [a]}}", "must include the header name"),
    ],
)
def test_invalid_split_settings_are_rejected(route: str, problem: str) -> None:
    text = f"upstreams: {{a: {{targets: ['127.0.0.1:1']}}}}\nroutes: [{route}]\n"
    problems = [str(message) for message in load_settings("g.yaml", text=text).problems]
    assert any(problem in message for message in problems), problems
