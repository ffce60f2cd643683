"""Creates the upstreams of one worker and replaces them on reload.

An unchanged upstream keeps its connection pools, circuit breakers and health state. If only its targets change, it
keeps the connections to the remaining ones. Any other change creates a new upstream, and the old one is freed when its
last request completes.
"""

import weakref
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace

import gevent

from fastcore._internal.proxy import Endpoint, Proxy, Upstream
from fastcore.metrics import Metrics
from fastcore.shm import Region
from fastcore_services.common.process import web_location
from fastcore_services.common.runtime.time_slice import checkpoint
from fastcore_services.gateway.config.forward_auth import service_upstream_name
from fastcore_services.gateway.config.model import Gateway, Target
from fastcore_services.gateway.config.model import Upstream as UpstreamModel
from fastcore_services.gateway.config.tls import upstream_context
from fastcore_services.gateway.data.tls import HealthCheckTls
from fastcore_services.gateway.reload.compiled import YieldCallback, no_yield
from fastcore_services.gateway.upstreams.event_log import EventLog
from fastcore_services.gateway.upstreams.health import HealthChecker, engine_health
from fastcore_services.gateway.upstreams.metrics import UpstreamMetrics
from fastcore_services.gateway.upstreams.resolver import Resolver
from fastcore_services.gateway.upstreams.shared_answers import SharedAnswers
from fastcore_services.gateway.upstreams.web_follower import WebFollower

# If a reload changes only these settings of an upstream, it keeps its connections and gets a new DNS resolver.
RESOLVER_SETTINGS = ("targets", "resolve_interval")
# The defaults of `timeouts.upstream_idle`.
HTTP1_IDLE_MS = 1_000
HTTP2_IDLE_MS = 60_000


@dataclass(slots=True)
class ManagedUpstream:
    """An upstream together with the objects that resolve its host names, check its health and publish its metrics."""

    model: UpstreamModel
    global_settings: tuple[int, ...]
    engine: Upstream
    resolver: Resolver
    checker: HealthChecker | None
    metrics: UpstreamMetrics

    def stop(self) -> None:
        self.resolver.stop()
        if self.checker:
            self.checker.stop()


