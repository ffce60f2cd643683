"""The data plane of one worker: configures the proxy engine and applies configuration changes to it.

Requests do not pass through this module. It only polls the engine once per second to publish metrics.
"""

import logging
import os
import socket
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from fastcore._internal.proxy import CachePeers
from fastcore.metrics import Metrics
from fastcore.reactor import Reactor
from fastcore.sharedcache import SharedCache
from fastcore.shm import Region, RegionError
from fastcore.worker import FastcoreWorker
from fastcore_services.common.config import up_environment
from fastcore_services.common.problems.checks import Current
from fastcore_services.common.problems.monitor import Monitor
from fastcore_services.common.process.listeners import assign_addresses
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.failed_logins import failed_logins
from fastcore_services.common.runtime.statsd_exporter import StatsdExporter
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.common.runtime.time_slice import checkpoint, periodic
from fastcore_services.common.runtime.tls import control_context
from fastcore_services.common.tracing.tracer import Tracer
from fastcore_services.gateway.auth.authenticator import AuthService
from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.config.route_table import route_name, router_of
from fastcore_services.gateway.data.caching import open_cache, purge, statistics
from fastcore_services.gateway.data.engine import create_proxy, table_options
from fastcore_services.gateway.data.hooks import HookRunner
from fastcore_services.gateway.data.routing import RouteSource, describe_routes
from fastcore_services.gateway.data.tls import ListenerTls
from fastcore_services.gateway.fleet.member import FleetMember
from fastcore_services.gateway.metrics import EngineMetrics
from fastcore_services.gateway.problems.certificates import CertificateCheck
from fastcore_services.gateway.problems.fleet import FleetCheck
from fastcore_services.gateway.problems.metric_checks import metric_checks
from fastcore_services.gateway.problems.processes import ProcessCheck, observe_data_directory
from fastcore_services.gateway.problems.traffic import RouteCheck, UpstreamCheck
from fastcore_services.gateway.ratelimit.limits import RouteLimits
from fastcore_services.gateway.reload.compiled import YieldCallback, no_yield
from fastcore_services.gateway.statistics.counts import RouteCounts
from fastcore_services.gateway.statistics.history import TrafficHistory
from fastcore_services.gateway.statistics.recent_requests import Kind, RecentRequest, RecentRequests
from fastcore_services.gateway.statistics.series_cleanup import SeriesCleanup
from fastcore_services.gateway.statistics.store import open_store
from fastcore_services.gateway.statistics.workers import WorkerReports
from fastcore_services.gateway.telemetry.spool import SpoolMonitor
from fastcore_services.gateway.upstreams.upstream_set import UpstreamSet

if TYPE_CHECKING:
    from fastcore_services.gateway.acme.manager import AcmeManager
    from fastcore_services.gateway.ratelimit.quota_client import QuotaClient
    from fastcore_services.gateway.sharing.coordinator import Coordinator

log = logging.getLogger("fastcore.gateway")

PREFIX = "fastcore_gateway"
PUBLISH_SECONDS = 1.0
INLINE_SERIES_MAX = 500  # Rendering this many series takes less than a millisecond, so it needs no thread.
# Maximum time that a configuration change waits for the host names of new upstream targets to be resolved.
RESOLVE_WAIT_SECONDS = 5.0


