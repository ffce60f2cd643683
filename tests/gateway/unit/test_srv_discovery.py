"""SRV records become endpoints with their ports, weights and priorities (RFC 2782)."""

import contextlib
import socket
from collections.abc import Callable, Iterator

import gevent
import gevent.queue
import pytest

from fastcore._internal.proxy import Endpoint
from fastcore.shm import Region
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.model import Target, Upstream
from fastcore_services.gateway.config.target_address import Service
from fastcore_services.gateway.upstreams import resolver, srv_queries
from fastcore_services.gateway.upstreams.instances import Instance, list_endpoints
from fastcore_services.gateway.upstreams.shared_answers import Answer, SharedAnswers
from tests.gateway.support.dns_server import DnsServer
from tests.support.waiting import SECONDS

WEB = Service("web.test")


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[DnsServer]:
    monkeypatch.setattr(srv_queries, "SERVER_SECONDS", SECONDS)
    monkeypatch.setattr(srv_queries, "QUERY_SECONDS", SECONDS)
    with contextlib.closing(DnsServer()) as server:
        server.replace_system_servers(monkeypatch, "svc.cluster.local")
        yield server


def addresses(answer: Answer) -> list[tuple[str, int]]:
    return [(instance.ip, instance.port) for instance in answer.instances]


def discover(service: Service = WEB) -> Answer:
    return resolver.discover(service, Answer([]))


# --- Syntax ---


@pytest.mark.parametrize(
    ("text", "canonical", "host"),
    [
        ("srv:web.service.consul", "", "web.service.consul"),
        ("srv:_web._tcp.service.dc2.consul.", "", "web.service.dc2.consul"),
        ("srv:_http._tcp.web.shop.svc.cluster.local", "", "web.shop.svc.cluster.local"),
        ("srv://consul:8600/web", "", "web"),
        ("srv://10.0.0.2/web", "srv://10.0.0.2:53/web", "web"),
        ("srv://[::1]/web", "srv://[::1]:53/web", "web"),
        ("srv:8000", "", "srv"),
    ],
)
def test_target_has_a_canonical_form_and_a_host_name(text: str, canonical: str, host: str) -> None:
    target = Target.model_validate({"address": text})
    assert target.model_dump(mode="json")["address"] == (canonical or text)
    assert target.address.host == host


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("srv:", "names no service"),
        ("srv://web.service.consul", "names no service: write srv:NAME"),
        ("srv:web:80", "must not have a port"),
        ("srv:web..consul", "not a valid DNS name"),
        ("srv:///web", "the DNS server must be a host name or an IP address"),
        ("srv://consul:99999/web", "the port must be a number from 1 to 65535"),
        ("srv://ann:secret@consul/web", "must not contain a user name or password"),
        ("_http._tcp.web", "write srv:_http._tcp.web"),
    ],
)
def test_invalid_target_is_rejected_with_its_location(text: str, message: str) -> None:
    (problem,) = load_settings("g.yaml", text=f"upstreams:\n  u: {{targets: ['{text}']}}", environ={}).problems
    assert str(problem).startswith("g.yaml:2:17: upstreams.u.targets[0]")
    assert message in str(problem)
    assert "secret" not in str(problem)


# --- Queries ---


def test_addresses_in_the_additional_section_need_no_lookup_and_limit_the_ttl(server: DnsServer) -> None:
    server.publish(
        "web.test 60 SRV 1 2 81 a.test",
        "web.test 60 SRV 3 4 82 a.test",
        additional=("a.test 7 A 10.0.0.1", "a.test 60 AAAA ::1", "a.test 0 TXT ignored", "other.test 0 A 10.0.0.9"),
    )
    answer = discover()
    assert answer.instances == [
        Instance("10.0.0.1", 81, 1, 2, "a.test"),
        Instance("10.0.0.1", 82, 3, 4, "a.test"),
        Instance("::1", 81, 1, 2, "a.test"),
        Instance("::1", 82, 3, 4, "a.test"),
    ]
    assert answer.ttl == 7
    assert server.asked == ["web.test"]


