"""Keeps the addresses of targets current, with one greenlet per host name or service.

An address that has left a name may already belong to another service. An answer is therefore used only for its TTL,
and "no such name" or an error reply removes all addresses. Only a lookup that gets no reply keeps the previous ones
beyond their TTL. An upstream without addresses responds with 503.

The workers share their latest answers, so that one that starts while the DNS is unreachable has addresses too.
The answer for a service can be large, so there they also use each other's answers instead of repeating the query.
"""

import logging
import random
import socket
import time
from collections.abc import Callable

import gevent
import gevent.event

from fastcore._internal.proxy import Endpoint
from fastcore_client._shared.units import Address
from fastcore_services.common.clients.host_addresses import is_unknown_name
from fastcore_services.common.runtime import background
from fastcore_services.gateway.config.model import Target, Upstream
from fastcore_services.gateway.config.target_address import Service
from fastcore_services.gateway.upstreams.dns_queries import CONCURRENT_HOSTS, TtlReader, is_refused
from fastcore_services.gateway.upstreams.instances import ENDPOINTS_MAX, Instance, Known, is_numeric, list_endpoints
from fastcore_services.gateway.upstreams.shared_answers import Answer, SharedAnswers

log = logging.getLogger("fastcore.gateway")

FIRST_RETRY_SECONDS = 0.5
MAX_RETRY_SECONDS = 5.0
MIN_TTL_SECONDS = 1.0  # This also applies if the TTL is unknown, as for a name in /etc/hosts.
HOLD_SECONDS_MAX = 30.0  # How long an answer whose TTL has not ended outlasts error replies, like HAProxy's `hold`.
EARLIEST_RENEWAL = 0.9  # An answer is renewed at a random time after this fraction of its validity.


def resolve(address: Address) -> list[tuple[str, int]]:
    """Resolve a host name to sorted (IP, port) pairs, blocking only the greenlet. Raises OSError on failure."""
    entries = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    pairs = set()
    for *_, socket_address in entries:
        ip, port, *_ = socket_address
        pairs.add((str(ip), int(port)))
    return sorted(pairs)


def discover(service: Service, last: Answer) -> Answer:
    """Look up a service, blocking only the greenlet. Return the answer that replaces `last`, also after a failure."""
    from fastcore_services.gateway.upstreams import srv_queries

    now = time.monotonic()
    try:
        instances, ttl = srv_queries.find_instances(service, last.instances)
    except srv_queries.NoReplyError as error:
        return Answer(last.instances, now, held_until=last.held_until, problem=str(error))
    except srv_queries.ErrorReplyError as error:
        kept = last.instances if now < last.held_until else []
        return Answer(kept, now, held_until=last.held_until, problem=str(error))
    if not instances:
        return Answer([], now, problem="the service has no instances")
    return Answer(instances, now, ttl, held_until=now + min(ttl, HOLD_SECONDS_MAX))


