"""The Django integration, with the project in tests/tasks/support/django_site and a broker on its database."""

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fastcore_client import App, JobFailedError
from tests.support.fragmenting import Pki
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.django_projects import FASTCORE, SITE, Project

WORKER = ("manage.py", "fastcore_worker")
POOLS = ["processes", "threads", "greenlets", "asyncio"]


@pytest.fixture(scope="module")
def database() -> Iterator[PostgresServer]:
    server = PostgresServer()
    server.run("CREATE TABLE shop_order (id bigserial PRIMARY KEY)")
    yield server
    server.close()


@pytest.fixture(scope="module")
def broker(database: PostgresServer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    store = f"store: postgresql://tester@127.0.0.1:{database.port}/postgres\n"
    process = BrokerProcess(tmp_path_factory.mktemp("django") / "data", store)
    yield process
    process.stop()


@pytest.fixture
def app(broker: BrokerProcess) -> Iterator[App]:
    app = App(f"tcp://127.0.0.1:{broker.port}")
    app.broker.call("FLUSH")
    yield app
    app.close()


@pytest.fixture
def site(database: PostgresServer, broker: BrokerProcess) -> Project:
    return Project(SITE, SITE_POSTGRES_PORT=str(database.port), SITE_BROKER=f"tcp://127.0.0.1:{broker.port}")


def without_manage(site: Project) -> Project:
    """Return the project with the environment that manage.py would set up."""
    path = os.pathsep.join([os.environ["PYTHONPATH"], str(site.directory / "apps")])
    return site.with_variables(DJANGO_SETTINGS_MODULE="mysite.settings", PYTHONPATH=path)


def run_cases(site: Project, *modules: str) -> None:
    options = ["-q", "-c", os.devnull, "--rootdir=.", "--noconftest", "--import-mode=importlib", "-pno:cacheprovider"]
    project = without_manage(site).with_variables(PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    project.run("-m", "pytest", *options, "-pcases.fixtures", *(f"cases/{module}.py" for module in modules))


def call(app: App, name: str, times: int = 1, **options: Any) -> list[Any]:
    """Run a task without retries, and return the results."""
    return app.external_task(name, track=True, retry=0, **options).enqueue_many([()] * times).get(SECONDS)


def test_settings_and_transactions(site: Project) -> None:
    run_cases(site, "configuration", "transactions")


@pytest.mark.full
def test_backend_for_the_tasks_api(site: Project) -> None:
    with site.running(*WORKER, "--pool=threads") as worker:
        run_cases(site, "tasks_api")
        worker.wait_log("ValueError: no stock")  # With Django's default LOGGING, and DEBUG = False.


# --- connections ---


def connections(database: PostgresServer) -> list[object]:
    return [pid for (pid,) in database.run("SELECT pid FROM pg_stat_activity WHERE application_name = 'site'")]


def with_database(site: Project, **changes: Any) -> Project:
    return site.with_variables(SITE_DATABASE=json.dumps({"OPTIONS": {"application_name": "site"}, **changes}))


def terminate_connections(database: PostgresServer) -> None:
    database.run("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'site'")
    eventually(lambda: not connections(database))


@pytest.mark.full
@pytest.mark.parametrize("pool", [*(pytest.param(pool, marks=pytest.mark.full) for pool in POOLS[:2]), *POOLS[2:]])
def test_jobs_succeed_after_their_connections_are_terminated(
    site: Project, app: App, database: PostgresServer, pool: str
) -> None:
    site = with_database(site, CONN_MAX_AGE=None)  # Without CONN_HEALTH_CHECKS.
    with site.running(*WORKER, f"--pool={pool}", f"--concurrency={1 if pool == 'processes' else 3}"):
        for name in ("shop.tasks.query", "shop.tasks.query_async", "shop.tasks.query"):
            call(app, name, 10)
            terminate_connections(database)
            backends = set(call(app, name, 10))
            if pool == "greenlets" and name == "shop.tasks.query":
                eventually(lambda: not connections(database), "the connections of finished greenlets to close")
            else:
                assert len(backends) <= 3  # The connections persist.
        call(app, "shop.tasks.leave_transaction_open", 3)
        call(app, "shop.tasks.query", 10)
        assert database.run("SELECT count(*) FROM shop_order") == [(0,)]


@pytest.mark.full
@pytest.mark.parametrize("pool", POOLS)
def test_connections_are_closed_after_each_job_by_default(
    site: Project, app: App, database: PostgresServer, pool: str
) -> None:
    with with_database(site).running(*WORKER, f"--pool={pool}", "--concurrency=2"):
        for name in ("shop.tasks.query", "shop.tasks.query_async"):
            assert len(set(call(app, name, 10))) == 10
            eventually(lambda: not connections(database), "all connections to close")


OLD_ASGIREF = """
from asgiref.sync import ThreadSensitiveContext
from mysite.settings import *

initialize = ThreadSensitiveContext.__init__
ThreadSensitiveContext.__init__ = lambda self: initialize(self)
"""


@pytest.mark.full
def test_async_tasks_run_if_asgiref_does_not_accept_an_executor(
    site: Project, app: App, database: PostgresServer, tmp_path: Path
) -> None:
    (tmp_path / "old.py").write_text(OLD_ASGIREF)
    options = ("--settings=old", f"--pythonpath={tmp_path}", "--concurrency=1")
    with with_database(site, CONN_MAX_AGE=None).running(*WORKER, *options):
        call(app, "shop.tasks.query_async", 3)
        eventually(lambda: not connections(database), "the connections of finished threads to close")


@pytest.mark.full
def test_own_app_gets_setup_autodiscovery_cleanup_and_logs(site: Project, app: App, database: PostgresServer) -> None:
    # This LOGGING disables all existing loggers.
    overrides = json.dumps({"INSTALLED_APPS": ["shop", "crm"], "LOGGING": {"version": 1}})
    site = with_database(without_manage(site)).with_variables(SITE_SETTINGS=overrides)
    with site.running(*FASTCORE, "worker", "shop.own_app:app", "--concurrency=1") as worker:
        call(app, "shop.own_app.count")
        terminate_connections(database)
        assert call(app, "shop.own_app.count", 10) == [0] * 10
        assert call(app, "shop.tasks.cleanup") + call(app, "crm.tasks.cleanup", queue="crm") == ["shop", "crm"]
        with pytest.raises(JobFailedError):
            call(app, "shop.tasks.fail")
        worker.wait_log("KeyError: 'customer'")


# --- commands ---


def test_check_sets_up_django_and_finds_all_tasks(site: Project) -> None:
    output = without_manage(site).run(*FASTCORE, "worker", "--check", "fastcore_client.django.app")
    assert "shop.tasks.cleanup()" in output
    assert "crm.tasks.cleanup()" in output
    assert "mysite.urls.defined_beside_views()" in output


def test_check_fails_without_tasks(tmp_path: Path) -> None:
    (tmp_path / "empty.py").write_text("from fastcore_client import App\napp = App()")
    assert "has no tasks" in Project(tmp_path).run(*FASTCORE, "worker", "--check", "empty:app", status=78)


@pytest.fixture
def copy(site: Project, tmp_path: Path) -> Project:
    shutil.copytree(SITE, tmp_path / "site")
    return Project(tmp_path / "site", **site.variables)


@pytest.mark.full
def test_import_error_in_a_tasks_module_surfaces(copy: Project) -> None:
    (copy.directory / "apps/crm/tasks.py").write_text("import missing_library")
    assert "No module named 'missing_library'" in copy.run(*WORKER, "--check", status=1)


@pytest.mark.full
def test_command_honours_settings_and_pythonpath_and_rejects_unknown_options(site: Project, tmp_path: Path) -> None:
    (tmp_path / "routed.py").write_text("from mysite.settings import *\nFASTCORE_TASKS['ROUTES'] = {'shop.*': 'slow'}")
    assert "queue='slow'" in site.run(*WORKER, "--settings=routed", "--check", "--pythonpath", str(tmp_path))
    assert "--nonsense" in site.run(*WORKER, "--nonsense", status=2)
    assert "--max-memory" in site.run(*WORKER, "--help")


@pytest.mark.full
def test_worker_reloads_if_debug_is_true(copy: Project, app: App, tmp_path: Path) -> None:
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    project = Project(elsewhere, **copy.variables, SITE_SETTINGS='{"DEBUG": true}')
    command = (str(copy.directory / "manage.py"), "fastcore_worker", "--concurrency=1")
    with project.running(*command):
        assert call(app, "crm.tasks.cleanup", queue="crm") == ["crm"]
        module = copy.directory / "apps/crm/tasks.py"
        module.write_text(module.read_text().replace('return "crm"', 'return "changed"'))
        eventually(lambda: call(app, "crm.tasks.cleanup", queue="crm") == ["changed"])
    with project.running(*command, "--no-reload") as worker:
        worker.wait_log("worker limits")
        assert b"--reload" not in Path(f"/proc/{worker.process.pid}/cmdline").read_bytes()


@pytest.mark.full
def test_tls_setting_serves_producers_and_all_processes_of_the_worker(site: Project, tmp_path: Path) -> None:
    pki = Pki(tmp_path)
    broker = BrokerProcess(tmp_path / "data", f"tls: {pki.block(f'ca_file: {pki.ca_file}')}\n")
    tls = {"CA": str(pki.ca_file), "CERTIFICATE": str(pki.pem)}
    setting = {"URL": f"tls://127.0.0.1:{broker.port}", "TLS": tls, "DEFAULTS": {"track": True}}
    site = site.with_variables(SITE_SETTINGS=json.dumps({"FASTCORE_TASKS": setting}))
    try:
        with site.running(*WORKER, "--concurrency=1") as worker:
            site.run("manage.py", "shell", "-c", f"from shop.tasks import echo; echo.enqueue(1).get({SECONDS})")
        assert "certificate" not in worker.log_text()
    finally:
        broker.stop()
