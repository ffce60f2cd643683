"""Classifies settings by whether a change applies live, needs new workers, or needs a full restart."""

from typing import Any

from fastcore_services.common.config.base import Section
from fastcore_services.gateway.config.model import Gateway

# Settings that a running worker can apply. All others need new workers or a restart.
LIVE = frozenset(
    {
        "routes",
        "upstreams",
        "rate_limits",
        "plans",
        "defaults",
        "https_redirect",
        "control_token",
        "control_token_alternate",
        "metrics_token",
        "consumers_token",
        "control_hosts",
        "console",
        "problems",
        "audit_log",
        "auth.providers",
        "ip_filter",
        "access_log.path",
        "timeouts.connect",
        "timeouts.upstream_idle",
        "tls.certificate",
        "tls.key",
        "tls.ca_file",
        "tls.certificates",
        "tls.minimum_version",
        "tls.ciphers",
        "tls.client_certificates",
    }
)
# Settings that need a full restart: the sizes of the shared-memory tables, the workers' account, and the store.
# Old and new workers share one replica and one meter, which cannot follow two stores.
RESTART_ONLY = ("cache.memory", "auth.memory", "rate_limit_keys", "metric_series", "user", "group", "store")


def changes_needing_new_workers(old: Gateway, new: Gateway) -> list[str]:
    """Return the dotted paths of the changed settings that running workers cannot apply."""
    return _differing(old, new, "")


def _differing(old: Section, new: Section, prefix: str) -> list[str]:
    """Return the dotted paths of the settings that differ, except those that running workers can apply."""
    paths: list[str] = []
    for name in type(new).model_fields:
        path = prefix + name
        before: Any = getattr(old, name)
        after: Any = getattr(new, name)
        if path in LIVE or before == after:
            continue
        if isinstance(before, Section) and isinstance(after, Section):
            paths += _differing(before, after, f"{path}.")
        else:
            paths.append(path)
    return paths
