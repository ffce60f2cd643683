"""The gateway's TLS in one worker: metrics of the listeners' context, and TLS for health checks."""

from typing import Any

from fastcore.metrics import Gauge, Metrics
from fastcore.shm import Region
from fastcore.tls import certificate_end
from fastcore_services.common.config.tls import ClientTls, Tls
from fastcore_services.common.runtime.tls import TlsWatcher


class ServerSide(TlsWatcher):
    """The context of the data plane's TLS listeners, with metrics."""

    def __init__(self, settings: Tls, protocols: tuple[str, ...], region: Region, metrics: Metrics, prefix: str):
        self._metrics, self._prefix = metrics, prefix
        self._counters = {
            "handshakes": metrics.counter(f"{prefix}_tls_handshakes", "TLS handshakes with clients that succeeded"),
            "resumed": metrics.counter(f"{prefix}_tls_resumed", "Those of them that resumed a session"),
            "failed": metrics.counter(f"{prefix}_tls_failures", "TLS handshakes with clients that failed"),
        }
        self._seen = dict.fromkeys(self._counters, 0)
        self._failing = metrics.gauge(f"{prefix}_tls_reload_failing", "Workers whose last look at certificates failed")
        self._ends: dict[str, int] = {}
        super().__init__(settings, region, protocols=protocols)

    def loaded(self, settings: Tls, arguments: dict[str, Any]) -> None:
        """Record when each certificate expires."""
        pairs = zip(settings.all_certificates(), arguments["certificates"], strict=True)
        ends = {item.file: certificate_end(chain) for item, (chain, _) in pairs}
        for gone in self._ends.keys() - ends.keys():
            self._end_gauge(gone).set(0)
        self._ends = ends

    def publish(self) -> None:
        """Update the metrics. Gauges are summed over the workers, so only one of them reports expiry times."""
        for name, value in self.context.stats().items():
            self._counters[name].inc(value - self._seen[name])
            self._seen[name] = value
        self._failing.set(self.failing)
        for file, end in self._ends.items():
            self._end_gauge(file).set(end if self._metrics.leads() else 0)

    def _end_gauge(self, file: str) -> Gauge:
        return self._metrics.gauge(
            f"{self._prefix}_tls_certificate_not_after_seconds",
            "When a certificate ends, in seconds since 1970",
            file=file,
        )


class Client:
    """TLS for health checks, which use the standard library with the upstream's settings."""

    def __init__(self, settings: ClientTls, http2: bool = False):
        self._context = settings.ssl_context()
        if http2:
            self._context.set_alpn_protocols(["h2"])
        self._name = settings.server_name

    def wrap(self, sock: Any, host: str) -> Any:
        """sock, connected, with TLS over it. host: the target's, with its port perhaps. Raises OSError."""
        name = host.rpartition(":")[0] if host.rpartition(":")[2].isdigit() else host
        return self._context.wrap_socket(sock, server_hostname=self._name or name.strip("[]"))
