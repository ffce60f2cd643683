"""Observes the requests: upstreams that do not answer, and routes that fail or are slow."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta

from fastcore._internal.proxy import Upstream
from fastcore.metrics import Metrics
from fastcore_services.common.problems.checks import Check, Series, count_slower
from fastcore_services.common.problems.conditions import Condition, Observation
from fastcore_services.common.problems.outcomes import LONG_MEMORY_SECONDS, Outcomes, Totals, Window
from fastcore_services.common.problems.wording import count, duration, quote
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.gateway.problems.conditions import ENDPOINT_DOWN, ERRORS, SLOW, UPSTREAM_DOWN
from fastcore_services.gateway.statistics.counts import (
    COUNTERS,
    UNROUTED,
    Counts,
    PackedCounts,
    RouteCounts,
    unpack_counts,
)
from fastcore_services.gateway.statistics.recent_requests import Kind, RecentRequest

ERROR_SHARE = 0.02
SLOW_SECONDS = 2.0
SLOW_SHARE = 0.05


class UpstreamCheck(Check):
    """Observes the upstreams that answer no request, and single targets that are down."""

    def __init__(self, upstreams: Callable[[], Iterable[Upstream]], metrics: Metrics, prefix: str):
        self._upstreams = upstreams
        self._sent = Series(metrics, f"{prefix}_endpoint_requests", "upstream")
        self._responses = Series(metrics, f"{prefix}_upstream_responses", "upstream", {"source": {"upstream"}})
        self._connect_failures = Series(metrics, f"{prefix}_endpoint_connect_failures", "upstream")
        self._in_use = Series(metrics, f"{prefix}_endpoint_in_use", "upstream")
        self._attempts = Outcomes()
        self._connects = Outcomes()
        self._answered: dict[str, int] = {}
        self._answering: set[str] = set()
        """The upstreams that have answered a request in the last interval."""

    def sample(self, now: float) -> None:
        sent = self._sent.totals()
        responses = self._responses.totals()
        attempts = {}
        answered = {}
        for name in sent.keys() | responses.keys():
            ended, answered[name] = responses.get(name, Totals(0, 0))
            # Sending a request counts as a failure, and its response as a success. An interval has only failures if
            # nothing was answered in it, which includes the requests that are still waiting.
            unanswered = sent.get(name, Totals(0, 0)).events + ended - answered[name]
            attempts[name] = Totals(unanswered + answered[name], unanswered)
            checkpoint()
        self._attempts.record(now, attempts)
        self._connects.record(now, self._connect_failures.totals())
        self._answering = {name for name, total in answered.items() if total > self._answered.get(name, 0)}
        self._answered = answered

    def observe(self) -> Iterator[Observation]:
        silent = {window.subject: window for window in self._attempts.without_success()}
        unreachable = {window.subject for window in self._connects.failing()}
        in_use = self._in_use.totals() if silent else {}
        for upstream in self._upstreams():
            name = upstream.name
            endpoints = upstream.endpoints()
            down = [endpoint["address"] for endpoint in endpoints if _is_down(endpoint)]
            fails_checks = bool(endpoints) and all(endpoint.get("check") == "unhealthy" for endpoint in endpoints)
            described = f"The upstream {quote(name)}"
            if name in silent:
                reason = _explain_silence(upstream, name in unreachable, in_use.get(name, Totals(0, 0)).events)
                summary = f"{described} has answered no request for {duration(silent[name].seconds)}: {reason}."
                yield UPSTREAM_DOWN.observed(summary, name)
            elif fails_checks and name not in self._answering:
                summary = f"{described} is down: {_list(down)} failed the health checks, and it has no other target."
                yield UPSTREAM_DOWN.observed(summary, name)
            elif len(endpoints) > 1 and down:
                summary = f"{described} has {len(down)} of {count(len(endpoints), 'target')} down: {_list(down)}."
                yield ENDPOINT_DOWN.observed(summary, name)


def _is_down(endpoint: dict[str, object]) -> bool:
    # An ejection outlasts the repair, so a health check has the last word.
    if "check" in endpoint:
        return endpoint["check"] == "unhealthy"
    return bool(endpoint["ejected_for"])


def _explain_silence(upstream: Upstream, is_unreachable: bool, waiting: int) -> str:
    addresses = [endpoint["address"] for endpoint in upstream.endpoints()]
    if not addresses:
        return "it has no address at present, so it seems to be stopped"
    if is_unreachable:
        return f"connections to {_list(addresses)} fail, so it seems to be stopped"
    if upstream.health().get("breaker", "closed") != "closed":
        return "its circuit breaker is open"
    if waiting:
        return f"it seems to be frozen, with {count(waiting, 'request')} waiting for {_list(addresses)}"
    return f"requests to {_list(addresses)} time out or lose their connection"


def _list(addresses: list[object]) -> str:
    more = f" and {len(addresses) - 3} more" if len(addresses) > 3 else ""
    return ", ".join(map(str, addresses[:3])) + more


class RouteCheck(Check):
    """Observes the routes whose requests keep failing or are slow. Statuses below 500 are the client's business."""

    def __init__(
        self, counts: RouteCounts, recent: Callable[[Kind], list[RecentRequest]], metrics: Metrics, prefix: str
    ):
        self._counts = counts
        self._recent = recent
        self._upstream_times = Series(metrics, f"{prefix}_upstream_duration_seconds")
        self._errors = Outcomes(LONG_MEMORY_SECONDS)
        self._slow_requests = Outcomes()
        self._slow_upstreams = Outcomes()

    def sample(self, now: float) -> None:
        routes = self._counts.read()
        # A stranger can cause a 501 or 505 at will, before a route is chosen.
        routes.pop(UNROUTED, None)
        self._errors.record_each(now, _totals_of(routes, _count_errors))
        self._slow_requests.record_each(now, _totals_of(routes, self._count_slow))
        self._slow_upstreams.record(now, self._upstream_times.totals(SLOW_SECONDS))

    def observe(self) -> Iterator[Observation]:
        if failing := list(self._errors.failing(ERROR_SHARE)):
            requests = self._recent("failed")
            for window in failing:
                yield _observe_route(ERRORS, window, "failed with 5xx", requests)
        # A request also takes long if its client is slow to upload or download, which is no fault of the application.
        is_upstream_slow = any(self._slow_upstreams.failing())
        # Requests that time out are slow too, which is no news.
        failing_routes = {window.subject for window in failing}
        slow = [window for window in self._slow_requests.failing(SLOW_SHARE) if window.subject not in failing_routes]
        if is_upstream_slow and slow:
            requests = [each for each in self._recent("slow") if each.duration_us > 0.9 * SLOW_SECONDS * 1e6]
            for window in slow:
                outcome = f"were slow, taking {SLOW_SECONDS:g} seconds or more"
                yield _observe_route(SLOW, window, outcome, requests)

    def _count_slow(self, counts: Counts) -> int:
        return count_slower(self._counts.buckets(counts), SLOW_SECONDS)


