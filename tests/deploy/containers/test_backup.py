"""`backup` and `restore` bring everything that a Compose project had acknowledged back, and touch nothing else."""

import json
import re
import shutil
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


def database_user(deployment: Deployment) -> str:
    return "fastcore" if "postgres" in deployment.services else "shop"


def query(deployment: Deployment, database: str, statement: str) -> str:
    command = "psql", "-U", database_user(deployment), "--no-align", "--tuples-only", "-c", statement, database
    return deployment.execute("postgres", *command).stdout.strip()


def add_own_database(deployment: Deployment) -> None:
    """Give the application a PostgreSQL of its own, unless the project has one that it can share."""
    if "postgres" in deployment.services:
        return
    file = deployment.directory / "compose.yaml"
    service = {
        "image": "postgres:17",
        "volumes": ["own:/var/lib/postgresql/data"],
        "environment": {"POSTGRES_USER": "shop", "POSTGRES_PASSWORD": "shop"},
        "healthcheck": {"test": ["CMD", "pg_isready", "-h", "127.0.0.1"], "interval": "2s", "start_period": "5m"},
    }
    text = file.read_text().replace("\nservices:\n", f"\nservices:\n  postgres: {json.dumps(service)}\n")
    file.write_text(text.replace("\nvolumes:\n", "\nvolumes:\n  own:\n"))


def test_restore_has_the_keys_the_waiting_jobs_and_the_consumers(deployment: Deployment, tmp_path: Path) -> None:
    site = deployment.site
    backup = tmp_path / "backup"
    customers = Customers(deployment)
    add_own_database(deployment)
    deployment.up()
    deployment.compose("up", "--detach", "--wait", "postgres")
    deployment.execute("postgres", "createdb", "-U", database_user(deployment), "own")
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
    damaged = shutil.copytree(backup, tmp_path / "damaged")
    (damaged / "kv.tar").write_bytes((backup / "kv.tar").read_bytes()[:1000])
    assert "is damaged" in deployment.run_script("restore", "--replace", damaged).stderr
    place_order(site, LATE)
    query(deployment, database_user(deployment), "create table public.payments as select 42")

    # Neither a stopped project's backup nor a restore over its data may seem to succeed.
    deployment.compose("down")
    assert deployment.run_script("backup", tmp_path / "failed").returncode != 0
    assert not list(tmp_path.glob("failed*"))
    assert deployment.run_script("restore", backup).returncode != 0

    restored = deployment.run_script("restore", "--replace", backup)
    assert restored.returncode == 0, restored.stdout + restored.stderr
    everything = [*SHIPPED, *WAITING]
    eventually(lambda: all(order_state(site, number) == "shipped" for number in everything), "jobs", SHIPPING_SECONDS)
    assert order_state(site, LATE) == "unknown"
    customers.check()
    assert query(deployment, "own", "select 1") == "1"
    # The application's tables share the database of the jobs if it enqueues in its own transactions.
    kept = re.search(r"fastcore_replaced_\w+", restored.stdout)
    assert query(deployment, kept[0] if kept else database_user(deployment), "table public.payments") == "42"

    deployment.destroy()
    restored = deployment.run_script("restore", backup)
    assert restored.returncode == 0, restored.stdout + restored.stderr
    eventually(lambda: all(order_state(site, number) == "shipped" for number in everything), "jobs", SHIPPING_SECONDS)
