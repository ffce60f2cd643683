"""Converts the top-level settings to those of the proxy engine, for workers and for `fastcore gateway explain`."""

from typing import Any

from fastcore._internal.proxy import Proxy
from fastcore.reactor import Reactor
from fastcore_services.common.config import masking
from fastcore_services.gateway.config.listeners import https_redirect_of
from fastcore_services.gateway.config.model import Gateway


def create_proxy(reactor: Reactor, settings: Gateway) -> Proxy:
    """Return a proxy engine without routes or listeners."""
    return Proxy(
        reactor,
        name=settings.server_name,
        trusted=settings.trusted_proxies,
        forwarded=settings.forwarded,
        log_sample=settings.access_log.sample,
        log_subject=settings.access_log.subject,
        header_bytes=settings.limits.header_bytes,
        # Disable the proxy-wide body size limit. Each route enforces its own, which may exceed `limits.body_bytes`.
        body_bytes=0,
        connections=settings.limits.connections,
        header_timeout=settings.timeouts.header / 1000,
        idle_timeout=settings.timeouts.idle / 1000,
        body_timeout=settings.timeouts.body / 1000,
        write_timeout=settings.timeouts.write / 1000,
        http2=settings.http2,
        spool=settings.buffering.engine(),
    )


def table_options(settings: Gateway) -> dict[str, Any]:
    """Return the keyword arguments of `Proxy.set_routes` that apply to all routes."""
    identity_headers: set[str] = set()
    for provider in settings.auth.providers.values():
        identity_headers.update(provider.identity_headers)
    return {
        "identity_headers": sorted(identity_headers),
        "secret_parameters": [*masking.SECRET_PARAMETERS, *settings.auth.key_parameters],
        "https_redirect": https_redirect_of(settings),
        "quotas": [settings.plans[name].units_per_period() for name in sorted(settings.plans)],
        "ip_filter": settings.ip_filter.table if settings.ip_filter else b"",
    }
