"""Compares the configurations of workers and gateways with each other and with the consumers. Does no I/O."""

from collections.abc import Collection, Iterable, Mapping

from msgspec.structs import replace

from fastcore_services.gateway.config.model import Gateway
from fastcore_services.gateway.store.instances import Report

# The settings with rules for all routes, and the values that remove them.
GENERAL_RULES = {"defaults": "{}", "ip_filter": "null"}


def report_of(settings: Gateway) -> Report:
    """Return what gateways must know about each other's `settings`. The caller adds the version and the hash."""
    with_keys = {name for name, provider in settings.auth.providers.items() if provider.has_consumers}
    on_routes = {name for route in settings.routes if route.auth for name in route.auth.providers}
    sections = {key: getattr(settings, key) for key in GENERAL_RULES}
    return Report(
        plans=tuple(sorted(settings.plans)),
        accepts_keys=bool(with_keys),
        has_route_for_keys=bool(with_keys & on_routes),
        has_route_with_auth=bool(on_routes),
        general_rules=tuple(key for key, section in sections.items() if section and section.model_fields_set),
    )


def combine(workers: Collection[Report]) -> Report:
    """Return the report of a gateway, which is only as far as its slowest worker."""
    if not workers:
        return Report()
    slowest = min(workers, key=lambda report: -1 if report.version is None else report.version)
    failed = next((report for report in workers if report.failed_version is not None), slowest)
    return replace(slowest, failed_version=failed.failed_version, error=failed.error)


def describe_missing_plans(plans: Iterable[str], consumers_by_plan: Mapping[str, int]) -> str:
    """Name the plans that consumers have and `plans` lacks, or return "" if there are none."""
    missing = sorted(consumers_by_plan.keys() - set(plans))
    return ", ".join(f"the plan {plan!r} of {_consumers(consumers_by_plan[plan])}" for plan in missing)


def find_lockout(old: Report, new: Report, consumers_by_plan: Mapping[str, int]) -> str:
    """Return why replacing the configuration `old` with `new` would lock out consumers, or "" if it would not."""
    served = {plan: count for plan, count in consumers_by_plan.items() if plan in old.plans}
    if missing := describe_missing_plans(new.plans, served):
        return f"plans: the change would remove {missing}; give them another plan first"
    if served and old.accepts_keys and not new.accepts_keys:
        return (
            f"auth.providers: the change would lock out the keys of {_consumers(sum(served.values()))}, because no "
            "provider has `api_keys: {consumers: true}`; keep one, or delete the consumers first"
        )
    if served and old.has_route_for_keys and new.has_route_with_auth and not new.has_route_for_keys:
        return (
            f"routes: the change would lock out the keys of {_consumers(sum(served.values()))}, because no route would "
            "accept them; name their provider in a route's `auth`, or delete the consumers first"
        )
    return ""


def _consumers(count: int) -> str:
    return "1 consumer" if count == 1 else f"{count:,} consumers"
