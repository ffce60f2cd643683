"""Observes the expiry of the certificates with which the gateway serves clients."""

import time
from collections.abc import Iterator

from fastcore.metrics import Metrics
from fastcore_services.common.problems.checks import Check, Series
from fastcore_services.common.problems.conditions import Observation
from fastcore_services.common.problems.wording import duration, quote
from fastcore_services.gateway.problems.conditions import CERTIFICATE_EXPIRED, CERTIFICATE_EXPIRING

WARNING_SECONDS = 14 * 86_400


class CertificateCheck(Check):
    def __init__(self, metrics: Metrics, prefix: str):
        self._expiries = Series(metrics, f"{prefix}_tls_certificate_not_after_seconds", "file")

    def observe(self) -> Iterator[Observation]:
        for file, (expiry, _) in self._expiries.totals().items():
            if not expiry:  # The file is no longer in use.
                continue
            seconds_left = expiry - time.time()
            if seconds_left <= 0:
                summary = f"The certificate in {quote(file)} expired {duration(-seconds_left)} ago."
                yield CERTIFICATE_EXPIRED.observed(summary, file)
            elif seconds_left < WARNING_SECONDS:
                summary = f"The certificate in {quote(file)} expires in {duration(seconds_left)}."
                yield CERTIFICATE_EXPIRING.observed(summary, file)
