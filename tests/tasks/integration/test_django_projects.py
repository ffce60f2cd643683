"""A freshly generated Django project runs its tasks on a broker with the embedded store."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes import ROOT
from tests.tasks.support.broker_process import BrokerProcess
from tests.tasks.support.django_projects import Project

pytestmark = pytest.mark.full


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    """An empty directory, and a broker for the project that the test generates in it."""
    broker = BrokerProcess(tmp_path / "data")
    (tmp_path / "project").mkdir()
    yield Project(tmp_path / "project", FASTCORE_TASKS_URL=f"tcp://127.0.0.1:{broker.port}")
    broker.stop()


def test_examples_in_the_guide_run(project: Project) -> None:
    project.run("-m", "django", "startproject", "mysite", ".")
    project.run("manage.py", "startapp", "shop")
    guide = (ROOT / "docs/tasks/django.md").read_text()
    examples = re.findall(r'^```python title="(.*?)"\n(.*?)^```', guide, re.DOTALL | re.MULTILINE)
    assert len(examples) == guide.count("```python")
    for name, code in examples:
        with (project.directory / name.replace("manage.py shell", "session.py")).open("a") as file:
            file.write(code)
    project.run("manage.py", "migrate")
    with project.running("manage.py", "fastcore_worker"):
        project.run("manage.py", "shell", "-c", "import session")
