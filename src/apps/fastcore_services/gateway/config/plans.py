"""Settings and validation of the consumers' plans, and of what a request costs them."""

import re
from collections.abc import Iterator, Mapping
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field

from fastcore_services.common.config.base import Finding, Listed, Section, field_token
from fastcore_services.gateway.config.auth import CONSUMER_CLAIMS
from fastcore_services.gateway.config.limits import DAY_MS, USE_A_QUOTA, Names, RateLimit, check_limit_names

COST_MAX = 1_000_000_000
_OWN_KEYS = {"user", *(f"claim:{claim}" for claim in CONSUMER_CLAIMS)}
_QUOTA = re.compile(r"([1-9][0-9]{0,14})/(day|month)")


def _quota(value: Any) -> Any:
    if not isinstance(value, str) or not _QUOTA.fullmatch(value):
        raise ValueError(f"invalid quota {value!r}: must be a positive number per day or month, as in 10000/month")
    return value


def _quotas(value: Any) -> Any:
    return value if isinstance(value, list | tuple | str) else [value]


def _one_per_period(quotas: tuple[str, ...]) -> tuple[str, ...]:
    if len({quota.partition("/")[2] for quota in quotas}) < len(quotas):
        raise ValueError("a plan must have at most one quota per day and one per month")
    return quotas


def _cost(value: Any) -> Any:
    if isinstance(value, str) and value.startswith("header:"):
        field_token(value.removeprefix("header:"))
    elif type(value) is not int or not 0 <= value <= COST_MAX:
        raise ValueError(f"invalid cost {value!r}: must be header:NAME, or a whole number from 0 to {COST_MAX}")
    return value


Quota = Annotated[str, BeforeValidator(_quota)]
Cost = Annotated[int | str, BeforeValidator(_cost)]


class Plan(Section):
    quota: Annotated[
        tuple[Quota, ...], Listed, BeforeValidator(_quotas), AfterValidator(_one_per_period), Field(max_length=2)
    ] = ()
    """The units of [usage](usage.md) that each consumer may use per calendar day or month (UTC), on all gateways
    together, as in `10000/month` or `[500/day, 10000/month]`. Further requests receive 429.
    """
    rate_limits: Names = ()
    """Rate limits that apply to the plan's consumers on every route that authenticates them, in addition to the route's
    own. Each must count by `user`, or by a claim such as `claim:plan` for a counter that consumers share.
    """

    def units_per_period(self) -> tuple[int, int]:
        """Return the quotas per day and per month. 0 means no limit."""
        units = {"day": 0, "month": 0}
        for quota in self.quota:
            amount, _, period = quota.partition("/")
            units[period] = int(amount)
        return units["day"], units["month"]


def check_plans(plans: Mapping[str, Plan], limits: Mapping[str, RateLimit]) -> Iterator[Finding]:
    """Yield errors for a plan's limits that do not exist, do not tell consumers apart, or ought to be quotas."""
    for name, plan in plans.items():
        at = ("plans", name, "rate_limits")
        yield from check_limit_names(at, plan.rate_limits, limits)
        for index, used in enumerate(plan.rate_limits):
            if used not in limits:
                continue
            if _OWN_KEYS.isdisjoint(limits[used].by):
                yield (*at, index), f"{used} does not count each consumer separately; add `by: [user]` to it"
            if limits[used].period >= DAY_MS:
                yield (*at, index), f"{used} lasts a day, but a rate limit's count can be lost; {USE_A_QUOTA}"
