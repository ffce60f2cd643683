"""The pages of the task queue in a real browser: what they show, what their buttons do, and that jobs cannot do anything to
whoever looks at them."""

import json
import urllib.parse
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.browser import Browser
from tests.support.tasks.broker_process import BrokerProcess
from tests.support.waiting import eventually

HOSTILE = "<img src=x onerror=\"window.owned='yes'\"></script><script>owned='yes'</script>"


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    made = BrokerProcess(tmp_path_factory.mktemp("tasks") / "jobs")
    yield made
    made.stop()


@pytest.fixture(scope="module")
def one_browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    made = Browser(tmp_path_factory.mktemp("browser"))
    yield made
    made.close()


@pytest.fixture
def browser(one_browser: Browser, broker: BrokerProcess) -> Iterator[Browser]:
    """At the pages of a broker without jobs."""
    with broker.connect() as peer:
        assert peer.ask("FLUSH") == "OK"
    one_browser.open(f"http://127.0.0.1:{broker.control}/")
    one_browser.wait_for("No queue yet")
    one_browser.errors.clear()
    yield one_browser
    assert one_browser.errors == []


def go(browser: Browser, to: str) -> None:
    browser.run(f"location.hash = {json.dumps('#/' + to)}")


def bury(broker: BrokerProcess, *jids: str, **members: object) -> None:
    with broker.connect("undertaker") as peer:
        for jid in jids:
            peer.push(jid, retry=-1, **members)
            assert peer.fetch("default") is not None
            told = {
                "jid": jid,
                "errtype": "ValueError",
                "message": "no such colour",
                "backtrace": ["in paint", "in mix"],
            }
            assert peer.ask("FAIL", told) == "OK"


def test_queues_are_shown_and_paused(browser: Browser, broker: BrokerProcess) -> None:
    with broker.connect() as peer:
        for number in range(12):
            peer.push(f"j{number}", queue="mail")
    browser.wait_for("no workers")
    row = browser.run("document.querySelector('tr[data-key=mail]').innerText")
    assert row.split()[:4] == ["mail", "no", "workers", "12"]
    browser.click("Pause")
    browser.wait_for("mail is paused.")
    assert broker.get("/queues/mail")["paused"] is True
    browser.click("Resume")
    eventually(lambda: not broker.get("/queues/mail")["paused"])
    browser.click("mail")
    browser.wait_for("oldest job age")
    eventually(lambda: browser.run("document.querySelectorAll('.chart path').length") >= 12, "charts")
    browser.click("Limit…")
    browser.run("document.querySelector('[name=concurrency]').focus()")
    browser.type("3")
    browser.press("Enter")
    browser.wait_for("3 running max")
    assert broker.get("/queues/mail")["limit"]["concurrency"] == 3


@pytest.mark.full
def test_dead_jobs_are_looked_at_replayed_and_discarded(browser: Browser, broker: BrokerProcess) -> None:
    bury(broker, "a", "b", "c", args=["teal", 123456789012345678901])
    go(browser, "jobs/dead")
    browser.wait_for("no such colour")
    browser.click("Retry", "tr[data-key=a]")
    eventually(lambda: broker.counts() == {"ready": 1, "dead": 2})
    eventually(lambda: not browser.run("!!document.querySelector('tr[data-key=a]')"))
    go(browser, "job/b")
    browser.wait_for("in mix")
    assert browser.sees("123456789012345678901"), "as it was sent"
    go(browser, "jobs/dead")
    browser.click("Discard all…")
    browser.wait_for("permanently deleted")
    assert browser.run("document.activeElement.innerText") == "Cancel", "Enter by mistake does no harm"
    browser.press("Enter")
    eventually(lambda: browser.run("!document.querySelector('dialog')"))
    assert broker.counts()["dead"] == 2
    browser.click("Discard all…")
    browser.click("Discard all", "dialog")
    browser.wait_for("2 jobs discarded.")
    browser.wait_for("No dead jobs")
    assert broker.counts() == {"ready": 1}


@pytest.mark.full
def test_a_job_is_pushed_and_found_by_keyboard(browser: Browser, broker: BrokerProcess) -> None:
    go(browser, "jobs/ready")
    browser.click("Push a job…")
    browser.run("document.querySelector('dialog [name=jobtype]').focus()")
    browser.type("paint")
    browser.press("Tab")
    browser.run("document.activeElement.select()")
    browser.type('["red"')
    browser.click("Push", "dialog")
    browser.wait_for("malformed")  # said in the dialog, which stays
    browser.page.fill("dialog textarea", '["red"]')
    browser.click("Push", "dialog")
    browser.wait_for("no live worker fetches from the queue")
    [job] = broker.get("/jobs?state=ready")
    assert (job["jobtype"], job["arguments"]) == ("paint", '["red"]')
    go(browser, "jobs/dead")
    browser.wait_for("No dead jobs")
    browser.press("/")
    browser.type(job["jid"])
    browser.press("Enter")
    browser.wait_for("no live worker fetches from the queue")


