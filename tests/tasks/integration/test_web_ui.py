"""Browser tests of the task queue's web UI, including its resistance to script injection."""

import json
import re
import urllib.parse
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.browser import Browser, audit
from tests.support.waiting import eventually
from tests.tasks.support.broker_process import BrokerProcess

HOSTILE = "<img src=x onerror=\"window.owned='yes'\"></script><script>owned='yes'</script>"


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    process = BrokerProcess(tmp_path_factory.mktemp("tasks") / "jobs")
    yield process
    process.stop()


@pytest.fixture(scope="module")
def shared_browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    instance = Browser(tmp_path_factory.mktemp("browser"))
    yield instance
    instance.close()


@pytest.fixture
def browser(shared_browser: Browser, broker: BrokerProcess) -> Iterator[Browser]:
    """A browser that shows the web UI of an empty broker."""
    with broker.connect() as peer:
        assert peer.call("FLUSH") == "OK"
    shared_browser.open(f"http://127.0.0.1:{broker.control}/")
    shared_browser.wait_for("No queue yet")
    shared_browser.errors.clear()
    yield shared_browser
    assert shared_browser.errors == []


def navigate(browser: Browser, to: str) -> None:
    browser.run(f"location.hash = {json.dumps('#/' + to)}")


def create_dead_job(broker: BrokerProcess, *jids: str, **members: object) -> None:
    with broker.connect("failing-worker") as peer:
        for jid in jids:
            peer.push(jid, retry=-1, **members)
            assert peer.fetch("default") is not None
            failure = {
                "jid": jid,
                "errtype": "ValueError",
                "message": "no such colour",
                "backtrace": ["in paint", "in mix"],
            }
            assert peer.call("FAIL", failure) == "OK"


def test_ui_lists_pauses_and_limits_queues(browser: Browser, broker: BrokerProcess) -> None:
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
def test_dead_jobs_can_be_viewed_retried_and_discarded_in_the_ui(browser: Browser, broker: BrokerProcess) -> None:
    create_dead_job(broker, "a", "b", "c", args=["teal", 123456789012345678901])
    navigate(browser, "jobs/dead")
    browser.wait_for("no such colour")
    browser.click("Retry", "tr[data-key=a]")
    eventually(lambda: broker.counts() == {"ready": 1, "dead": 2})
    eventually(lambda: not browser.run("!!document.querySelector('tr[data-key=a]')"))
    navigate(browser, "job/b")
    browser.wait_for("in mix")
    assert browser.sees("123456789012345678901"), "large integers must not be rounded"
    navigate(browser, "jobs/dead")
    browser.click("Discard all…")
    browser.wait_for("permanently deleted")
    assert browser.run("document.activeElement.innerText") == "Cancel", "the safe button must have the focus"
    browser.press("Enter")
    eventually(lambda: browser.run("!document.querySelector('dialog')"))
    assert broker.counts()["dead"] == 2
    browser.click("Discard all…")
    browser.click("Discard all", "dialog")
    browser.wait_for("2 jobs discarded.")
    browser.wait_for("No dead jobs")
    assert broker.counts() == {"ready": 1}


@pytest.mark.full
def test_ui_enqueues_and_finds_job_with_keyboard(browser: Browser, broker: BrokerProcess) -> None:
    navigate(browser, "jobs/ready")
    browser.click("Push a job…")
    browser.run("document.querySelector('dialog [name=jobtype]').focus()")
    browser.type("paint")
    browser.press("Tab")
    browser.run("document.activeElement.select()")
    browser.type('["red"')
    browser.click("Push", "dialog")
    browser.wait_for("malformed")  # The dialog stays open and shows the error.
    browser.page.fill("dialog textarea", '["red"]')
    browser.click("Push", "dialog")
    browser.wait_for("no live worker fetches from the queue")
    [job] = broker.get("/jobs?state=ready")
    assert (job["jobtype"], job["arguments"]) == ("paint", '["red"]')
    navigate(browser, "jobs/dead")
    browser.wait_for("No dead jobs")
    browser.press("/")
    browser.type(job["jid"])
    browser.press("Enter")
    browser.wait_for("no live worker fetches from the queue")