class UpstreamSet:
    """The upstreams of one worker. To change them, call `prepare` and then `commit` or `cancel`."""

    def __init__(self, proxy: Proxy, metrics: Metrics, prefix: str, region: Region):
        self._proxy = proxy
        self._metrics = metrics
        self._prefix = prefix
        self._members: dict[str, ManagedUpstream] = {}
        # Replaced upstreams that may still have requests in flight.
        self._retired: weakref.WeakSet[Upstream] = weakref.WeakSet()
        self._events = EventLog()
        self._answers = SharedAnswers(region)
        location = web_location.from_environment()
        self._web = WebFollower(*location, self._update_endpoints) if location else None

    def __iter__(self) -> Iterator[ManagedUpstream]:
        return iter(self._members.values())

    def paced(self, maybe_yield: YieldCallback = checkpoint) -> Iterator[ManagedUpstream]:
        """Iterate over the upstreams, and call `maybe_yield` before each.

        A reload can come between two steps. Each upstream is in effect when it is returned: a removed one is skipped,
        and a replacement takes the place of its predecessor. An added one is left to the next iteration.
        """
        for name in list(self._members):
            maybe_yield()
            member = self._members.get(name)
            if member is not None:
                yield member

    def prepare(self, settings: Gateway, maybe_yield: YieldCallback) -> dict[str, ManagedUpstream]:
        """Build the upstreams for a new configuration, and return them by name. New ones start their DNS lookups.

        The current upstreams keep serving until the result is passed to `commit`.
        """
        members = {}
        for name, model in (settings.upstreams | _service_upstreams(settings)).items():
            members[name] = self._member(settings, name, model)
            maybe_yield()
        return members

    def wait_for_dns(self, prepared: Mapping[str, ManagedUpstream], seconds: float) -> None:
        """Wait up to `seconds` for the first DNS lookups of new upstreams, so that a reload causes no 503s."""
        kept = {id(member.engine) for member in self}
        lookups = [member.resolver.settled for member in prepared.values() if id(member.engine) not in kept]
        gevent.wait(lookups, timeout=seconds)

    def commit(self, prepared: dict[str, ManagedUpstream]) -> None:
        """Switch to the upstreams that `prepare` returned, and stop the old ones that were replaced or removed."""
        before = self._members
        self._members = prepared
        for name, member in before.items():
            replacement = prepared.get(name)
            if replacement is None or replacement.engine is not member.engine:
                member.stop()
                member.metrics.release()
                self._events.collect(member.engine)
                self._retired.add(member.engine)
            elif replacement.resolver is not member.resolver:
                member.resolver.stop()
                # Start the new DNS resolver here and not in `prepare`, because starting it changes the targets of a
                # live upstream.
                replacement.resolver.start()
        if self._web:  # It may have moved since `prepare`.
            self._update_endpoints()

    def cancel(self, prepared: Mapping[str, ManagedUpstream]) -> None:
        """Abandon a configuration change: stop the upstreams that `prepare` created for it.

        Upstreams in `prepared` that the active configuration also uses keep running.
        """
        kept = {id(member.engine) for member in self}
        for member in prepared.values():
            if id(member.engine) not in kept:
                member.stop()

    def touch(self) -> None:
        """Mark the upstreams' health records in shared memory as still in use, so that their space is not reused."""
        for member in self.paced():
            member.engine.touch()
        for engine in self._retired:
            engine.touch()

    def report(self, *, final: bool = False) -> None:
        """Log the upstreams' failures, and resolve their host names again, because a failed target may have moved."""
        for engine in self._retired:
            self._events.collect(engine)
        for member in self.paced(no_yield if final else checkpoint):
            if self._events.collect(member.engine):
                member.resolver.refresh()
            if member.model.breaker:
                self._events.follow_breaker(member.engine)
        self._events.write(final=final)

    def stop_checks(self) -> None:
        for member in self:
            if member.checker:
                member.checker.stop()

    def stop(self) -> None:
        self.report(final=True)
        if self._web:
            self._web.stop()
        for member in self:
            member.stop()

    # --- Internals ---

    def _member(self, settings: Gateway, name: str, model: UpstreamModel) -> ManagedUpstream:
        """Return the running upstream `name` if its settings are unchanged, or else build and start a new one."""
        timeouts = settings.timeouts
        connect = timeouts.connect if model.connect_timeout is None else model.connect_timeout
        default_idle = HTTP2_IDLE_MS if model.http2 else HTTP1_IDLE_MS
        idle = timeouts.upstream_idle or default_idle
        global_settings = (connect, idle)
        old = self._members.get(name)
        if old is not None and old.global_settings == global_settings:
            if old.model == model:
                return old
            if _without_resolver_settings(old.model) == _without_resolver_settings(model):
                # Keep the engine and its connections, and replace only the resolver, which `commit` starts.
                apply = self._applier(old.engine, old.checker)
                resolver = Resolver(name, model, apply, self._answers, old.resolver.known, self._relocate)
                return replace(old, model=model, resolver=resolver)
        engine = self._proxy.upstream(
            name,
            balance=model.balance,
            keepalive=model.keepalive,
            connections=model.max_connections,
            pending=model.max_pending,
            connect_timeout=connect / 1000,
            idle_timeout=idle / 1000,
            health=engine_health(model),
            tls=upstream_context(model.tls, model.http2) if model.tls else None,
            http2=model.http2,
            sticky_cookie=model.sticky_cookie or "",
            ping_interval=model.grpc.PING_SECONDS if model.grpc else 0,
            adaptive=model.adaptive.engine() if model.adaptive else None,
        )
        checker = self._checker(engine, model) if model.health_check else None
        known = old.resolver.known if old else None
        resolver = Resolver(name, model, self._applier(engine, checker), self._answers, known, self._relocate)
        resolver.start()
        if checker:
            checker.start()
        metrics = UpstreamMetrics(engine, self._metrics, self._prefix, is_grpc=bool(model.grpc))
        if old is not None:
            metrics.failed_at = dict(old.metrics.failed_at)
        return ManagedUpstream(model, global_settings, engine, resolver, checker, metrics)

    def _relocate(self, target: Target) -> Target | None:
        return self._web.relocate(target) if self._web else target

    def _update_endpoints(self) -> None:
        for member in self:
            member.resolver.update()

    def _applier(self, engine: Upstream, checker: HealthChecker | None) -> Callable[[list[Endpoint]], None]:
        def apply(endpoints: list[Endpoint]) -> None:
            engine.set_endpoints(endpoints)
            if checker:
                checker.set_targets(endpoints)

        return apply

    def _checker(self, engine: Upstream, model: UpstreamModel) -> HealthChecker:
        def count(target: str, passed: bool) -> None:
            self._metrics.counter(
                f"{self._prefix}_health_checks",
                "Health checks of an endpoint by result",
                upstream=engine.name,
                endpoint=target,
                result="passed" if passed else "failed",
            ).inc()

        assert model.health_check is not None
        tls = HealthCheckTls(model.tls, model.http2) if model.tls else None
        return HealthChecker(engine, model.health_check, count, tls, model.http2)


def _service_upstreams(settings: Gateway) -> dict[str, UpstreamModel]:
    """Return the upstreams through which forward auth reaches its services."""
    return {
        service_upstream_name(name): UpstreamModel.model_validate(provider.forward_auth.upstream())
        for name, provider in settings.auth.providers.items()
        if provider.forward_auth
    }


def _without_resolver_settings(model: UpstreamModel) -> UpstreamModel:
    """Return the upstream's settings without those that only affect its resolver."""
    return model.model_copy(update=dict.fromkeys(RESOLVER_SETTINGS))
