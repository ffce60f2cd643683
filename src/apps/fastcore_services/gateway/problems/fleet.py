"""Observes the gateway's store, and whether the gateways that share it agree."""

from collections.abc import Iterator

from fastcore_services.common.problems.checks import Check, observe_disk, postgres_outage
from fastcore_services.common.problems.conditions import Observation
from fastcore_services.common.problems.wording import quote
from fastcore_services.gateway.fleet.member import DIVERGENCES, FleetMember
from fastcore_services.gateway.problems import conditions
from fastcore_services.gateway.store.instances import Instance

METER_NEARLY_FULL = 0.8
NAMED_MAX = 3


class FleetCheck(Check):
    def __init__(self, fleet: FleetMember):
        self._fleet = fleet

    def observe(self) -> Iterator[Observation]:
        fleet = self._fleet
        is_in_outage = bool(fleet.error) and not fleet.error.startswith(DIVERGENCES)
        if is_in_outage and fleet.path is None:
            yield postgres_outage(fleet.error)
        elif is_in_outage:
            summary = f"The gateway's store is unavailable, so changes are refused: {fleet.error}."
            yield conditions.STORE_UNAVAILABLE.observed(summary)
        elif reasons := fleet.not_ready():
            yield conditions.OUT_OF_STEP.observed(f"The gateway is not ready: {reasons[0]}.")
        if not fleet.error:
            yield from observe_differences(fleet.members)
        if fleet.path is not None and fleet.database.exists():
            yield from observe_disk(fleet.path.parent)
        fullness = fleet.meter.fullness
        if fullness >= 1:
            yield conditions.METER_FULL.observed("The usage meter is full, so further consumers receive 503.")
        elif fullness > METER_NEARLY_FULL:
            yield conditions.METER_NEARLY_FULL.observed(f"The usage meter is {fullness:.0%} full.")


def observe_differences(members: list[Instance]) -> Iterator[Observation]:
    """Observe whether the running gateways among `members` serve different configurations."""
    names_by_hash: dict[str, list[str]] = {}
    for member in members:
        if member.report.hash and not member.is_silent:
            names_by_hash.setdefault(member.report.hash, []).append(member.name)
    if len(names_by_hash) > 1:
        groups = [f"{digest} on {', '.join(map(quote, names[:NAMED_MAX]))}" for digest, names in names_by_hash.items()]
        summary = f"The gateways differ in their configuration: {'; '.join(groups[:NAMED_MAX])}."
        yield conditions.CONFIGS_DIFFER.observed(summary)