@pytest.mark.full
def test_ui_creates_runs_and_removes_schedule(browser: Browser, broker: BrokerProcess) -> None:
    navigate(browser, "schedules")
    browser.click("New schedule…")
    browser.run("document.querySelector('dialog [name=name]').focus()")
    browser.type("nightly")
    browser.run("document.querySelector('dialog [name=job]').select()")
    browser.type('{"jobtype":"report","args":[]}')
    browser.click("Save", "dialog")
    browser.wait_for("nightly is saved.")
    browser.click("Run now")
    browser.wait_for("Pushed as ")
    browser.click("Remove…")
    browser.click("Remove", "dialog")
    browser.wait_for("No schedules yet")
    assert broker.get("/schedules") == [] and broker.counts() == {"ready": 1}


@pytest.mark.full
@pytest.mark.parametrize("name", [".", "..", "=."])
def test_ui_manages_names_that_a_browser_treats_as_relative_paths(
    browser: Browser, broker: BrokerProcess, name: str
) -> None:
    encoded = urllib.parse.quote(name)
    with broker.connect() as peer:
        peer.push(name, queue=name)
        peer.push("other", queue="pause")  # A browser would shorten /queues/./pause to /queues/pause.
        assert peer.call(f"QUEUE PAUSE {name}") == "OK"
    browser.click("Resume")
    eventually(lambda: not any(queue["paused"] for queue in broker.get("/queues")), "the queue to resume")
    assert broker.counts() == {"ready": 2}
    navigate(browser, f"queue/{encoded}")
    browser.wait_for("oldest job age")
    navigate(browser, f"job/{encoded}")
    browser.wait_for("no live worker fetches from the queue")
    broker.request("PUT", f"/schedules/{encoded}", {"every": 86_400, "job": {"jobtype": "t", "args": []}})
    navigate(browser, "schedules")
    browser.click("Edit…")
    browser.click("Save", "dialog")
    browser.wait_for(f"{name} is saved.")
    browser.click("Remove…")
    browser.click("Remove", "dialog")
    browser.wait_for("No schedules yet")


@pytest.mark.full
def test_editing_a_schedule_preserves_its_numbers(browser: Browser, broker: BrokerProcess) -> None:
    broker.request("PUT", "/schedules/exact", {"every": 86_400, "job": {"jobtype": "t", "args": [2**63 - 1, 2.0]}})
    navigate(browser, "schedules")
    browser.click("Edit…")
    browser.click("Save", "dialog")
    browser.wait_for("exact is saved.")
    saved = broker.get("/schedules/exact")
    broker.request("DELETE", "/schedules/exact")
    assert json.dumps(saved["job"]["args"]) == "[9223372036854775807, 2.0]"


@pytest.mark.full
def test_ui_marks_a_declared_schedule_and_removes_it_once_paused(browser: Browser, broker: BrokerProcess) -> None:
    schedule = {"name": "nightly", "cron": "@yearly", "job": {"jobtype": "t", "args": []}}
    with broker.connect(fastcore=1) as peer:
        peer.call("CRON DECLARE", {"app": "shop", "queues": [], "schedules": [schedule]})
    navigate(browser, "schedules")
    browser.wait_for("declared in the code of shop")
    assert not browser.run("/Edit…|Remove…/.test(document.body.innerText)")
    browser.click("Pause")
    browser.click("Remove…")
    browser.click("Remove", "dialog")
    browser.wait_for("No schedules yet")


def step(jobtype: str, **edges: int) -> dict[str, Any]:
    return {"job": {"jobtype": jobtype, "args": [], "retry": -1}, **edges}


def run_steps(broker: BrokerProcess, count: int, error: str | None = None) -> None:
    """Complete the next `count` jobs, or fail them with the message `error`."""
    with broker.connect("step-worker") as peer:
        for _ in range(count):
            job = peer.fetch("default")
            assert job is not None
            failure = {} if error is None else {"errtype": "ValueError", "message": error}
            assert peer.call("FAIL" if failure else "ACK", {"jid": job["jid"], **failure}) == "OK"


def expect_nodes(browser: Browser, *nodes: str) -> None:
    """Wait until the graph consists of nodes with these texts."""
    texts = "[...document.querySelectorAll('.step')].map((node) => [...node.children].map((line) => line.textContent))"
    try:
        eventually(lambda: [" | ".join(lines) for lines in browser.run(texts)] == list(nodes))
    except AssertionError as error:
        error.add_note(f"The graph shows {browser.run(texts)}. Errors: {browser.errors}")
        raise


