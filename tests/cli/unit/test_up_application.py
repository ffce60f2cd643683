"""What `fastcore up` learns from an application and its gunicorn settings, and the processes that it derives."""

import argparse
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest
from gunicorn.config import Chdir

from fastcore_client import App
from fastcore_client._shared.units import Address
from fastcore_services.cli.up import app_probe, app_tasks
from fastcore_services.cli.up.app_probe import AppInfo
from fastcore_services.cli.up.application import Application
from fastcore_services.cli.up.stack import Stack

ADDRESS = Address("127.0.0.1", 1)
TASK = "from site_jobs import jobs\n@jobs.task\ndef run(): ...\n"
FILES = {
    "site_main.py": "def create_app(config=None):\n    import site_mail, site_orders\n    return lambda a, b: []\n",
    "site_jobs.py": "from fastcore_client import App\njobs = App()\n",
    "site_mail.py": TASK,
    "site_orders.py": TASK,
}


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Chdir, "default", str(tmp_path))  # gunicorn reads the working directory when it is imported.
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(app_probe, "django_settings", lambda: None)
    # Other tests of this process have imported task apps of their own.
    modules = mock.Mock(wraps=sys.modules)
    modules.__contains__ = lambda _, name: name in sys.modules
    modules.items = lambda: [item for item in sys.modules.items() if item[0].startswith("site_")]
    monkeypatch.setattr(app_tasks, "sys", mock.Mock(modules=modules))
    with mock.patch.dict(os.environ):
        os.environ.pop("DJANGO_SETTINGS_MODULE", None)
        yield
    forget_project()


def forget_project() -> None:
    for name in [*FILES, "__config__"]:
        sys.modules.pop(name.removesuffix(".py"), None)


def probe(target: str = "site_main:create_app()", settings: str = "") -> AppInfo:
    Path("gunicorn.conf.py").write_text(settings)
    with mock.patch.object(sys, "argv", ["gunicorn", target]):
        return app_probe.probe()


def start(info: AppInfo, worker: str | None = None) -> Stack:
    """Return a Stack that has created the children for `info`, without running them."""
    arguments = argparse.Namespace(app="site_main:create_app()", worker=worker, no_worker=False, command=[])
    arguments.app_workers = None
    arguments.app_worker_class = None
    arguments.listen = None
    arguments.control = None
    arguments.workers = None
    with mock.patch.object(Stack, "_load_gateway", return_value=(mock.Mock(), "")):
        stack = Stack(arguments, "gateway.yaml", mock.Mock(), {})
    stack._supervisor = mock.Mock()
    stack._services = mock.Mock()
    stack._application = mock.Mock(wraps=Application(arguments, {}, {}))
    stack._app_address = ADDRESS
    stack._application.probe = lambda _: info
    stack._start_application()
    stack._check_reloadable = lambda: None
    return stack


def test_worker_has_the_tasks_of_modules_that_do_not_import_each_other() -> None:
    worker, _ = start(probe())._reloadable
    forget_project()
    os.environ.update(worker.environment)
    module, _, name = worker.command[worker.command.index("worker") + 1].partition(":")
    app: App = getattr(__import__(module, fromlist=["__name__"]), name)
    assert {"site_mail.run", "site_orders.run"} <= set(app.tasks)


def test_factory_without_parentheses_is_rejected() -> None:
    assert "pass 'site_main:create_app()'" in probe("site_main:create_app").error


def test_tls_in_gunicorn_is_rejected() -> None:
    assert "must not be set" in probe(settings="certfile = 'site_main.py'").error


def test_children_follow_the_directory_and_grace_periods_of_the_user(tmp_path: Path) -> None:
    (tmp_path / "src").mkdir()
    info = probe(settings="chdir = 'src'\ngraceful_timeout = 90")
    worker, app = start(info, "site_jobs:jobs --grace 2m")._reloadable
    assert worker.directory == str(tmp_path / "src")
    assert app.stop_seconds > 90 and worker.stop_seconds > 120


@pytest.mark.parametrize(("preload", "number"), [(False, signal.SIGHUP), (True, signal.SIGTERM)])
def test_reload_restarts_only_a_preloaded_application(preload: bool, number: int) -> None:
    stack = start(probe(settings=f"preload_app = {preload}"))
    worker, app = stack._reloadable
    worker.process = mock.Mock()
    app.process = mock.Mock()
    stack._reload()
    worker.process.send_signal.assert_called_once_with(signal.SIGHUP)
    app.process.send_signal.assert_called_once_with(number)


def test_reload_gives_the_worker_the_variables_that_the_application_now_sets() -> None:
    stack = start(AppInfo(environment={"PASSWORD": "old", "REMOVED": "1"}), "site_jobs:jobs")
    worker, _ = stack._reloadable
    worker.process = mock.Mock()
    stack._application.probe = lambda _: AppInfo(environment={"PASSWORD": "new"})
    stack._reload()
    assert worker.environment["PASSWORD"] == "new" and "REMOVED" not in worker.environment
    worker.process.send_signal.assert_called_once_with(signal.SIGTERM)
