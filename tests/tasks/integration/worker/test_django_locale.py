"""The language and time zone that a Django job activates end with that job."""

from pathlib import Path

import pytest

from tests.support.waiting import eventually
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import Start, run_broker, worker_factory

pytestmark = pytest.mark.full

broker = pytest.fixture(scope="module")(run_broker)
start = pytest.fixture(worker_factory)

PROJECT = """
import django
from django.conf import settings
from django.utils import timezone, translation
from fastcore_client import App
from tests.tasks.support.worker_jobs import note

settings.configure(LANGUAGE_CODE="fr", TIME_ZONE="Europe/Paris")
django.setup()
app = App()

@app.task(name="sync")
def activate(language):
    note(f"{translation.get_language()},{timezone.get_current_timezone_name()}")
    translation.activate(language) if language else translation.deactivate_all()
    timezone.activate("Asia/Tokyo")
    if language == "de":
        raise ValueError

@app.task(name="async")
async def activate_async(language):
    activate.function(language)
"""


@pytest.mark.parametrize("pool", ["processes", "threads", "greenlets", "asyncio"])
def test_each_job_starts_with_the_defaults(pool: str, broker: BrokerProcess, start: Start, tmp_path: Path) -> None:
    (tmp_path / "project.py").write_text(PROJECT)
    jobs = [(jobtype, language) for jobtype in ("sync", "async") for language in ("ja", "de", None, "ja")]
    with broker.connect() as producer:
        for number, (jobtype, language) in enumerate(jobs):
            producer.push(f"{pool}-{number}", jobtype=jobtype, args=[language], retry=0)
    worker = start("--pool", pool, "--concurrency", "1", app="project:app")
    eventually(lambda: len(worker.lines()) == len(jobs), "the jobs")
    assert worker.stop() == 0
    assert set(worker.lines()) == {"fr,Europe/Paris"}, worker.text


@pytest.mark.parametrize("zone", [None, "", "Europe"])
def test_jobs_run_without_a_default_time_zone(
    zone: str | None, broker: BrokerProcess, start: Start, tmp_path: Path
) -> None:
    # If the tzdata package is installed, zoneinfo tries to open the directory of a region as a file.
    (tmp_path / "tzdata" / "zoneinfo" / "Europe").mkdir(parents=True)
    for package in ("tzdata", "tzdata/zoneinfo"):
        (tmp_path / package / "__init__.py").touch()
    project = PROJECT.replace('TIME_ZONE="Europe/Paris"', f"USE_TZ=False, TIME_ZONE={zone!r}")
    (tmp_path / "project.py").write_text(project + 'app.task(name="plain")(lambda: note("ran"))')
    with broker.connect() as producer:
        producer.push(f"plain-{zone}", jobtype="plain", retry=0)
    worker = start("--concurrency", "1", app="project:app")
    eventually(lambda: worker.lines() == ["ran"], "the job")
    assert worker.stop() == 0