def _count_errors(counts: Counts) -> int:
    return counts[COUNTERS.index("errors")]


def _totals_of(
    routes: dict[str, PackedCounts], count_failures: Callable[[Counts], int]
) -> Iterator[tuple[str, Totals]]:
    for route, packed in routes.items():
        counts = unpack_counts(packed)
        yield route, Totals(counts[COUNTERS.index("requests")], count_failures(counts))


def _observe_route(condition: Condition, window: Window, outcome: str, requests: list[RecentRequest]) -> Observation:
    """Describe a route's `window`. The most frequent of its recent `requests` serves as an example."""
    summary = (
        f"On the route {quote(window.subject)}, {window.failures:,} of {count(window.events, 'request')} "
        f"in {duration(window.seconds)} {outcome}."
    )
    # The engine's timestamps have a fixed format, so they can be compared as text.
    start = (datetime.now(UTC) - timedelta(seconds=2 * window.seconds)).strftime("%Y-%m-%dT%H:%M:%S")
    of_route = [each for each in requests if each.route == window.subject and each.time >= start]
    kinds = Counter((each.method, each.path, each.status) for each in of_route)
    if not kinds:
        return condition.observed(summary, window.subject)
    [((method, path, status), _)] = kinds.most_common(1)
    example = f"The most frequent is {quote(f'{method} {path}')}, with status {status}."
    return condition.observed(summary, window.subject, detail=example)