@pytest.mark.full
def test_ui_draws_resumes_and_cancels_a_workflow(browser: Browser, broker: BrokerProcess) -> None:
    steps = [step("split"), step(HOSTILE, after=0), step("right", after=0), {"join": [1, 2]}, step("merge", after=3)]
    broker.post("/workflows", {"id": HOSTILE, "custom": {"name": HOSTILE}, "steps": steps})
    run_steps(broker, 1)
    run_steps(broker, 1, HOSTILE)
    run_steps(broker, 1)
    navigate(browser, "workflows/failed")
    browser.page.click("td.first a:has-text('onerror')")
    failed = f"{HOSTILE} | ✕ Failed | ValueError: {HOSTILE}"
    expect_nodes(browser, "split | ✓ Done", failed, "right | ✓ Done", "join | ■ Blocked", "merge | ■ Blocked")
    assert browser.page.locator(".edge").count() == 5
    assert browser.page.locator("main img, main script, [onerror]").count() == 0
    browser.page.click(".step.bad")
    browser.wait_for("Last failed")
    browser.page.click("dd a[href^='#/workflow/']")
    browser.click("Resume")
    expect_nodes(
        browser, "split | ✓ Done", f"{HOSTILE} | ● Ready", "right | ✓ Done", "join | ○ Pending", "merge | ○ Pending"
    )
    browser.click("Cancel…")
    browser.click("Cancel the workflow", "dialog")
    browser.wait_for("⊘ Cancelled")
    eventually(lambda: browser.page.locator("main button").count() == 0)
    assert broker.counts() == {} and browser.run("window.owned") is None


@pytest.mark.full
def test_ui_collapses_a_large_chord_and_lists_its_failed_members(browser: Browser, broker: BrokerProcess) -> None:
    steps = [*[step("resize")] * 10_000, {"join": list(range(10_000))}, step("publish", after=10_000)]
    broker.post("/workflows", {"id": "chord", "steps": steps})
    run_steps(broker, 60)
    run_steps(broker, 2, "no such colour")
    navigate(browser, "workflow/chord")
    members = "resize | 10,000 in parallel | ✕ 2 failed | ● 9,938 ready | ✓ 60 done"
    expect_nodes(browser, members, "join | ○ Pending", "publish | ○ Pending")
    assert browser.page.locator("tbody tr:has-text('no such colour')").count() == 2
    browser.page.click(".step.many")
    browser.wait_for("1 to 50 of 10,000")
    assert "no such colour" in browser.page.locator("tbody tr").first.inner_text()
    browser.click("Next page")
    browser.wait_for("51 to 100 of 10,000")


@pytest.mark.full
def test_ui_folds_a_long_chain_around_its_current_step_on_a_phone(browser: Browser, broker: BrokerProcess) -> None:
    name = "x" * 200
    steps = [step("first"), *(step(name, after=number) for number in range(999))]
    broker.post("/workflows", {"id": "chain", "custom": {"name": name}, "steps": steps})
    browser.resize(360, 740)
    try:
        navigate(browser, "workflow/chain")
        expect_nodes(
            browser, "first | ● Ready", f"{name} | 998 steps in sequence | ○ 998 pending", f"{name} | ○ Pending"
        )
        run_steps(broker, 11)
        run_steps(broker, 1, name)
        expect_nodes(
            browser,
            "first | ✓ Done",
            f"{name} | 10 steps in sequence | ✓ 10 done",
            f"{name} | ✕ Failed | ValueError: {name}",
            f"{name} | 987 steps in sequence | ■ 987 blocked",
            f"{name} | ■ Blocked",
        )
        wide = (
            "[...document.querySelectorAll('html, .card, td')].filter((one) => one.scrollWidth > one.clientWidth + 2)"
        )
        assert browser.run(f"{wide}.length") == 0
    finally:
        browser.resize()