class DataPlane:
    """Runs the reverse proxy in one gunicorn worker. Implements `fastcore.worker.Service` and is started after the
    fork.
    """

    exclusive = False
    fleet: FleetMember
    """The access to the store. It must be set before `start`."""

    def __init__(self, settings: Gateway):
        self.settings = settings
        self.started = time.time()
        self._is_under_up = up_environment.VARIABLE in os.environ
        self.auth: AuthService | None = None
        self.cache: SharedCache | None = None
        self.monitor: Monitor | None = None
        self._hooks: HookRunner | None = None
        self._sharing: Coordinator | None = None
        self._quotas: QuotaClient | None = None
        self._acme: AcmeManager | None = None
        self._tls: ListenerTls | None = None
        self._tracer: Tracer | None = None

    # --- Lifecycle methods that the gunicorn worker calls ---

    def start(self, worker: FastcoreWorker, reactor: Reactor, listeners: list[socket.socket]) -> list[socket.socket]:
        """Start proxying on all `listeners` except the admin API's, and return the sockets that the proxy now serves.

        Raises:
            OSError: The access log cannot be opened.
        """
        settings = self.settings
        assert worker.metrics is not None
        self.metrics_registry: Metrics = worker.metrics
        failed_logins.export_to(worker.metrics)
        self._region: Region = worker.region
        self._reactor = reactor
        self.proxy = create_proxy(reactor, settings)
        self.proxy.use_metrics(self.metrics_registry, PREFIX)
        self.proxy.use_meter(self.fleet.meter)
        if settings.tracing is not None:
            exporter = "fastcore_services.gateway.telemetry.span_exporter"
            self._tracer = Tracer(settings.tracing, self._region, self.metrics_registry, PREFIX, exporter)
            self.proxy.use_tracing(self._tracer.queue, sample=settings.tracing.sample, trust=settings.tracing.trust)
        self._share_health()
        # Only the first generation of workers delays readiness until the first health checks have run.
        self._is_starting = worker.generation == 1
        self._upstreams = UpstreamSet(self.proxy, self.metrics_registry, PREFIX, self._region)
        self._engine_metrics = EngineMetrics(self.proxy, self._upstreams, self.metrics_registry, PREFIX)
        self._spool = SpoolMonitor(self.proxy, settings.buffering.engine().directory, self.metrics_registry, PREFIX)
        self._limits = RouteLimits(settings, self._region, self.metrics_registry, PREFIX)
        if settings.redis is not None:
            # Imported lazily because the redis package is optional.
            from fastcore_services.gateway.sharing.coordinator import Coordinator

            self._sharing = Coordinator(settings.redis, self.metrics_registry, PREFIX)
        self._apply_settings(settings, no_yield)
        if settings.access_log.path != "off":
            self.proxy.open_log(settings.access_log.path)
        assigned = assign_addresses(listeners, settings.addresses())
        data_listeners = [sock for sock, address in assigned.items() if address != settings.control]
        worker.tls = control_context(settings.control_tls, self._region)
        if settings.tls.acme is not None:
            # Imported lazily because the acme package is optional.
            from fastcore_services.gateway.acme.manager import AcmeManager

            self._acme = AcmeManager(settings.tls.acme, self.proxy, self.metrics_registry, PREFIX)
        if settings.tls.listen:
            protocols = ("h2", "http/1.1", "http/1.0") if settings.http2 else ("http/1.1", "http/1.0")
            self._tls = ListenerTls(settings.tls, protocols, self._region, self.metrics_registry, PREFIX, self._acme)
        by_address = {listener.address: listener for listener in (*settings.listen, *settings.tls.listen)}
        for sock in data_listeners:
            configured = by_address[assigned[sock]]
            context = self._tls.context if self._tls and configured in settings.tls.listen else None
            self.proxy.listen(
                sock,
                context,
                name=configured.name,
                https=configured.behind_tls,
                proxy_protocol=configured.proxy_protocol,
            )
        store = open_store(self._region, self.metrics_registry.series_max)
        self._workers = WorkerReports(store, self.metrics_registry)
        self._recent = RecentRequests(self.proxy, store, self.metrics_registry)
        self.started = self._workers.started
        self._publish(no_yield)
        self.history = TrafficHistory(
            RouteCounts(self.metrics_registry, PREFIX), store, self.metrics_registry.is_leader
        )
        self._cleanup = SeriesCleanup(self.metrics_registry, PREFIX)
        self._follow_routes()
        self.history.start()
        self.monitor = self._create_monitor()
        self.monitor.start()
        self._publisher = background.spawn(self._publish_forever)
        self._statsd = StatsdExporter("gateway", settings.statsd, worker, self._publish_paced)
        return data_listeners

    def reconfigure(self, settings: Gateway, maybe_yield: YieldCallback) -> None:
        """Apply new settings to the running proxy. In-flight requests keep their old settings.

        Only the settings that are listed in `restart_required.LIVE` can change this way; the others need new workers.

        Args:
            maybe_yield: Called frequently, so that the event loop can serve requests in the meantime.

        Raises:
            OSError, ValueError, RegionError: The settings cannot be applied. Nothing has changed.
        """
        before = self.settings
        self._is_starting = False  # The new settings' targets must not delay readiness, as those at start-up do.
        self._publish(maybe_yield)  # Record the final counts of the upstreams and limits that the new settings replace.
        self._apply_settings(settings, maybe_yield)
        self.settings = settings
        self._engine_metrics.retry_overflowed()
        self._follow_routes()
        if self._tls is not None:
            self._tls.follow(settings.tls)
        if settings.access_log.path != before.access_log.path:
            self._move_log(settings.access_log.path)

    def verify(self, settings: Gateway, maybe_yield: YieldCallback) -> None:
        """Raise ValueError or RegionError if `settings` do not fit the tables that exist in shared memory."""
        open_cache(settings, self._region, maybe_yield)
        self._limits.with_settings(settings)

    def drain(self) -> None:
        """Stop accepting connections and running health checks. In-flight requests continue."""
        self.metrics_registry.resign()
        self._upstreams.stop_checks()
        self.proxy.drain()
        self._publish(no_yield)

    def drained(self) -> bool:
        return not self.proxy.connections

    def stop(self) -> None:
        self._stop_proxy()
        self._flush_telemetry()

    def _stop_proxy(self) -> None:
        """Stop the proxy and its background tasks."""
        self._publisher.kill(block=False)
        self.history.stop()
        self._upstreams.stop()
        for component in (self.monitor, self._sharing, self.auth, self._quotas, self._tls, self._acme):
            if component is not None:
                component.stop()
        self.proxy.stop()

    def _flush_telemetry(self) -> None:
        """Send the last spans and metrics, and close the access log."""
        if self._tracer is not None:
            self._tracer.stop()
        self._statsd.stop()
        self._publish(no_yield)
        self.proxy.close_log()

    def reopen_logs(self) -> None:
        try:
            self.proxy.reopen_log()
        except OSError as error:
            log.error(
                "cannot reopen the access log %s: %s; lines still go to the file that is already open",
                self.settings.access_log.path,
                error.strerror,
            )

    # --- Methods that the admin API calls ---

    def not_ready(self) -> list[str]:
        """Return the reasons why this worker is not ready for traffic, or an empty list if it is ready.

        An unhealthy upstream is not such a reason, because routes to other upstreams still work.
        """
        reasons = ["draining: this worker takes no new connections"] if self.proxy.draining else []
        return reasons + self.fleet.not_ready() + self._pending_first_checks()

    def share_purges(self) -> str | None:
        return self._sharing.flush_purges() if self._sharing else None

    @periodic()
    def status(self) -> dict[str, Any]:
        self._publish(checkpoint)
        return {
            "pid": os.getpid(),
            **self.fleet.status(),
            "workers": [report.status for report in self._workers.read()],
            "connections": self._engine_metrics.gauges["connections"].value,
            "active_requests": self._engine_metrics.gauges["active_requests"].value,
        }

    def recent_requests(self, kind: Kind) -> list[RecentRequest]:
        self._publish_paced()
        return self._recent.read(kind)

    def routes(self) -> list[dict[str, Any]]:
        return describe_routes(self.settings)

    @periodic()
    def upstreams(self) -> list[dict[str, Any]]:
        self._publish(checkpoint)  # Otherwise a connection that has just become busy would still be reported as idle.
        return self._engine_metrics.upstreams(self._workers.read())

    def limits(self) -> dict[str, Any]:
        view = dict(self._limits.view())
        if self._quotas:
            view["redis"] = self._quotas.view
        return view

    def reset_limit(self, name: str, key: Mapping[str, str], provider: str | None) -> bool:
        """Reset the rate limit `name` for one `key`, such as a client IP, so that the key has its full quota again.

        Returns whether the key had used any of its quota. Raises OSError if the limit is shared through Redis and Redis
        is unreachable; the quota has then been reset on this machine only.
        """
        # A user has one key per auth provider. Reset all local ones first, because the calls to Redis may fail.
        keys = self._limits.expand_key(key, provider)
        had_usage = False
        for provider_key in keys:
            had_usage |= self._limits.reset(name, provider_key)
        for provider_key in keys:
            reset_arguments = self._limits.shared_key(name, provider_key)
            if reset_arguments is not None and self._quotas is not None:
                had_usage |= self._quotas.reset(*reset_arguments)
        return had_usage

    def cache_statistics(self) -> dict[str, Any] | None:
        return statistics(self.cache) if self.cache is not None else None

    def purge_cache(self, selector: dict[str, str], soft: bool) -> bool:
        if self.cache is not None:
            purge(self.proxy, selector, soft)
        return self.cache is not None

    def auth_providers(self) -> list[dict[str, Any]]:
        return self.auth.status() if self.auth else []

    def exposition(self, accept: str | None) -> tuple[str, bytes]:
        self._publish_paced()
        if self.metrics_registry.series_count > INLINE_SERIES_MAX:
            return in_thread(self.metrics_registry.exposition, accept)
        return self.metrics_registry.exposition(accept)

    # --- Internals ---

    def _create_monitor(self) -> Monitor:
        metrics = self.metrics_registry
        checks = [
            Current(observe_data_directory),
            ProcessCheck(),
            FleetCheck(self.fleet),
            UpstreamCheck(lambda: (member.engine for member in self._upstreams.paced()), metrics, PREFIX),
            RouteCheck(self.history.counts, self._recent.read, metrics, PREFIX),
            CertificateCheck(metrics, PREFIX),
            *metric_checks(metrics, PREFIX),
        ]
        return Monitor("gateway", lambda: self.settings, self._region, metrics, checks, self.fleet.lease)

    def _pending_first_checks(self) -> list[str]:
        """Return a /readyz message for each upstream whose targets still await their first health check after
        start-up.
        """
        if not self._is_starting:
            return []
        pending = []
        for member in self._upstreams:
            if not member.checker:
                continue
            if unknown := member.checker.unknown():
                pending.append(f"upstream {member.engine.name}: not checked yet: {', '.join(unknown)}")
        # Start-up ends for good once every target has been checked.
        self._is_starting = bool(pending)
        return pending

    def _apply_settings(self, settings: Gateway, maybe_yield: YieldCallback) -> None:
        """Build the routes and upstreams for `settings`, and activate them. If building fails, the old ones stay
        active.
        """
        cache = open_cache(settings, self._region, maybe_yield)
        if cache is not None and self.cache is None:
            self.cache = cache
            self.proxy.use_cache(cache)
            if self._sharing is not None:
                self._sharing.share_cache(self.proxy, entries=settings.cache.shared)
            elif "proxy.purge_outbox" in self._region.sections():
                # A reload has removed `redis`. Keep recording purges, or the purged entries would return from Redis
                # if another reload restores it.
                CachePeers(self.proxy)
        limits = self._limits.with_settings(settings)
        if limits.shared:
            self._start_quota_client(settings)
        if settings.auth.providers or self.auth:
            self._prepare_auth(settings)
        members = self._upstreams.prepare(settings, maybe_yield)
        try:
            self._upstreams.wait_for_dns(members, RESOLVE_WAIT_SECONDS)
            router = in_thread(router_of(settings, maybe_yield).build)
            routes = RouteSource(
                settings,
                lambda name: members[name].engine,
                self.auth.route if self.auth else None,
                lambda route: self._hook_runner(settings).route(route),
                has_cache=self.cache is not None,
            )
            self.proxy.set_routes(router, routes, limits.engine, maybe_yield=maybe_yield, **table_options(settings))
        except BaseException:
            self._upstreams.cancel(members)
            if self.auth is not None:
                self.auth.cancel()
            raise
        self._limits = limits
        self._upstreams.commit(members)
        if self.auth is not None:
            self.auth.commit()

    def _share_health(self) -> None:
        try:
            self.proxy.use_region(self._region)
        except RegionError as error:
            # Continue with separate health state in each worker. This can happen after a live upgrade (SIGUSR2), if the
            # inherited shared memory has the layout of another fastcore version.
            log.error(
                "cannot use shared memory for upstream health: %s; upstream state is not shared between "
                "workers until the next restart",
                error,
            )

    def _start_quota_client(self, settings: Gateway) -> None:
        """Start the Redis client for rate limits that are shared between gateways, unless it is already running."""
        if self._quotas is None:
            # Imported lazily because the redis package is optional.
            from fastcore_services.gateway.ratelimit.quota_client import QuotaClient

            assert settings.redis is not None
            assert self._sharing is not None
            self._quotas = QuotaClient(
                settings.redis,
                self._sharing.deployment,
                self._reactor,
                self._region,
                self.proxy,
                self.metrics_registry,
                PREFIX,
            )

    def _prepare_auth(self, settings: Gateway) -> None:
        """Start the auth service, or prepare the running one for `settings`."""
        if self.auth is not None:
            self.auth.prepare(settings)
        else:
            self.auth = AuthService(settings, self._region, self.fleet.replica, self.metrics_registry, PREFIX)
            self.auth.start(self._reactor, self.proxy)

    def _hook_runner(self, settings: Gateway) -> HookRunner:
        """Return the hook runner, starting it on first use. It runs until the worker exits."""
        if self._hooks is None:
            self._hooks = HookRunner(settings.hooks, self._reactor, self.proxy, self.metrics_registry, PREFIX)
        return self._hooks

    def _move_log(self, path: str) -> None:
        """Switch the access log to `path`, or close it for "off". If opening fails, the old destination stays."""
        if path == "off":
            self.proxy.close_log()
            return
        try:
            self.proxy.open_log(path)
        except OSError as error:  # The file has become inaccessible since the settings were validated.
            log.error(
                "cannot open the access log %s: %s; logging continues with the previous destination",
                path,
                error.strerror,
            )

    def _publish_forever(self) -> None:
        while True:
            background.wait_for_tick(PUBLISH_SECONDS)
            with periodic():
                self._do_housekeeping()

    def _do_housekeeping(self) -> None:
        """Maintain the worker's shared state, and publish its metrics. A reload can come between any two steps."""
        self._limits.reclaim()
        self._upstreams.touch()
        self._upstreams.report()
        self._pending_first_checks()  # This ends the start-up phase even if nothing polls /readyz.
        self.proxy.sweep()
        self._publish(checkpoint)
        self._engine_metrics.report(self.settings)
        names_in_use = {"route": self.history.counts.names, "limit": self.settings.rate_limits}
        # If series of removed routes, limits or targets were freed, those that found no room can register now.
        if self._cleanup.run(names_in_use, self._upstreams):
            self._engine_metrics.retry_overflowed()
            self.proxy.retry_metrics()

    def _follow_routes(self) -> None:
        self.history.counts.follow(route_name(index, route) for index, route in enumerate(self.settings.routes))

    @periodic()
    def _publish_paced(self) -> None:
        self._publish(checkpoint)

    def _publish(self, maybe_yield: YieldCallback) -> None:
        """Copy the proxy engine's statistics to this worker's shared metrics."""
        self._limits.publish()
        self.fleet.publish()
        self._spool.publish()
        if self._tls is not None:
            self._tls.publish()
        self._engine_metrics.publish(maybe_yield)
        self._workers.publish(self._engine_metrics.worker())
        # Under `fastcore up`, a developer watches the server log, so failed requests go there if no access log has
        # them.
        self._recent.publish(log_failures=self._is_under_up and self.settings.access_log.path == "off")
