"""The endpoints of an upstream follow the answers of the DNS, for as long as those are valid."""

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator

import gevent.queue
import pytest

from fastcore._internal.proxy import Endpoint
from fastcore.shm import Region
from fastcore_client._shared.units import Address
from fastcore_services.gateway.config.model import Upstream
from fastcore_services.gateway.upstreams import dns_queries, resolver
from fastcore_services.gateway.upstreams.shared_answers import SharedAnswers
from tests.gateway.support.dns_server import DnsServer
from tests.support.waiting import SECONDS

NO_SUCH_NAME = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
NO_ANSWER = socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")


class Names:
    """A resolver whose lookups of each host wait for the next item in that host's queue of `answers`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, shared: SharedAnswers, ttl: int, **settings: object):
        model = Upstream.model_validate({"targets": ["api:80"], **settings})
        self.answers: dict[str, gevent.queue.Queue[str | OSError]] = {
            target.address.host: gevent.queue.Queue() for target in model.targets
        }
        self._applied: gevent.queue.Queue[list[Endpoint]] = gevent.queue.Queue()
        monkeypatch.setattr(resolver, "resolve", self._resolve)
        monkeypatch.setattr(resolver, "is_refused", lambda host: False)
        monkeypatch.setattr(resolver, "FIRST_RETRY_SECONDS", 0.001)
        monkeypatch.setattr(resolver, "MIN_TTL_SECONDS", 0.001)
        monkeypatch.setattr(dns_queries.TtlReader, "read", lambda reader, addresses: ttl if addresses else 0)
        self.resolver = resolver.Resolver("u", model, self._applied.put, shared)
        self.resolver.start()
        self.initial = self.next_change()

    def _resolve(self, address: Address) -> list[tuple[str, int]]:
        answer = self.answers[address.host].get()
        if isinstance(answer, OSError):
            raise answer
        return [(answer, address.port)]

    def answer(self, *answers: str | OSError) -> None:
        for answer in answers:
            self.answers["api"].put(answer)

    def next_change(self) -> list[str]:
        return [endpoint.address[0] for endpoint in self._applied.get(timeout=SECONDS)]


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Names]]:
    shared = SharedAnswers(Region())
    with contextlib.ExitStack() as stack:

        def start(ttl: int, **settings: object) -> Names:
            names = Names(monkeypatch, shared, ttl, **settings)
            stack.callback(names.resolver.stop)
            return names

        yield start


@pytest.mark.parametrize(("ttl", "interval"), [(0, "1h"), (3600, "10ms")])
def test_name_is_resolved_again_after_its_ttl_or_the_interval(
    start: Callable[..., Names], ttl: int, interval: str
) -> None:
    names = start(ttl, resolve_interval=interval)
    names.answer("10.0.0.1", "10.0.0.2")
    assert [names.next_change(), names.next_change()] == [["10.0.0.1"], ["10.0.0.2"]]


def test_valid_answer_is_replaced_only_after_a_refresh(start: Callable[..., Names]) -> None:
    names = start(3600, resolve_interval="1h")
    names.answer("10.0.0.1", "10.0.0.2")
    assert names.next_change() == ["10.0.0.1"]
    gevent.idle()
    assert len(names.answers["api"]) == 1
    names.resolver.refresh()
    assert names.next_change() == ["10.0.0.2"]


def test_name_that_no_longer_exists_loses_its_addresses(start: Callable[..., Names]) -> None:
    names = start(0)
    names.answer("10.0.0.1", NO_SUCH_NAME, "10.0.0.2")
    assert [names.next_change() for _ in range(3)] == [["10.0.0.1"], [], ["10.0.0.2"]]


@pytest.mark.parametrize(
    ("host", "ttl", "addresses"), [("api", 3600, []), ("api.test", 0, []), ("api.test", 3600, ["10.0.0.2"])]
)
def test_error_reply_removes_the_addresses_unless_a_name_with_a_dot_is_within_its_ttl(
    start: Callable[..., Names], monkeypatch: pytest.MonkeyPatch, host: str, ttl: int, addresses: list[str]
) -> None:
    names = start(ttl, targets=[f"{host}:80"], resolve_interval="10ms")
    monkeypatch.setattr(resolver, "is_refused", lambda host: True)
    for answer in ("10.0.0.1", NO_ANSWER, "10.0.0.2"):
        names.answers[host].put(answer)
    assert [names.next_change(), names.next_change()] == [["10.0.0.1"], addresses]


def test_later_worker_starts_with_the_latest_answer_and_keeps_it_while_the_dns_gives_none(
    start: Callable[..., Names],
) -> None:
    first = start(3600, resolve_interval="1h")
    first.answer("10.0.0.1")
    assert [first.initial, first.next_change()] == [[], ["10.0.0.1"]]
    later = start(0)
    assert later.initial == ["10.0.0.1"]
    assert not later.resolver.settled.is_set()
    later.answer(NO_ANSWER, "10.0.0.2")
    assert later.next_change() == ["10.0.0.2"]


def test_lookups_that_hang_do_not_delay_other_users_of_the_thread_pool(
    start: Callable[..., Names], monkeypatch: pytest.MonkeyPatch
) -> None:
    hosts = 30
    start(0, targets=[f"hung{number}.test:80" for number in range(hosts)])
    release = threading.Event()
    pool = gevent.get_hub().threadpool
    monkeypatch.setattr(resolver, "resolve", lambda address: pool.apply(release.wait, [SECONDS]) and [])
    gevent.idle()
    try:
        assert gevent.spawn(pool.apply, str).get(timeout=SECONDS / 2) == ""
    finally:
        release.set()


def test_addresses_are_kept_while_the_dns_gives_no_answer(start: Callable[..., Names]) -> None:
    names = start(0)
    names.answer("10.0.0.1", NO_ANSWER, OSError(24, "Too many open files"), "10.0.0.2")
    assert [names.next_change(), names.next_change()] == [["10.0.0.1"], ["10.0.0.2"]]


def test_slow_lookup_does_not_delay_the_other_names_of_the_upstream(start: Callable[..., Names]) -> None:
    names = start(0, targets=["slow:80", "api:80"])
    names.answer("10.0.0.1", "10.0.0.2")
    assert [names.next_change(), names.next_change()] == [["10.0.0.1"], ["10.0.0.2"]]


@pytest.fixture
def queries(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """Run a DNS server that knows only api.test, an alias with a short TTL. Yield the names that it is asked for."""
    with contextlib.closing(DnsServer()) as server:
        server.publish("api.test 3 CNAME real.test", "real.test 60 A 10.0.0.1")
        server.silent.add("silent.test")
        server.failing.add("failing.test")
        server.replace_system_servers(monkeypatch, "test")
        monkeypatch.setattr(dns_queries, "TIMEOUT_SECONDS", SECONDS)
        yield server.asked


def test_ttl_is_the_shortest_in_the_chain_and_counts_only_for_the_same_addresses(queries: list[str]) -> None:
    reader = dns_queries.TtlReader("api")
    assert reader.read(["10.0.0.1"]) == 3
    assert reader.read(["10.0.0.2"]) == 0


def test_name_that_the_dns_does_not_know_is_not_queried_every_time(queries: list[str]) -> None:
    reader = dns_queries.TtlReader("from-hosts-file")
    assert reader.read(["10.0.0.1"]) == 0
    queries.clear()
    assert reader.read(["10.0.0.1"]) == 0 and not queries


def test_only_an_error_reply_counts_as_a_refusal(queries: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    assert dns_queries.is_refused("failing")
    assert not dns_queries.is_refused("api")
    monkeypatch.setattr(dns_queries, "TIMEOUT_SECONDS", 0.05)
    assert not dns_queries.is_refused("silent")
