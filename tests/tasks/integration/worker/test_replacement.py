"""Children are forked from a loaded application, and are replaced within the worker's limits."""

import os
import signal
from collections import Counter
from pathlib import Path

import pytest

from tests.support.sanitizers.environment import ASAN
from tests.support.waiting import eventually
from tests.tasks.support import worker_jobs as jobs
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.worker_fixtures import (
    SINGLE_PROCESS,
    Start,
    run_broker,
    use_broker,
    wait_for_failure,
    wait_until_empty,
    worker_factory,
)
from tests.tasks.support.worker_process import has_exited

broker = pytest.fixture(scope="module")(run_broker)
broker_in_use = pytest.fixture(autouse=True)(use_broker)
start = pytest.fixture(worker_factory)

PROGRAM = """
import atexit
from tests.tasks.support.worker_jobs import app, note
note("imports {0}")
atexit.register(note, "exits {0}")
app.task(name="probe")(lambda: note("runs {0}"))
"""
probe = jobs.app.external_task("probe")


@pytest.mark.sampled
@pytest.mark.parametrize("pool", ["processes", "threads", "greenlets", "asyncio"])
def test_recycled_children_neither_import_the_application_nor_see_new_code(
    pool: str, broker: BrokerProcess, start: Start, tmp_path: Path
) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM.format("old"))
    worker = start("--pool", pool, "--concurrency", "2", "--max-jobs", "1", app="shop:app")
    worker.wait_for_line("imports old")
    (tmp_path / "shop.py").write_text(PROGRAM.format("newer"))
    probe.enqueue_many([()] * 10)
    wait_until_empty(broker)
    assert worker.stop() == 0
    assert worker.lines() == ["imports old", *["runs old"] * 10, "exits old"]
    assert len(set(worker.processes())) == 11 and "WARNING" not in worker.text


DJANGO = """
from django.conf import settings
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "CONN_MAX_AGE": None}})
from django.db import connection
from tests.tasks.support.worker_jobs import app, note
connection.ensure_connection()
app.on_worker_start(lambda: note("inherits", connection.connection))
"""