def test_ui_escapes_html_in_job_data(browser: Browser, broker: BrokerProcess) -> None:
    quoted = urllib.parse.quote(HOSTILE, safe="")
    schedule = {"every": 86_400, "job": {"jobtype": HOSTILE, "args": []}, "tz": "UTC"}
    broker.request("PUT", f"/schedules/{quoted}", schedule)
    with broker.connect(HOSTILE, hostname=HOSTILE, labels=[HOSTILE]) as peer:
        members = {
            "jobtype": HOSTILE,
            "queue": HOSTILE,
            "args": [HOSTILE],
            "custom": {HOSTILE: HOSTILE},
            HOSTILE: HOSTILE,
        }
        peer.push(HOSTILE, retry=-1, **members)
        [got] = json.loads(peer.call("FETCHB", {"queues": [HOSTILE]}))
        failure = {"jid": got["jid"], "errtype": HOSTILE, "message": HOSTILE, "backtrace": [HOSTILE]}
        assert peer.call("FAIL", failure) == "OK"
        peer.push("javascript:owned='yes'", **members)
        jobs = [f"job/{quoted}", "job/javascript%3Aowned%3D'yes'"]
        for page in ("queues", f"queue/{quoted}", "jobs/ready", "jobs/dead", *jobs, "workers", "schedules"):
            navigate(browser, page)
            browser.wait_for(HOSTILE)
            assert browser.run("window.owned") is None, page
            assert browser.run("document.querySelectorAll('main img, main script, [onerror]').length") == 0, page
            assert browser.run("[...document.links].every((link) => /^https?:$/.test(link.protocol))"), page
    broker.request("DELETE", f"/schedules/{quoted}")


def create_jobs_in_every_state(broker: BrokerProcess, name: str) -> None:
    """Create jobs whose every text is `name`. Of the six jobs that share a rate limit, one can run."""
    members = {"jobtype": name, "args": [name, 2.0], "queue": "mail"}
    create_dead_job(broker, "dead", jobtype=name, args=[name])
    with broker.connect("w") as peer:
        failure = {"errtype": name, "message": name, "backtrace": [name] * 40, "retry_in": 0}
        peer.push("done", **members, custom={"track": 600, "kwargs": {name: name}})
        assert peer.fetch("mail") and peer.call("REPORT", {"failed": [{"jid": "done", **failure}]}) == b"{}"
        assert peer.fetch("mail")
        assert peer.call("REPORT", {"done": [{"jid": "done", "result": name, "ran": 2.0}]}) == b"{}"
        peer.push("retrying", **members)
        token = peer.fetch("mail")["custom"]["fencing_token"]
        assert peer.call("CHECKPOINT", {"jid": "retrying", "token": token, "name": name, "result": name}) == "OK"
        assert peer.call("REPORT", {"failed": [{"jid": "retrying", **failure, "retry_in": 3600}]}) == b"{}"
        peer.push("large", **members | {"args": [name * 1000]})
        broker.post("/jobs/large/cancel", {})
        for number in range(6):
            peer.push(f"j{number}", **members, custom={"limit": {"key": name, "rate": 1, "per": 3600}})
        for number in range(2):
            peer.push(f"later{number}", **members, at="2100-01-01T00:00:00Z")
        peer.push("ready", jobtype=name)


@pytest.mark.full
def test_ui_shows_finished_jobs_and_the_same_counts_in_every_view(browser: Browser, broker: BrokerProcess) -> None:
    create_jobs_in_every_state(broker, HOSTILE)
    with broker.connect("holder") as peer:
        assert peer.fetch("mail")
        expected = {"ready": 0, "held back": 5, "scheduled": 2, "retrying": 1, "running": 1}

        def numbers(selector: str) -> dict[str, int]:
            """Read the elements whose text is a label and a number, in either order."""
            texts = browser.run(
                f"[...document.querySelectorAll('{selector}')].map((one) => (one.dataset.title || '') + one.textContent)"
            )
            found = [(re.sub(r"\d", "", text).strip().lower(), re.sub(r"\D", "", text)) for text in texts]
            return {label: int(number) for label, number in found if label in expected and number}

        eventually(lambda: numbers("tr[data-key=mail] td") == expected, "the queue's row")
        navigate(browser, "jobs/held_back?queue=mail")
        eventually(lambda: numbers("main .tabs a") == expected, "the tabs")
        assert browser.page.locator("tbody tr").count() == 5
        assert browser.page.locator("a[href$='jobs/ready'] .count").inner_text() == "10"
        navigate(browser, "queue/mail")
        eventually(lambda: numbers(".tile") == numbers(".chart:first-child li") == expected, "the tiles and the chart")
    browser.click("Finished jobs")
    browser.wait_for("cancelled")
    browser.page.click("tr[data-key=done] a")
    browser.wait_for("Keyword arguments")
    details = browser.page.inner_text("dl").split("\n")
    assert [details[details.index(name) + 1] for name in ("Attempts", "Run time", "Worker")] == ["2", "2 s", "w"]
    assert browser.page.inner_text("h1") == HOSTILE
    assert json.loads(browser.page.inner_text("section:has(h2:text-is('Result')) pre")) == HOSTILE
    assert browser.page.locator("main img, main script, [onerror]").count() == 0
    audit(browser.page)


