"""The HTTP API's description of finished jobs, and the cost of keeping it."""

from collections.abc import Iterator
from unittest import mock

import msgspec
import pytest

from fastcore_services.tasks.core.reports import Done, Report
from fastcore_services.tasks.store.embedded.database import encode
from fastcore_services.tasks.store.embedded.history import HistoryKeyspace
from fastcore_services.tasks.store.interface import RejectedError
from tests.tasks.support.control_plane import NOW, ControlPlane


@pytest.fixture
def control() -> Iterator[ControlPlane]:
    plane = ControlPlane()
    yield plane
    plane.store.close()


def test_status_route_does_not_reveal_the_arguments_of_finished_jobs(control: ControlPlane) -> None:
    for jid, track in (("tracked", 60), ("untracked", 0)):
        control.push(jid, args=["private"], custom={"track": track, "kwargs": {"a": "private"}})
        control.fail(control.claim(), retry_in=0)
        control.claim()
        control.now += 1500
        control.done(jid, 9)
        details = control.get(f"/history/{jid}")
        assert (details["args"], details["custom"]["kwargs"]) == (["private"], {"a": "private"})
        assert (details["state"], details["attempts"], details["run_seconds"]) == ("success", 2, 1.5)
        assert details["failure"]["backtrace"] == ["line 1", "line 2"]
        assert details.get("result") == (9 if track else None)
    status = control.get("/jobs/tracked")
    assert (status["jobtype"], status["attempts"], status["run_seconds"], status["result"]) == ("t", 2, 1.5, 9)
    assert "private" not in str(status) and "failure" not in status
    assert control.request("GET", "/jobs/untracked").status_code == 404


def test_history_is_paginated_and_rejects_invalid_parameters(control: ControlPlane) -> None:
    for jid in "abc":
        control.push(jid, args=[jid * 10_000])
        control.done(control.claim())
    first = control.request("GET", "/history?limit=2&outcome=success")
    assert [(job["jid"], job["arguments"][:3]) for job in first.json] == [("c", '["c'), ("b", '["b')]
    assert [job["jid"] for job in control.get(first.headers["Link"][1:].partition(">")[0])] == ["a"]
    assert control.get("/history/a")["truncated"]["args"].startswith('["aaa')
    for query in ("outcome=done", "state=dead", "after=x", "limit=0"):
        assert control.request("GET", f"/history?{query}").status_code == 400, query
    assert control.request("GET", "/history/missing").status_code == 404


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        (b'"meta":{"a":"]","args":["wrong"]},"args":["%b"]', '["' + "x" * 50),
        (b'"note":"args","tags":["args"], "\\u0061rgs" : [{"args":"\\"]"}] ,"meta":"%b"', '[{"args":"\\"]"}]'),
        (b'"meta":{"a":1,"args":["%b"]},"args":[1]', ""),
    ],
)
def test_truncated_job_shows_only_its_own_arguments(control: ControlPlane, members: bytes, expected: str) -> None:
    control.store.push_text(b'{"jid":"a","jobtype":"t",%b}' % (members % (b"x" * 9000)), NOW)
    control.done(control.claim())
    assert (
        control.get("/history")[0]["arguments"][:52] == control.get("/history/a")["truncated"]["args"][:52] == expected
    )


@pytest.mark.parametrize("padding", [0, 9000])
def test_listings_show_keyword_arguments(control: ControlPlane, padding: int) -> None:
    control.push("a", args=[7], custom={"kwargs": {"dry_run": True}, "note": "x" * padding})
    [waiting] = control.get("/jobs?state=ready")
    control.done(control.claim())
    assert waiting["arguments"] == control.get("/history")[0]["arguments"] == '[7] {"dry_run": true}'


def test_text_filter_matches_glob_characters_literally(control: ControlPlane) -> None:
    for jid, text in {"a": "é[*?]\n", "b": "é*n"}.items():
        control.request("POST", "/jobs", msgspec.json.encode({"jid": jid, "jobtype": "t", "args": [text]}))
        control.done(control.claim())
    assert [job["jid"] for job in control.get("/history?text=%C3%A9[*%3F]%5Cn")] == ["a"]


def test_dead_job_has_attempts_and_run_time(control: ControlPlane) -> None:
    control.push("a")
    control.fail(control.claim(), final=True, ran=0.5)
    details = control.get("/history/a")
    assert (details["state"], details["attempts"], details["run_seconds"]) == ("dead", 1, 0.5)


def test_status_that_the_previous_release_wrote_is_returned_without_details(control: ControlPlane) -> None:
    database = control.store._db
    database.put(database.tracks, b"old", encode([NOW, "success", 100, None, b"5", b""]))
    assert control.get("/history/old") == control.get("/jobs/old")
    assert control.get("/history/old")["result"] == 5


def test_history_keeps_its_records_and_its_size_limit_if_a_write_is_rejected() -> None:
    control = ControlPlane(history_max=1)

    def run_and_list(jid: str, error: RejectedError | None = None) -> list[str]:
        control.push(jid)
        control.done(control.claim())
        database = control.store._db
        with mock.patch.object(database, "write", side_effect=error or database.write):
            return [job["jid"] for job in control.get("/history")]

    assert run_and_list("a") == run_and_list("b", RejectedError("FULL", "the disk is full")) == ["a"]
    assert run_and_list("c") == ["c"] and control.request("GET", "/history/a").status_code == 404
    control.store.close()


def test_busy_broker_writes_few_history_records(control: ControlPlane) -> None:
    store = control.store
    worker = control.store.hello("w", {}, NOW)
    with mock.patch.object(HistoryKeyspace, "write", autospec=True, side_effect=HistoryKeyspace.write) as write:
        for second in range(8):
            jobs = [{"jid": f"{second}-{number}", "jobtype": "t", "args": []} for number in range(1200)]
            store.push_array(msgspec.json.encode(jobs), control.now)
            store.claim(worker, ["default"], len(jobs), control.now)
            store.report(worker, Report(done=[Done(str(job["jid"])) for job in jobs]), control.now)
            control.now += 1000
            store.tick(control.now)
    assert sum(len(call.args[1]) for call in write.call_args_list) == 1000
    assert control.get("/history?limit=1")[0]["jid"] == "7-1199"
