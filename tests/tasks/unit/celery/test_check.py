"""The command that lists what a Celery project uses that the adapter lacks."""

from pathlib import Path

import pytest

from fastcore_client.__main__ import main
from fastcore_client.celery.check import check
from tests.support.processes import ROOT


@pytest.mark.parametrize("package", ["celery", "fastcore_client.celery"])
@pytest.mark.parametrize(
    ("source", "finding"),
    [
        ("from CELERY.schedules import crontab, solar", "1: celery.schedules.solar has no equivalent: use a crontab"),
        ("from CELERY.backends.base import Backend", "1: celery.backends.base.Backend has no"),
        ("from CELERY import signals\nsignals.task_received.connect(f)", "2: celery.signals.task_received has no"),
        ("import CELERY as c\nc.current_app.control.inspect().ping()", "2: app.control.inspect has no"),
        ("from CELERY import Celery\nq = Celery()\nq.steps['worker'].add(Step)", "3: app.steps has no"),
        ("from proj.celery import app\napp.control.purge()", "2: app.control.purge has no"),
        ("from kombu.exceptions import OperationalError", "1: kombu.exceptions.OperationalError has no"),
        ("from celery_once import QueueOnce", "1: celery_once.QueueOnce has no equivalent: use the SDK's"),
        ("INSTALLED_APPS = [\n'django_celery_beat']", "2: django_celery_beat has no"),
        ("@app.task(bind=True)\ndef f(task):\n  task.replace(g.s())", "3: the method replace has no"),
        ("@shared_task(pydantic=True)\ndef f(): ...", "1: the option pydantic has no"),
        ("f.apply_async(routing_key='a')", "1: the option routing_key has no"),
        ("f.chunks(pairs, 10)", "1: the method chunks has no"),
        ("CELERY_TASK_SERIALIZER = 'pickle'", "1: pickle is never used"),
        ("CELERYD_CONCURRENCY = 4", "1: the setting CELERYD_CONCURRENCY has no effect: pass --concurrency"),
        ("app.conf.update(worker_pool='solo')", "1: the setting worker_pool has no effect"),
        ("def (", "1: the file was not checked"),
    ],
)
def test_use_without_an_equivalent_is_reported_once(tmp_path: Path, package: str, source: str, finding: str) -> None:
    (file := tmp_path / "module.py").write_text(
        source.replace("CELERY.", f"{package}.").replace("CELERY ", f"{package} ")
    )
    (line,) = check([tmp_path])
    assert line.startswith(f"{file}:{finding}")


def test_exit_status_tells_whether_anything_was_found(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "settings.py").write_text("import flower")
    assert main(["celery-check", str(ROOT / "tests/tasks/support/celery/site")]) == 0, capsys.readouterr().out
    assert main(["celery-check", str(tmp_path)]) == 1
    assert main(["celery-check", str(tmp_path / "missing")]) == 2