@pytest.mark.full
@pytest.mark.parametrize(
    "views",
    [
        {"queues": "Held back", "queue/mail": "oldest job age", "workers": "Last seen", "schedules": "nightly"},
        {"tasks": "Last success", f"task/{urllib.parse.quote(HOSTILE, safe='')}": "Attempts per second"},
        {"jobs/held_back": "j5", "jobs/retries": "Next retry", "jobs/leased": "holder", "jobs/dead": "Died"},
        {
            "job/j0": "Lease expires",
            "job/retrying": "Finished steps",
            "job/large": "(truncated)",
            "job/x": "job history",
        },
        {"finished": "Outcome", "finished/expired": "No matching", "workflows": HOSTILE, "workflow/flow": "Blocked"},
    ],
    ids=lambda views: next(iter(views)),
)
def test_views_pass_the_audit_and_escape_markup(browser: Browser, broker: BrokerProcess, views: dict[str, str]) -> None:
    steps = [step("split"), step(HOSTILE, after=0), step("right", after=0), {"join": [1, 2]}, step("merge", after=3)]
    broker.post("/workflows", {"id": "flow", "custom": {"name": HOSTILE}, "steps": steps})
    run_steps(broker, 2)
    run_steps(broker, 1, HOSTILE)
    create_jobs_in_every_state(broker, HOSTILE)
    broker.request("PUT", "/schedules/nightly", {"cron": "@yearly", "job": {"jobtype": HOSTILE, "args": [HOSTILE]}})
    try:
        with broker.connect("holder", hostname=HOSTILE) as peer:
            assert peer.fetch("mail") and peer.call("TRACK SET", {"jid": "j0", "percent": 40, "desc": HOSTILE}) == "OK"
            for view, text in views.items():
                peer.call("BEAT", {"wid": "holder"})
                navigate(browser, view)
                browser.wait_for(text)
                assert browser.page.locator("main img, main script, [onerror]").count() == 0, view
                audit(browser.page)
    finally:
        broker.request("DELETE", "/schedules/nightly")


@pytest.mark.full
def test_ui_auto_refresh_keeps_keyboard_focus(browser: Browser, broker: BrokerProcess) -> None:
    with broker.connect() as peer:
        peer.push("a", queue="a")
        browser.wait_for("no workers")
        browser.run("document.querySelector('tr[data-key=a] button').focus()")
        peer.push("b", queue="A")  # This queue sorts before the focused row.
        browser.wait_for("A no workers")
        assert browser.run("document.activeElement.closest('tr').dataset.key") == "a"


@pytest.mark.full
def test_ui_does_not_overflow_on_phone_screen(browser: Browser, broker: BrokerProcess) -> None:
    create_dead_job(broker, "d" * 200, args=["x" * 300])
    browser.resize(360, 740)
    try:
        for page, text in {
            "queues": "default", "queue/default": "Backlog", "jobs/dead": "no such colour", f"job/{'d' * 200}": "in mix",
            "workers": "Workers", "schedules": "No schedules",
        }.items():  # fmt: skip
            navigate(browser, page)
            browser.wait_for(text)
            wide = "[...document.querySelectorAll('html, .card, td')].filter((one) => one.scrollWidth > one.clientWidth + 2)"
            assert browser.run(f"{wide}.map((one) => one.className + one.innerText.slice(0, 80))") == [], page
    finally:
        browser.resize()


@pytest.mark.full
def test_ui_prompts_for_token_and_reports_unreachable_broker(shared_browser: Browser, tmp_path: Path) -> None:
    broker = BrokerProcess(tmp_path / "jobs", "control_token: tops3cret\n")
    try:
        shared_browser.open(f"http://127.0.0.1:{broker.control}/")
        shared_browser.wait_for("Enter the control plane token")
        for given, then in (("wrong", "Enter the control plane token"), ("tops3cret", "No queue yet")):
            shared_browser.run("document.querySelector('[name=token]').select()")
            shared_browser.type(given)
            shared_browser.press("Enter")
            shared_browser.wait_for(then)
        broker.kill()
        shared_browser.wait_for("unreachable")
        assert shared_browser.sees("No queue yet"), "the last content must stay visible"
    finally:
        broker.kill()
        shared_browser.open("about:blank")
        shared_browser.errors.clear()
