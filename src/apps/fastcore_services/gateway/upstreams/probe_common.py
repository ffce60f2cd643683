"""Definitions shared by the HTTP/1.1 and HTTP/2 health checks."""

from fastcore_services.gateway.config.health import HealthCheck, status_codes

USER_AGENT = "fastcore-health-check"


class CheckFailedError(Exception):
    """A target failed its health check. The message gives the reason."""


def check_status(status: int, check: HealthCheck) -> None:
    """Raise CheckFailedError unless `status` is one of the check's accepted statuses."""
    if status not in status_codes(check.statuses):
        raise CheckFailedError(f"the target returned HTTP status {status}, which is not in health_check.statuses")
