"""Stop hooks get the same care for Django's database connections as jobs."""

from pathlib import Path

import pytest

from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import Start, run_broker, worker_factory

broker = pytest.fixture(scope="module")(run_broker)
start = pytest.fixture(worker_factory)

PROJECT = """
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection
from fastcore_client import App
from tests.tasks.support.worker_jobs import note

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}})
app = App()

def query():
    note("new" if connection.connection is None else "expired")
    connection.cursor().execute("SELECT 1")

async def query_async():
    await sync_to_async(query)()

for hook in (query, query_async):
    app.on_worker_start(hook)
    app.on_worker_stop(hook)
app.task(lambda: note("ran"), name="probe")
"""


@pytest.mark.parametrize(
    "pool", ["threads", *(pytest.param(pool, marks=pytest.mark.full) for pool in ("greenlets", "asyncio"))]
)
def test_stop_hook_does_not_get_the_expired_connection_of_a_start_hook(
    pool: str, broker: BrokerProcess, start: Start, tmp_path: Path
) -> None:
    (tmp_path / "project.py").write_text(PROJECT)
    with broker.connect() as producer:
        producer.push(pool, jobtype="probe")
    worker = start("--pool", pool, app="project:app")
    worker.wait_for_line("ran")
    assert worker.stop() == 0
    assert worker.lines() == ["new", "new", "ran", "new", "new"], worker.text