def test_other_hosts_are_looked_up_and_an_unknown_one_is_left_out(server: DnsServer) -> None:
    server.publish(
        "web.test 60 SRV 0 0 81 a.test",
        "web.test 60 SRV 0 0 82 gone.test",
        "a.test 60 A 10.0.0.1",
        "a.test 9 AAAA ::1",
    )
    answer = discover()
    assert addresses(answer) == [("10.0.0.1", 81), ("::1", 81)]
    assert answer.ttl == 0, "the unknown host must be asked for again soon"


def test_host_whose_lookup_gets_no_reply_keeps_its_addresses_while_the_others_change(
    server: DnsServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    real_query_host = srv_queries._query_host

    def query_host(client: object, name: object) -> srv_queries.HostAnswer:
        if str(name) == "silent.test.":
            raise srv_queries.NoReplyError
        return real_query_host(client, name)

    def ask_system(host: str) -> list[str]:
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(srv_queries, "_ask_system", ask_system)
    monkeypatch.setattr(srv_queries, "is_refused", lambda host: host == "refused.test")
    monkeypatch.setattr(srv_queries, "_query_host", query_host)
    hosts = ("a.test", "unreachable.test", "refused.test", "silent.test")
    server.publish(*(f"web.test 0 SRV 0 0 80 {host}" for host in hosts), "a.test 0 A 10.0.0.9")
    server.failing.update(hosts[1:])
    last = Answer([Instance(f"10.0.0.{number}", 80, host=host) for number, host in enumerate(hosts)])
    assert addresses(resolver.discover(WEB, last)) == [("10.0.0.1", 80), ("10.0.0.3", 80), ("10.0.0.9", 80)]


def test_kubernetes_name_is_completed_with_a_search_domain(server: DnsServer) -> None:
    server.publish("_http._tcp.web.shop.svc.cluster.local 5 SRV 0 100 80 a.test", "a.test 5 A 10.0.0.1")
    assert addresses(discover(Service("_http._tcp.web.shop"))) == [("10.0.0.1", 80)]


@pytest.mark.parametrize(("has_tcp", "udp_bytes_max"), [(True, 1232), (False, 65_535)])
def test_large_answer_is_complete_over_tcp_or_else_udp(server: DnsServer, has_tcp: bool, udp_bytes_max: int) -> None:
    server.has_tcp = has_tcp
    server.udp_bytes_max = udp_bytes_max
    ports = range(1, 201)
    server.publish(*(f"web.test 0 SRV 0 0 {port} a.test" for port in ports), "a.test 0 A 10.0.0.1")
    assert addresses(discover()) == [("10.0.0.1", port) for port in ports]


@pytest.mark.parametrize(
    "record",
    ["other.test 60 A 10.0.0.1", "web.test 60 A 10.0.0.1", "web.test 60 SRV 0 0 80 .", "web.test 60 SRV 0 0 0 a.test"],
)
def test_answer_without_a_usable_record_removes_the_instances(server: DnsServer, record: str) -> None:
    server.publish(record, additional=("a.test 60 A 10.0.0.1", ". 60 A 10.0.0.1"))
    answer = resolver.discover(WEB, Answer([Instance("10.0.0.1", 80)], held_until=float("inf")))
    assert answer.instances == []
    assert answer.ttl == 0


@pytest.mark.parametrize(("ttl", "kept"), [(0, []), (60, [("10.0.0.1", 80)])])
def test_error_reply_removes_the_instances_once_their_ttl_has_ended(
    server: DnsServer, ttl: int, kept: list[tuple[str, int]]
) -> None:
    server.publish(f"web.test {ttl} SRV 0 0 80 a.test", "a.test 60 A 10.0.0.1")
    last = discover()
    server.failing.add("web.test")
    answer = resolver.discover(WEB, last)
    assert addresses(answer) == kept
    assert "SERVFAIL" in answer.problem


def test_instances_are_kept_while_the_dns_does_not_reply(server: DnsServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(srv_queries, "QUERY_SECONDS", 0.02)
    server.silent.add("web.test")
    assert addresses(resolver.discover(WEB, Answer([Instance("10.0.0.1", 80)]))) == [("10.0.0.1", 80)]


# --- Endpoints ---


@pytest.mark.parametrize(
    ("factor", "weights", "expected"),
    [
        (1, [0, 0], [1, 1]),
        (1, [0, 65535], [1, 65535]),
        (3, [1, 2], [3, 6]),
        (1000, [0, 13107, 65535], [1, 13107, 65535]),
        (0, [0, 5], [0, 0]),
    ],
)
def test_weight_is_that_of_the_record_times_that_of_the_target(
    factor: int, weights: list[int], expected: list[int]
) -> None:
    instances = [Instance("10.0.0.1", port, weight=weight) for port, weight in enumerate(weights, 1)]
    endpoints = list_endpoints([Target(address=WEB, weight=factor)], {WEB: instances})
    assert [endpoint.weight for endpoint in endpoints] == expected


def test_best_instances_are_equal_to_other_targets_and_a_duplicate_has_its_best_priority() -> None:
    targets = [Target(address=WEB), Target.model_validate({"address": "10.0.0.9:80"})]
    instances = [Instance("10.0.0.1", 81, 20), Instance("10.0.0.2", 82, 20), Instance("10.0.0.2", 82, 5)]
    assert list_endpoints(targets, {WEB: instances}) == [
        Endpoint(("10.0.0.2", 82), host="web.test:82"),
        Endpoint(("10.0.0.9", 80), host="10.0.0.9:80"),
        Endpoint(("10.0.0.1", 81), host="web.test:81", priority=15),
    ]


# --- Workers ---


@pytest.fixture
def start_worker() -> Iterator[Callable[[], tuple[resolver.Resolver, gevent.queue.Queue]]]:
    """Yield a function that starts a resolver, and returns it with the queue of its later lists of endpoints."""
    shared = SharedAnswers(Region())
    upstream = Upstream.model_validate({"targets": [str(WEB)], "resolve_interval": "1h"})
    with contextlib.ExitStack() as stack:

        def start() -> tuple[resolver.Resolver, gevent.queue.Queue]:
            changes = gevent.queue.Queue()
            worker = resolver.Resolver("u", upstream, changes.put, shared)
            stack.callback(worker.stop)
            worker.start()
            assert worker.settled.wait(SECONDS)
            while not changes.empty():
                changes.get()
            return worker, changes

        yield start


def test_worker_uses_the_valid_answer_of_another_one_until_a_target_fails(
    server: DnsServer, start_worker: Callable[..., tuple]
) -> None:
    host = ("a.test 3600 A 10.0.0.1",)
    server.publish("web.test 3600 SRV 0 0 81 a.test", additional=host)
    start_worker()
    server.publish("web.test 3600 SRV 0 0 82 a.test", additional=host)
    second, changes = start_worker()
    assert second.names == {"10.0.0.1:81"}
    assert server.asked == ["web.test"]
    second.refresh()
    assert [endpoint.name() for endpoint in changes.get(timeout=SECONDS)] == ["10.0.0.1:82"]


def test_backups_are_left_out_first_if_there_are_too_many_instances(
    start_worker: Callable[..., tuple], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    instances = [Instance("10.0.0.1", port, 0 if port > 6 else 1, 1, "a" * 40) for port in range(1, 1031)]
    found = [(instances, 3600)]
    monkeypatch.setattr(srv_queries, "find_instances", lambda service, previous: found.pop())
    start_worker()
    second, _ = start_worker()  # This shows that so large an answer is still shared.
    assert second.names == {f"10.0.0.1:{port}" for port in range(7, 1031)}
    assert "using only 1024 of its 1030 addresses" in caplog.text
