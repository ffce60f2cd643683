"""Freshly generated Django and Wagtail projects run their tasks on a broker with the embedded store."""

import re
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from tests.support.processes import ROOT
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.tasks.django_projects import Project

pytestmark = pytest.mark.full

WAGTAIL_SETTINGS = """
from .base import INSTALLED_APPS

INSTALLED_APPS += ["fastcore.tasks.django"]
TASKS = {"default": {"BACKEND": "fastcore.tasks.django.backend.FastcoreBackend"}}

# The rest enables Wagtail's optional tasks. A fixed rectangle stands in for OpenCV's face detection.
import os
import willow
from willow.plugins.pillow import PillowImage

INSTALLED_APPS += ["wagtail.contrib.frontend_cache"]
WAGTAILFRONTENDCACHE = {
    "cache": {"BACKEND": "wagtail.contrib.frontend_cache.backends.HTTPBackend", "LOCATION": os.environ["CACHE_URL"]}
}
WAGTAILIMAGES_FEATURE_DETECTION_ENABLED = True
willow.registry.registry.register_operation(PillowImage, "detect_faces", lambda image: [(100, 100, 200, 200)])
"""


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    """An empty directory, and a broker for the project that the test generates in it."""
    broker = BrokerProcess(tmp_path / "data")
    (tmp_path / "project").mkdir()
    yield Project(tmp_path / "project", FASTCORE_TASKS_URL=f"tcp://127.0.0.1:{broker.port}")
    broker.stop()


@pytest.fixture
def cache_url() -> Iterator[str]:
    """A server that accepts PURGE requests, and lists their paths in response to GET."""
    purged = []

    class Handler(BaseHTTPRequestHandler):
        def do_PURGE(self) -> None:
            purged.append(self.path)
            self.do_GET()

        def do_GET(self) -> None:
            self.send_response(200)
            self.end_headers()
            self.wfile.write(" ".join(purged).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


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


@pytest.mark.timeout(600)  # Wagtail has about 200 migrations.
def test_wagtail_site_runs_its_tasks_with_changes_to_settings_only(project: Project, cache_url: str) -> None:
    project = project.with_variables(CACHE_URL=cache_url)
    project.run("-m", "wagtail.bin.wagtail", "start", "mysite", ".")
    (project.directory / "mysite/settings/local.py").write_text(WAGTAIL_SETTINGS)
    project.run("manage.py", "migrate")
    project.run("manage.py", "shell", "-c", "from tests.support.tasks.wagtail_scenario import main; main()")
