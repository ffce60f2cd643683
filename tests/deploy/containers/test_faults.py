"""The Compose projects lose no acknowledged order under load and faults.

The gateways also keep a consumer, a revocation and usage, although their root file system is read-only.

`make test-endurance` runs the high-availability project for 90 minutes, and checks it for leaks as well.
`make test-upgrade` starts it on the images of an earlier revision, which the rolling restart replaces.
"""

import os
from pathlib import Path

import pytest

from tests.deploy.support import engine
from tests.deploy.support.compose import scenarios
from tests.deploy.support.compose.deployment import Deployment
from tests.deploy.support.engine import Images
from tests.support.chaos_report import FaultCounts, Report
from tests.support.seeds import SEED

SECONDS = float(os.environ.get("FASTCORE_SOAK_SECONDS", "0"))
EARLIER_SOURCE = os.environ.get("FASTCORE_EARLIER_SOURCE", "")
MEGABYTES_GROWTH_MAX = 4
DESCRIPTOR_GROWTH_MAX = 10


@pytest.fixture
def upgrade(images: Images) -> scenarios.Upgrade | None:
    if not EARLIER_SOURCE:
        return None
    source = Path(EARLIER_SOURCE)
    return scenarios.Upgrade(source, earlier=engine.build(source, "earlier"), current=images)


@pytest.mark.timeout(SECONDS + 3600)
def test_no_acknowledged_order_is_lost_in_kills_and_restarts(
    deployment: Deployment, upgrade: scenarios.Upgrade | None, report: Report
) -> None:
    name = deployment.directory.name
    result = scenarios.run(deployment, SEED, SECONDS, upgrade)
    orders = result.orders
    print(orders, result.turnover, *result.usage.items(), *result.disk.items(), sep="\n")
    lost = len(orders.missing) + len(orders.unshipped) + orders.missed_deliveries
    duplicated = orders.repeated_jobs + orders.repeated_deliveries
    report(FaultCounts("all", f"Compose, {name}", len(result.faults), orders.acknowledged, lost, duplicated))
    assert (orders.missing, orders.unshipped, result.problems) == ([], [], [])
    assert (orders.missed_deliveries, orders.repeated_deliveries, orders.failed_recoveries) == (0, 0, 0)
    assert orders.is_order_consistent and orders.acknowledged > 10
    assert name == "single" or all(result.turnover.get(step, 0) > 10 for step in ("visit", "view_page", "write_key"))
    assert (result.usage and result.disk) or name == "single" or SECONDS < 1800
    for service, (_, early, _, late) in result.usage.items():  # Caches and buffers fill during the first quarter.
        assert late.megabytes - early.megabytes <= MEGABYTES_GROWTH_MAX, service
        assert late.descriptors - early.descriptors <= DESCRIPTOR_GROWTH_MAX, service
    for volume, sizes in result.disk.items():  # A log segment can take two quarters to be filled and freed.
        assert sizes[3] <= 1.1 * max(sizes[:2]) + MEGABYTES_GROWTH_MAX, volume
