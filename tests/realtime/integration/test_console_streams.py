"""The admin endpoint that returns a job's stream, and the console's job page, which polls it."""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import expect

from tests.realtime.support.stream_site import jobs
from tests.support.browser import Browser, audit
from tests.support.processes import ROOT
from tests.support.up_command import Up
from tests.support.waiting import SECONDS

pytestmark = pytest.mark.full

MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    directory = tmp_path_factory.mktemp("up")
    (directory / "Procfile").write_text(f"worker: python -m fastcore_client worker {jobs.__name__}:app\n")
    instance = Up(directory, PYTHONPATH=str(ROOT))
    yield instance
    instance.stop()


@pytest.fixture
def browser(tmp_path: Path) -> Iterator[Browser]:
    expect.set_options(timeout=2 * SECONDS * 1000)
    with closing(Browser(tmp_path)) as browser:
        yield browser
        assert browser.errors == []


def write(up: Up, jid: str, events: list[Any], **batch: Any) -> None:
    request = up.directory / "request.json"
    request.write_text(json.dumps({"batches": [{"name": jid, "job": jid, "attempt": 1, "events": events, **batch}]}))
    command = 'curl -H "X-API-Key: $FASTCORE_REALTIME_API_KEY" $FASTCORE_REALTIME_URL/api/stream_write'
    assert "receipts" in up.curl(command, "--json", f"@{request}")[1]


def read(up: Up, jid: str, after: str = "") -> Any:
    status, body = up.admin(f"/instances/realtime/jobs/{jid}/stream?after={after}")
    assert status == 200, body
    return json.loads(body)


def open_job(up: Up, browser: Browser, jid: str, task: str, *args: Any, **members: Any) -> None:
    """Enqueue a task of `stream_site.jobs`, and open its page."""
    job = {"jid": jid, "jobtype": f"{jobs.__name__}.{task}", "args": args, **members}
    status, body = up.curl(
        f"curl {up.console}/instances/tasks/jobs", "--oauth2-bearer", up.token, "--json", json.dumps(job)
    )
    assert status < 300, body
    browser.open(f"{up.console}/instances/tasks/#/job/{jid}?token={up.token}")


def test_endpoint_returns_a_long_stream_in_parts_and_the_outcome_with_the_last(up: Up) -> None:
    texts = ["", "two\n\nlines", "event: x\ndata: y", "é" * 50_000, *map(str, range(10_000))]
    write(up, "long", [*texts, {"event": "table", "data": "{}"}], outcome="failed")
    parts = [read(up, "long")]
    while parts[-1]["more"]:
        parts.append(read(up, "long", parts[-1]["after"]))
    events = [(event["event"], event["data"]) for part in parts for event in part["events"]]
    assert events == [*(("message", text) for text in texts), ("table", "{}")]
    assert len(parts) > 1 and [part["outcome"] for part in parts] == [None] * (len(parts) - 1) + ["failed"]


def test_endpoint_resets_a_position_that_is_not_in_the_stream(up: Up) -> None:
    write(up, "retried", ["draft"])
    earlier = read(up, "retried")["after"]
    write(up, "retried", ["final"], attempt=2)
    for after in (earlier, "nonsense"):
        part = read(up, "retried", after)
        assert (part["events"], part["more"]) == ([{"event": "reset", "data": ""}], True)
        assert read(up, "retried", part["after"])["events"] == [{"event": "message", "data": "final"}]
    assert up.admin("/instances/realtime/jobs/absent/stream")[0] == 404


def test_endpoint_refuses_a_request_without_the_token(up: Up) -> None:
    write(up, "private", ["CANARY"])
    control = json.loads(up.admin("/instances/realtime/config")[1])["control"]["value"]
    for root in (f"{up.console}/instances/realtime", f"http://{control}"):
        status, body = up.curl(f"curl {root}/jobs/private/stream")
        assert status == 401 and "CANARY" not in body
        assert "CANARY" in up.curl(f"curl {root}/jobs/private/stream", "--oauth2-bearer", up.token)[1]


def test_job_page_follows_the_stream_through_a_reset(up: Up, browser: Browser) -> None:
    open_job(up, browser, "flaky", "fail_once", True, custom={"track": 600, "backoff": {"kind": "fixed", "delay": 0}})
    card = browser.page.locator(".stream")
    expect(card.locator("pre")).to_have_text("draft")
    expect(card.locator(".badge")).to_have_text("live")
    (up.directory / "flaky.fail").touch()
    expect(card.locator("pre")).to_have_text("final")
    expect(card.locator(".badge")).to_have_text("ended")


def test_job_page_shows_a_steps_result_without_its_events(up: Up, browser: Browser) -> None:
    open_job(up, browser, "book", "write_chapters")
    expect(browser.page.locator(".stream pre")).to_have_text("<title>[one first]<break>[two first]")
    expect(browser.page.locator("td code")).to_have_text('"one"')
    audit(browser.page)
    (up.directory / "book.die").touch()


def test_page_of_a_celery_retry_shows_its_tasks_stream_as_text(up: Up, browser: Browser) -> None:
    write(up, "task", [MARKUP, {"event": "gone"}, {"event": MARKUP, "data": MARKUP}])
    open_job(up, browser, "task~0123456789ab", "answer", queue="without-workers")
    card = browser.page.locator(".stream")
    card.get_by_text("Latest named events").click()
    expect(card.locator("pre")).to_have_text([f"{MARKUP}[Events are missing here.]", f"{MARKUP}: {MARKUP}"])
    expect(card.locator(".badge")).to_have_text("incomplete")
    assert browser.page.locator("main img").count() == 0
    open_job(up, browser, "other", "answer", queue="without-workers")
    expect(browser.page.locator("dd code")).to_have_text("other")
    assert card.count() == 0