@pytest.mark.full
def test_child_does_not_inherit_a_django_connection_from_the_import(start: Start, tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(DJANGO)
    start(*SINGLE_PROCESS, app="shop:app").wait_for_line("inherits None")


@pytest.mark.full
def test_sighup_follows_the_symlink_to_the_new_release(start: Start, tmp_path: Path) -> None:
    for release in ("r1", "r2"):
        (tmp_path / release).mkdir()
        (tmp_path / release / "shop.py").write_text(PROGRAM.format(release))
    (current := tmp_path / "current").symlink_to("r1")
    worker = start(*SINGLE_PROCESS, app="shop:app", cwd=current)
    probe.enqueue()
    worker.wait_for_line("runs r1")
    current.unlink()
    worker.process.send_signal(signal.SIGHUP)
    worker.wait_for_log("cannot start a process for shop:app")
    current.symlink_to("r2")
    worker.process.send_signal(signal.SIGHUP)
    worker.wait_for_line("exits r1")
    probe.enqueue()
    worker.wait_for_line("runs r2")


@pytest.mark.full
@pytest.mark.parametrize(("pool", "processes"), [("processes", 4), ("threads", 2)])
def test_reload_neither_interrupts_jobs_nor_exceeds_the_concurrency(
    pool: str, processes: int, broker: BrokerProcess, start: Start, tmp_path: Path
) -> None:
    gates = [tmp_path / f"gate{number}" for number in range(6)]
    jobs.until.enqueue_many([(str(gate),) for gate in gates])
    worker = start("--pool", pool, "--concurrency", "3")
    eventually(lambda: len(worker.lines()) == 3, "three jobs to start")
    old = worker.children()
    worker.process.send_signal(signal.SIGHUP)
    eventually(lambda: {each["pid"] for each in broker.get("/workers")} & (worker.children() - old), "a replacement")
    for number, gate in enumerate(gates):
        assert len(worker.children()) <= processes
        gate.touch()
        eventually(lambda n=number: len(worker.lines()) >= min(6, n + 4) + n + 1, "the next job")  # type: ignore[misc]
    wait_until_empty(broker)
    running = 0
    for line in worker.lines():
        running += 1 if line.startswith("begins") else -1
        assert running <= 3, worker.lines()
    assert len(worker.lines()) == 12 and not old & set(worker.processes()[-1:])
    eventually(
        lambda: len(worker.children()) == processes - 1 and len(worker.templates()) == 1, "the old release to end"
    )


@pytest.mark.full
def test_old_children_keep_working_while_the_start_hook_of_the_new_release_fails(start: Start, tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM.format("old"))
    worker = start(*SINGLE_PROCESS, app="shop:app")
    probe.enqueue()
    worker.wait_for_line("runs old")
    (tmp_path / "shop.py").write_text(PROGRAM.format("new") + "app.on_worker_start(lambda: 1 / 0)")
    worker.process.send_signal(signal.SIGHUP)
    worker.wait_for_log("could not be loaded in a worker process")
    probe.enqueue()
    eventually(lambda: worker.lines().count("runs old") == 2, "the old child to run the job")


@pytest.mark.full
def test_killed_template_is_replaced_without_disturbing_a_running_job(start: Start, tmp_path: Path) -> None:
    jobs.until.enqueue(str(gate := tmp_path / "gate"))
    worker = start(*SINGLE_PROCESS, "--max-jobs", "1")
    worker.wait_for_line(f"begins {gate}")
    (template,) = eventually(lambda: len(worker.children()) == 2 and worker.templates())
    os.kill(template, signal.SIGKILL)
    worker.wait_for_log(f"the template process {template} has ended")
    assert not has_exited(worker.processes()[0])
    gate.touch()
    jobs.quick.enqueue_many([(1,), (2,)])
    worker.wait_for_line("quick 2")
    assert worker.lines() == [f"begins {gate}", f"ends {gate}", "quick 1", "quick 2"]


@pytest.mark.sampled
@pytest.mark.skipif(ASAN, reason="the sanitizer's own memory would count towards the limit")
@pytest.mark.parametrize("pool", ["processes", "asyncio"])
def test_child_over_its_memory_limit_takes_no_further_job(pool: str, broker: BrokerProcess, start: Start) -> None:
    jobs.quick.enqueue_many([(n,) for n in range(500)])  # These make the child prefetch the others.
    jobs.allocate.enqueue_many([(60,)] * 6)
    worker = start("--pool", pool, *SINGLE_PROCESS, "--max-memory", "130MB")
    wait_until_empty(broker)
    leaks = Counter(pid for line, pid in zip(worker.lines(), worker.processes(), strict=True) if line == "allocates")
    assert list(leaks.values()) == [2, 2, 2]
    assert "exited: exceeded --max-memory with " in worker.text and "WARNING" not in worker.text


RELEASE = """
from fastcore_client._internal import deploys
from tests.tasks.support.worker_jobs import app, note
deploys.DEPLOY_SECONDS = {patience}
app.task(name="changed")(lambda {parameters}: note("changed"))
"""


@pytest.mark.sampled
@pytest.mark.parametrize("pool", ["processes", "asyncio"])
def test_job_that_a_release_cannot_run_waits_for_another_without_using_a_retry(
    pool: str, broker: BrokerProcess, start: Start, tmp_path: Path
) -> None:
    (tmp_path / "old.py").write_text(RELEASE.format(patience=3600, parameters="user"))
    (tmp_path / "new.py").write_text(RELEASE.format(patience=0, parameters="user, hard") + PROGRAM.format("new"))
    with broker.connect() as producer:
        producer.push("added", jobtype="probe", retry=0)
        producer.push("longer", jobtype="changed", args=[7], custom={"kwargs": {"hard": True}}, retry=0)
        producer.push("ancient", jobtype="removed", retry=-1, created_at="2020-01-01T00:00:00Z")
    old = start("--pool", pool, *SINGLE_PROCESS, app="old:app")
    old.wait_for_log("probe added is requeued for 1 s, for another release to run: unknown task 'probe'")
    old.wait_for_log("changed longer is requeued")
    old.wait_for_log("removed ancient is requeued")
    assert old.stop() == 0 and "ERROR" not in old.text
    start(*SINGLE_PROCESS, app="new:app")
    eventually(lambda: broker.counts() == {"dead": 1}, "the jobs to end")
    assert sorted(old.lines()) == ["changed", "imports new", "runs new"]
    assert wait_for_failure(broker, "ancient", "dead")["errtype"] == "UnknownTaskError"
