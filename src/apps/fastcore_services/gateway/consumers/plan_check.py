"""Decides whether a consumer may be given a plan. A gateway that lacks the plan would refuse that consumer."""

import functools
from collections.abc import Collection

from fastcore_services.gateway.store import instances, versions
from fastcore_services.gateway.store.database import Session


class PlanCheck:
    """Knows the plans of this gateway, of the other running ones, and of the current version.

    `session` must hold `changes.lock` when `find_problem` is called, so that no new version can remove a plan.
    """

    def __init__(self, session: Session, own_id: str, own_plans: Collection[str]):
        self._session = session
        self._own_id = own_id
        self._own_plans = own_plans

    def find_problem(self, plan: str) -> str:
        """Return why no consumer may be given `plan`, or an empty string."""
        if plan not in self._plans:
            return f"the plan must be one of {', '.join(self._plans)}, not {plan!r}"
        if lacking := [name for name, plans in self._plans_by_gateway if plan not in plans]:
            return (
                f"the plan {plan!r} is not yet in the configuration of {', '.join(lacking)}; `fastcore gateway apply` "
                "gives all gateways the same one"
            )
        return ""

    @functools.cached_property
    def _plans(self) -> Collection[str]:
        stored = versions.latest_plans(self._session)
        return self._own_plans if stored is None else stored

    @functools.cached_property
    def _plans_by_gateway(self) -> list[tuple[str, Collection[str]]]:
        # A gateway without any plans has nothing to do with consumers.
        others: list[tuple[str, Collection[str]]] = [
            (instance.name, instance.report.plans)
            for instance in instances.list_all(self._session)
            if instance.id != self._own_id and not instance.is_silent and instance.report.plans
        ]
        return [("this gateway", self._own_plans), *others]