@pytest.mark.full
def test_schedules(browser: Browser, broker: BrokerProcess) -> None:
    go(browser, "schedules")
    browser.click("New schedule…")
    browser.run("document.querySelector('dialog [name=name]').focus()")
    browser.type("nightly")
    browser.run("document.querySelector('dialog [name=job]').select()")
    browser.type('{"jobtype":"report","args":[]}')
    browser.click("Save", "dialog")
    browser.wait_for("nightly is saved.")
    browser.click("Run now")
    browser.wait_for("Pushed as cron-nightly-")
    browser.click("Remove…")
    browser.click("Remove", "dialog")
    browser.wait_for("No schedules yet")
    assert broker.get("/schedules") == [] and broker.counts() == {"ready": 1}


def test_what_jobs_contain_is_text(browser: Browser, broker: BrokerProcess) -> None:
    quoted = urllib.parse.quote(HOSTILE, safe="")
    schedule = {"every": 86_400, "job": {"jobtype": HOSTILE, "args": []}, "tz": "UTC"}
    broker.ask("PUT", f"/schedules/{quoted}", schedule)
    with broker.connect(HOSTILE, hostname=HOSTILE, labels=[HOSTILE]) as peer:
        members = {
            "jobtype": HOSTILE,
            "queue": HOSTILE,
            "args": [HOSTILE],
            "custom": {HOSTILE: HOSTILE},
            HOSTILE: HOSTILE,
        }
        peer.push(HOSTILE, retry=-1, **members)
        [got] = json.loads(peer.ask("FETCHB", {"queues": [HOSTILE]}))
        told = {"jid": got["jid"], "errtype": HOSTILE, "message": HOSTILE, "backtrace": [HOSTILE]}
        assert peer.ask("FAIL", told) == "OK"
        peer.push("javascript:owned='yes'", **members)
        jobs = [f"job/{quoted}", "job/javascript%3Aowned%3D'yes'"]
        for page in ("queues", f"queue/{quoted}", "jobs/ready", "jobs/dead", *jobs, "workers", "schedules"):
            go(browser, page)
            browser.wait_for(HOSTILE)
            assert browser.run("window.owned") is None, page
            assert browser.run("document.querySelectorAll('main img, main script, [onerror]').length") == 0, page
            assert browser.run("[...document.links].every((link) => /^https?:$/.test(link.protocol))"), page
    broker.ask("DELETE", f"/schedules/{quoted}")


@pytest.mark.full
def test_what_somebody_does_is_not_disturbed(browser: Browser, broker: BrokerProcess) -> None:
    """By the page that brings itself up to date."""
    with broker.connect() as peer:
        peer.push("a", queue="a")
        browser.wait_for("no workers")
        browser.run("document.querySelector('tr[data-key=a] button').focus()")
        peer.push("b", queue="A")  # comes before it
        browser.wait_for("A no workers")
        assert browser.run("document.activeElement.closest('tr').dataset.key") == "a"


@pytest.mark.full
def test_on_a_phone_nothing_is_wider_than_the_screen(browser: Browser, broker: BrokerProcess) -> None:
    bury(broker, "d" * 200, args=["x" * 300])
    browser.resize(360, 740)
    try:
        for page, text in {
            "queues": "default", "queue/default": "Backlog", "jobs/dead": "no such colour", f"job/{'d' * 200}": "in mix",
            "workers": "Workers", "schedules": "No schedules",
        }.items():  # fmt: skip
            go(browser, page)
            browser.wait_for(text)
            wide = "[...document.querySelectorAll('html, .card, td')].filter((one) => one.scrollWidth > one.clientWidth + 2)"
            assert browser.run(f"{wide}.map((one) => one.className + one.innerText.slice(0, 80))") == [], page
    finally:
        browser.resize()


@pytest.mark.full
def test_it_asks_for_the_token(one_browser: Browser, tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path / "jobs", "control_token: tops3cret\n")
    try:
        one_browser.open(f"http://127.0.0.1:{broker.control}/")
        one_browser.wait_for("Enter the control plane token")
        for given, then in (("wrong", "Enter the control plane token"), ("tops3cret", "No queue yet")):
            one_browser.run("document.querySelector('[name=token]').select()")
            one_browser.type(given)
            one_browser.press("Enter")
            one_browser.wait_for(then)
        broker.kill()
        one_browser.wait_for("unreachable")
        assert one_browser.sees("No queue yet"), "what was there stays"
    finally:
        broker.kill()
        one_browser.open("about:blank")
        one_browser.errors.clear()
