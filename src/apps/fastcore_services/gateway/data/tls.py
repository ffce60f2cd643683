"""TLS support in a gateway worker: metrics for client-facing TLS, and TLS connections for upstream health checks."""

from typing import TYPE_CHECKING, Any

from fastcore._internal.tls import certificate_expiry
from fastcore.metrics import Gauge, Metrics
from fastcore.shm import Region
from fastcore_services.common.config.tls import ClientTls, Tls
from fastcore_services.common.runtime.tls import TlsWatcher

if TYPE_CHECKING:
    from fastcore_services.gateway.acme.manager import AcmeManager


class ListenerTls(TlsWatcher):
    """Holds the TLS context for connections from clients, and publishes handshake and certificate metrics."""

    def __init__(
        self,
        settings: Tls,
        protocols: tuple[str, ...],
        region: Region,
        metrics: Metrics,
        prefix: str,
        acme: AcmeManager | None,
    ):
        self._acme = acme
        self._metrics = metrics
        self._prefix = prefix
        self._counters = {
            "handshakes": metrics.counter(f"{prefix}_tls_handshakes", "TLS handshakes with clients that succeeded"),
            "resumed": metrics.counter(f"{prefix}_tls_resumed", "TLS handshakes that resumed a session"),
            "failed": metrics.counter(f"{prefix}_tls_failures", "TLS handshakes with clients that failed"),
        }
        self._seen = dict.fromkeys(self._counters, 0)  # The totals that have already been added to the counters.
        self._failing = metrics.gauge(f"{prefix}_tls_reload_failing", "Workers whose last certificate reload failed")
        self._expiries: dict[str, int] = {}  # When each certificate expires, by file.
        super().__init__(settings, region, protocols=protocols)

    def _read(self, settings: Tls) -> dict[str, Any]:
        arguments = super()._read(settings)
        if self._acme is not None:
            pairs = arguments["certificates"] + [(pem, pem) for pem in self._acme.certificates()]
            arguments["certificates"] = pairs or [(self._acme.placeholder, self._acme.placeholder)]
        return arguments

    def _file_versions(self) -> list[object]:
        versions = list(super()._file_versions())
        if self._acme:
            versions += self._acme.certificates()
        return versions

    def loaded(self, settings: Tls, arguments: dict[str, Any]) -> None:
        """Record each certificate's expiry time for the metrics. Called whenever the certificate files have been
        loaded.
        """
        # The certificates from ACME follow the configured ones in `arguments`, and `zip` leaves them out.
        pairs = zip(settings.all_certificates(), arguments["certificates"], strict=False)
        expiries = {item.file: certificate_expiry(chain) for item, (chain, _) in pairs}
        for removed in self._expiries.keys() - expiries.keys():
            self._expiry_gauge(removed).set(0)
        self._expiries = expiries

    def publish(self) -> None:
        """Update the TLS metrics. Only one worker reports certificate expiry, as gauges are summed over workers."""
        for name, total in self.context.stats().items():
            self._counters[name].inc(total - self._seen[name])
            self._seen[name] = total
        self._failing.set(self.failing)
        for file, expiry in self._expiries.items():
            self._expiry_gauge(file).set(expiry if self._metrics.is_leader() else 0)

    def _expiry_gauge(self, file: str) -> Gauge:
        return self._metrics.gauge(
            f"{self._prefix}_tls_certificate_not_after_seconds",
            "Expiry of the certificate in Unix time",
            file=file,
        )


class HealthCheckTls:
    """Opens TLS connections for health checks, using Python's `ssl` module and the upstream's TLS settings."""

    def __init__(self, settings: ClientTls, http2: bool = False):
        self._context = settings.ssl_context()
        if http2:
            self._context.set_alpn_protocols(["h2"])
        self._name = settings.server_name

    def wrap(self, sock: Any, host: str) -> Any:
        """Run the TLS handshake on a connected socket. `host` may include a port. Raises OSError on failure."""
        before_port, _, port = host.rpartition(":")
        name = before_port if port.isdigit() else host
        return self._context.wrap_socket(sock, server_hostname=self._name or name.strip("[]"))
