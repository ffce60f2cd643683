"""Runs the examples of docs/realtime/streams.md and of the README under `fastcore up`, with a real browser."""

import re
import shlex
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.realtime.support.event_reader import COMPLETE, EventReader
from tests.support.browser import Browser
from tests.support.processes import ROOT
from tests.support.up_command import Up

pytestmark = pytest.mark.full

GUIDE = (ROOT / "docs/realtime/streams.md").read_text()
FILES = dict(re.findall(r"Save this as `(\S+)`:\n\n```\w+\n(.*?)```", GUIDE, re.DOTALL))
[WITHOUT_A_JOB] = re.findall(r"## Without a job\n.*?```python\n(.*?)```", GUIDE, re.DOTALL)
VIEWS = """
site.add_url_rule("/named/<name>", "named", lambda name: stream_response(name=name))
site.add_url_rule("/news", "news", lambda: stream_response(channel="news"))
"""


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    directory = tmp_path_factory.mktemp("guide")
    (directory / "answers.py").write_text(FILES["answers.py"] + VIEWS)
    (directory / "answer.html").write_text(FILES["answer.html"])
    (directory / "Procfile").write_text(FILES["Procfile"])
    [flags] = re.findall(r"Run `fastcore up (.+?)`", GUIDE)
    instance = Up(directory, *flags.split())
    yield instance
    instance.stop()


def test_page_shows_the_answer_through_reloads_and_refuses_other_sessions(up: Up, tmp_path: Path) -> None:
    [path] = re.findall(r"<http://127.0.0.1:8080(/ask.*?)>", GUIDE)
    with closing(Browser(tmp_path)) as browser:
        browser.open(up.front + path)
        browser.wait_for("You")
        for _ in ("during the job", "after it"):
            browser.reload()
            browser.wait_for("(done)")
            assert browser.page.inner_text("#answer") == "You have asked: Why is the sky blue (done)"
        assert up.curl(f"curl {browser.page.url}/events")[0] == 403
        assert browser.errors == []


def test_script_without_a_job_writes_named_streams_and_publishes(up: Up) -> None:
    port = urlsplit(up.front).port
    with EventReader(port, "/news") as news:
        news.await_position()
        up.shell(shlex.join([sys.executable, "-c", WITHOUT_A_JOB]))
        assert news.next().data == "<li>Hello</li>"
    with EventReader(port, "/named/import-7") as reader:
        assert (reader.read_to_end(), reader.text) == (COMPLETE, "Reading rows")


def test_readme_quotes_the_guides_example() -> None:
    readme = (ROOT / "README.md").read_text()
    [(view, job)] = re.findall(r"realtime/streams.md[^\n]*`(.*?)`:\n\n```python\n(.*?)```", readme, re.DOTALL)
    assert job in FILES["answers.py"] and view in FILES["answers.py"]