class Resolver:
    """Keeps one upstream's endpoints up to date with DNS.

    Args:
        apply: Called with the list of endpoints whenever it changes.
        shared: The latest answers of all workers.
        known: Addresses already found by the resolver that this one replaces.
        relocate: Returns a target with its present address, or None to leave it out. Call `update` when that changes.
    """

    def __init__(
        self,
        name: str,
        upstream: Upstream,
        apply: Callable[[list[Endpoint]], None],
        shared: SharedAnswers,
        known: Known | None = None,
        relocate: Callable[[Target], Target | None] = lambda target: target,
    ):
        self.name = name
        self.errors: dict[str, str] = {}
        self.settled = gevent.event.Event()
        """Set once a lookup has been attempted for every host name."""
        self._upstream = upstream
        self._dns_addresses = [target.address for target in upstream.targets if not is_numeric(target.address)]
        self._apply = apply
        self._shared = shared
        self._relocate = relocate
        # A resolver that replaces another one publishes no endpoints until it has looked up every host name.
        self._replaces = known is not None
        self.known = dict(known or {})
        self.names: frozenset[str] | None = None
        """The names of the endpoints, or None before the first lookups have finished."""
        self._current: list[Endpoint] | None = None
        # Setting the event of an address requests a lookup before its TTL has ended.
        self._wanted = {address: gevent.event.Event() for address in self._dns_addresses}
        self._attempted: set[Address | Service] = set()
        self._has_too_many = False
        self._greenlets: list[gevent.Greenlet[..., None]] = []

    def start(self) -> None:
        """Pass the already known endpoints to the `apply` callback, and start the DNS lookups in the background.

        If this resolver replaces another, the old endpoints stay in use until the new names have been looked up.
        """
        self._attempted = {address for address in self._dns_addresses if address in self.known}
        # A shared answer does not count as a lookup, so `settled` still waits for this worker's own.
        for address in self._dns_addresses:
            if address in self.known:
                continue
            if instances := self._shared.get(address).instances:
                self.known[address] = instances
        self.update()
        self._greenlets = [background.spawn(self._follow, address) for address in self._dns_addresses]

    def stop(self) -> None:
        for greenlet in self._greenlets:
            greenlet.kill(block=False)

    def refresh(self) -> None:
        """Look up the host names now, unless lookups are failing and already being retried."""
        for wanted in self._wanted.values():
            wanted.set()

    def _follow(self, address: Address | Service) -> None:
        # getaddrinfo blocks a thread of gevent's pool. With one more for each lookup, those that hang delay no others.
        threads = gevent.get_hub().threadpool
        lookups = CONCURRENT_HOSTS if isinstance(address, Service) else 1
        threads.maxsize += lookups
        try:
            if isinstance(address, Service):
                self._discover_forever(address)
            else:
                self._look_up_forever(address)
        finally:
            threads.maxsize -= lookups

    def _discover_forever(self, service: Service) -> None:
        """Renew the answer for `service` when its TTL ends or `refresh` asks, unless another worker has done so."""
        refresh_wanted = self._wanted[service]
        answer = Answer(self.known.get(service, []))
        while True:
            shared = self._shared.get(service)
            if shared.asked_at > answer.asked_at:
                answer = shared
            age = time.monotonic() - answer.asked_at
            if refresh_wanted.is_set() or age >= self._limit_ttl(answer.ttl) * EARLIEST_RENEWAL:
                refresh_wanted.clear()
                answer = discover(service, answer)
                self._shared.set(service, answer, self._upstream.resolve_interval / 1000)
            self.known[service] = answer.instances
            self._finish_lookup(service, answer.problem)
            self._wait_for_renewal(service, answer.asked_at, self._limit_ttl(answer.ttl))

    def _look_up_forever(self, address: Address) -> None:
        """Look `address` up again when its TTL ends or `refresh` asks. Without an answer, retry with backoff."""
        refresh_wanted = self._wanted[address]
        ttl_reader = TtlReader(address.host)
        retry_seconds = FIRST_RETRY_SECONDS
        # Until this time, the last answer outlasts an error reply.
        held_until = 0.0
        while True:
            refresh_wanted.clear()
            started = time.monotonic()
            if not self._look_up(address, is_held=started < held_until):
                gevent.sleep(retry_seconds)
                retry_seconds = min(retry_seconds * 2, MAX_RETRY_SECONDS)
                continue
            retry_seconds = FIRST_RETRY_SECONDS
            valid_seconds = self._upstream.resolve_interval / 1000
            if valid_seconds > MIN_TTL_SECONDS:
                ttl = ttl_reader.read([instance.ip for instance in self.known[address]])
                valid_seconds = self._limit_ttl(ttl)
                # Do not hold the answer for a name without a dot, which is probably a container. Docker gives those a
                # long TTL, and an error reply is the only sign that the container has stopped.
                if "." in address.host:
                    held_until = started + min(ttl, HOLD_SECONDS_MAX)
            self._wait_for_renewal(address, started, valid_seconds)

    def _limit_ttl(self, ttl: int) -> float:
        """Return the seconds for which an answer with this TTL is used."""
        return min(max(ttl, MIN_TTL_SECONDS), self._upstream.resolve_interval / 1000)

    def _wait_for_renewal(self, address: Address | Service, asked_at: float, valid_seconds: float) -> None:
        # Jitter keeps workers and upstreams from querying the DNS server simultaneously.
        due = asked_at + valid_seconds * random.uniform(EARLIEST_RENEWAL, 1.0)  # noqa: S311
        self._wanted[address].wait(max(due - time.monotonic(), 0.0))

    def _look_up(self, address: Address, is_held: bool) -> bool:
        """Update the addresses of one target. Return False if there was no answer, so that the old ones remain.

        `is_held` means that the last answer is still within its TTL. An error reply from the DNS server, such as
        SERVFAIL, then does not count as an answer.
        """
        is_answered = True
        problem = ""
        try:
            self.known[address] = [Instance(ip, port) for ip, port in resolve(address)]
        except OSError as error:
            # If the server answers that the name is unknown, or refuses it, the target has no addresses any more.
            is_answered = is_unknown_name(error) or (not is_held and is_refused(address.host))
            if is_answered:
                self.known[address] = []
            problem = error.strerror or str(error)
        if address in self.known:
            self._shared.set(address, Answer(self.known[address]), self._upstream.resolve_interval / 1000)
        self._finish_lookup(address, problem)
        return is_answered

    def _finish_lookup(self, address: Address | Service, problem: str) -> None:
        """Log the problem of a lookup if it is a new one, and publish the result."""
        name = str(address)
        if not problem:
            self.errors.pop(name, None)
        elif self.errors.get(name) != problem:
            log.warning("upstream %s: cannot resolve %s: %s", self.name, name, problem)
            self.errors[name] = problem
        self._attempted.add(address)
        self.update()

    def update(self) -> None:
        """Publish the endpoints, unless those of the resolver that this one replaces are still in use."""
        if len(self._attempted) == len(self._wanted):
            self.settled.set()
        if self.settled.is_set() or not self._replaces:
            self._publish()

    def _publish(self) -> None:
        """Pass the current endpoints of all targets to the `apply` callback, if they have changed."""
        targets = filter(None, map(self._relocate, self._upstream.targets))
        found = list_endpoints(targets, self.known)
        has_too_many = len(found) > ENDPOINTS_MAX
        if has_too_many and not self._has_too_many:
            log.warning("upstream %s: using only %d of its %d addresses", self.name, ENDPOINTS_MAX, len(found))
        self._has_too_many = has_too_many
        current = found[:ENDPOINTS_MAX]
        if current != self._current:
            self._apply(current)
            self._current = current
        if self.settled.is_set():
            self.names = frozenset(endpoint.name() for endpoint in current)
