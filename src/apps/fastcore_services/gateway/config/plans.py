"""Settings and validation of the consumers' plans."""

from collections.abc import Iterator, Mapping

from fastcore_services.common.config.base import Finding, Section
from fastcore_services.gateway.config.auth import CONSUMER_CLAIMS
from fastcore_services.gateway.config.limits import Names, RateLimit, check_limit_names

_OWN_KEYS = {"user", *(f"claim:{claim}" for claim in CONSUMER_CLAIMS)}


class Plan(Section):
    rate_limits: Names = ()
    """Rate limits that apply to the plan's consumers on every route that authenticates them, in addition to the route's
    own. Each must count by `user`, or by a claim such as `claim:plan` for a counter that consumers share.
    """


def check_plans(plans: Mapping[str, Plan], limits: Mapping[str, RateLimit]) -> Iterator[Finding]:
    """Yield errors for a plan's limits that do not exist or do not tell consumers apart."""
    for name, plan in plans.items():
        at = ("plans", name, "rate_limits")
        yield from check_limit_names(at, plan.rate_limits, limits)
        for index, used in enumerate(plan.rate_limits):
            if used in limits and _OWN_KEYS.isdisjoint(limits[used].by):
                yield (*at, index), f"{used} does not count each consumer separately; add `by: [user]` to it"
