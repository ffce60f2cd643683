"""`backup` and `restore` bring everything that a Compose project had acknowledged into empty volumes."""

import stat
from pathlib import Path

from tests.deploy.support.compose.customers import Customers
from tests.deploy.support.compose.deployment import Deployment
from tests.deploy.support.shop import order_state, place_order
from tests.support.waiting import eventually

SHIPPED = range(20)
WAITING = range(20, 40)
LATE = 40
SHIPPING_SECONDS = 120


def test_restore_into_empty_volumes_has_the_keys_the_waiting_jobs_and_the_consumers(
    deployment: Deployment, tmp_path: Path
) -> None:
    site = deployment.site
    backup = tmp_path / "backup"
    customers = Customers(deployment)
    deployment.up()
    customers.sign_up()
    for number in SHIPPED:
        place_order(site, number)
    eventually(lambda: all(order_state(site, number) == "shipped" for number in SHIPPED), "jobs", SHIPPING_SECONDS)
    for service in deployment.services:
        if service.startswith("worker"):
            deployment.stop(service)
    for number in WAITING:
        place_order(site, number)

    saved = deployment.run_script("backup", backup)
    assert saved.returncode == 0, saved.stderr
    assert stat.S_IMODE(backup.stat().st_mode) == 0o700
    assert "exists" in deployment.run_script("backup", backup).stderr
    assert "is running" in deployment.run_script("restore", backup).stderr
    place_order(site, LATE)

    # Neither a stopped project's backup nor a restore over its data may seem to succeed.
    deployment.compose("down")
    assert deployment.run_script("backup", tmp_path / "failed").returncode != 0
    assert not list(tmp_path.glob("failed*"))
    assert deployment.run_script("restore", backup).returncode != 0

    deployment.destroy()
    restored = deployment.run_script("restore", backup)
    assert restored.returncode == 0, restored.stdout + restored.stderr
    everything = [*SHIPPED, *WAITING]
    eventually(lambda: all(order_state(site, number) == "shipped" for number in everything), "jobs", SHIPPING_SECONDS)
    assert order_state(site, LATE) == "unknown"
    customers.check()
