"""Supplies a worker with the stored certificates and, in the leader, starts the orders that are due."""

import contextlib
import logging
import time
from collections.abc import Iterator
from typing import Any

import gevent
import gevent.lock
from gevent import subprocess
from josepy.json_util import encode_b64jose

from fastcore._internal.proxy import Proxy
from fastcore.metrics import Metrics
from fastcore_services.common.config.referenced_files import describe_error
from fastcore_services.common.process.helper_process import HelperProcess
from fastcore_services.common.runtime import background
from fastcore_services.common.runtime.threads import in_thread
from fastcore_services.gateway.acme.keys import placeholder_certificate
from fastcore_services.gateway.acme.storage import Storage
from fastcore_services.gateway.config.acme import Acme

log = logging.getLogger("fastcore.gateway")

POLL_SECONDS = 5.0
ORDER_SECONDS = 180
CONCURRENT_ORDERS = 4
REASON_BYTES_MAX = 2000


class AcmeManager:
    """Keeps the certificates of `settings.domains` valid. Errors are logged, and never stop the worker."""

    def __init__(self, settings: Acme, proxy: Proxy, metrics: Metrics, prefix: str):
        self._settings = settings
        self._proxy = proxy
        self._metrics = metrics
        self._prefix = prefix
        self._storage = Storage(settings)
        self._poll_seconds = min(POLL_SECONDS, settings.RETRY_SECONDS)
        self._permits = gevent.lock.Semaphore(CONCURRENT_ORDERS)
        self._storage_errors: dict[str, str] = {}
        self._orders = {
            result: metrics.counter(f"{prefix}_acme_orders", "Certificate orders by result", result=result)
            for result in ("issued", "failed")
        }
        self.placeholder = placeholder_certificate()
        self._load_account()
        self._greenlets: list[Any] = [background.spawn(self._maintain, domain) for domain in set(settings.domains)]
        self._greenlets.append(background.spawn(self._watch_account))

    def stop(self) -> None:
        """Cancel the orders in progress, and start no more."""
        gevent.killall(self._greenlets)

    def certificates(self) -> list[bytes]:
        """Read each domain's key and chain, with blocking I/O. A lost or damaged file yields its previous contents."""
        for domain in self._settings.domains:
            with contextlib.suppress(OSError):  # `_maintain` reports the error.
                self._storage.load(domain)
        return [found.pem for found in map(self._storage.last_valid.get, self._settings.domains) if found]

    @contextlib.contextmanager
    def _logging_storage_errors(self, subject: str) -> Iterator[None]:
        """Suppress a storage error. It is logged only if it differs from that of the last poll for `subject`."""
        previous = self._storage_errors.pop(subject, None)
        try:
            yield
        except (OSError, ValueError) as error:
            reason = describe_error(error)
            self._storage_errors[subject] = reason
            if reason != previous:
                log.error("acme: cannot use the storage for %s: %s", subject, reason)

    def _load_account(self) -> None:
        with self._logging_storage_errors("the account"):
            thumbprint = in_thread(self._storage.account_key).thumbprint()
            self._proxy.serve_acme_challenges(self._settings.domains, encode_b64jose(thumbprint))

    def _watch_account(self) -> None:
        while True:
            gevent.sleep(self._poll_seconds)
            self._load_account()

    def _maintain(self, domain: str) -> None:
        """Keep the domain's gauges current, and order its certificate whenever that is due. This never returns."""
        name = f"{self._prefix}_acme_certificate"
        due = self._metrics.gauge(f"{name}_due", "1 while the certificate is missing or due for renewal", domain=domain)
        expiry = self._metrics.gauge(
            f"{name}_not_after_seconds", "Expiry of the certificate in Unix time", domain=domain
        )
        while True:
            # Gauges are summed over the workers, so only the leader sets them.
            is_leader = self._metrics.is_leader()
            certificate = self._storage.last_valid.get(domain)
            is_due = certificate is None or certificate.renew_at <= time.time()
            due.set(is_leader and is_due)
            expiry.set(int(certificate.expires) if is_leader and certificate else 0)
            # BlockingIOError means that another process is ordering this certificate.
            with self._logging_storage_errors(domain), contextlib.suppress(BlockingIOError):
                if is_leader and in_thread(self._storage.needs_order, domain):
                    with self._permits, in_thread(self._storage.lock, domain):
                        self._order_if_due(domain)
            gevent.sleep(self._poll_seconds)

    def _order_if_due(self, domain: str) -> None:
        """Order the domain's certificate unless it must back off. The caller must hold the domain's lock."""
        attempts, backoff_seconds = in_thread(self._storage.attempts, domain)
        # Another process may have obtained the certificate before this one took the lock.
        if backoff_seconds or not in_thread(self._storage.needs_order, domain):
            return
        # Record the attempt first, so that a crash loop or a full disk cannot exhaust the CA's rate limits.
        in_thread(self._storage.record_attempts, domain, attempts + 1)
        log.info("acme: ordering a certificate for %s", domain)
        failure = self._run_helper(domain)
        self._orders["failed" if failure else "issued"].inc()
        if not failure:
            log.info("acme: obtained a certificate for %s", domain)
            return
        # The same attempt is recorded again, so that the backoff starts when the order has failed.
        in_thread(self._storage.record_attempts, domain, attempts + 1)
        _, backoff_seconds = in_thread(self._storage.attempts, domain)
        log.error("acme: cannot obtain a certificate for %s: %s; retrying in %.0f s", domain, failure, backoff_seconds)

    def _run_helper(self, domain: str) -> str | None:
        """Order a certificate, and return the reason if that fails."""
        try:
            with contextlib.ExitStack() as cleanup:
                helper = HelperProcess(f"{__package__}.order", domain, stdout=subprocess.PIPE)
                cleanup.callback(helper.stdout.close)
                cleanup.callback(helper.stop)
                with gevent.Timeout(ORDER_SECONDS, TimeoutError(f"the order must finish within {ORDER_SECONDS} s")):
                    helper.send_settings(self._settings.model_dump())
                    # The helper prints nothing but the reason of a failure.
                    output = helper.stdout.read(REASON_BYTES_MAX).decode(errors="replace")
                    reason = " ".join(output.split())
                    if reason:
                        return reason
                    status = helper.wait()
                    return f"the helper exited with status {status}" if status else None
        except OSError as error:
            return str(error)
