"""A job's stream follows the job, from a real worker to a reader."""

import contextlib
import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_client.client import Client
from tests.realtime.support.event_reader import COMPLETE, Event, EventReader
from tests.realtime.support.stream_system import StreamSystem, tokens
from tests.support.postgres_server import PostgresServer
from tests.support.waiting import eventually


@pytest.fixture(scope="module", params=["embedded", pytest.param("postgres", marks=pytest.mark.full)])
def system(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[StreamSystem]:
    with contextlib.ExitStack() as stack:
        settings = "limits: {crashes: 2}\n"
        if request.param == "postgres":
            postgres = stack.enter_context(contextlib.closing(PostgresServer()))
            settings += f"store: postgresql://tester@127.0.0.1:{postgres.port}/postgres"
        system = stack.enter_context(StreamSystem(tmp_path_factory.mktemp("system"), broker_settings=settings))
        system.start_worker()
        yield system


def state_of(system: StreamSystem, jid: str) -> str:
    with Client(system.broker_url) as client:
        return client.track(jid).state


def cancel(system: StreamSystem, jid: str) -> None:
    with system.broker.connect() as peer:
        peer.call("CANCEL", jid)


def test_readers_before_during_and_after_the_job_get_all_tokens(system: StreamSystem) -> None:
    before = system.read("answer")
    system.enqueue("answer", 5000, [500], jid="answer")
    before.await_text(tokens(500))
    during = system.read("answer")
    system.open_gate("answer", 500)
    assert before.read_to_end() == COMPLETE
    assert state_of(system, "answer") == "success"  # A page can fetch the result as soon as it sees the end.
    after = system.read("answer")
    assert during.read_to_end() == after.read_to_end() == COMPLETE
    assert before.text == during.text == after.text == tokens(5000)


@pytest.mark.parametrize("pool", ["threads", "asyncio", "greenlets"])
def test_every_pool_streams_concurrent_jobs(system: StreamSystem, pool: str) -> None:
    worker = system.start_worker(f"--pool={pool}", f"--queue={pool}")
    jids = [system.enqueue("answer_async", 300, queue=pool) for _ in range(5)]
    jids += [system.enqueue("answer", 300, [], queue=pool) for _ in range(5)]
    for reader in map(system.read, jids):
        assert (reader.read_to_end(), reader.text) == (COMPLETE, tokens(300))
    assert worker.terminate() == 0


def test_process_that_exits_after_its_job_sends_the_rest_first(system: StreamSystem) -> None:
    worker = system.start_worker("--max-jobs=1", "--queue=once")
    for reader in [system.read(system.enqueue("answer", 5000, [], queue="once")) for _ in range(2)]:
        assert (reader.read_to_end(), reader.text) == (COMPLETE, tokens(5000))
    assert worker.terminate() == 0


def test_progress_and_named_events_arrive_in_order(system: StreamSystem) -> None:
    reader = system.read(system.enqueue("report"))
    assert reader.read_to_end() == COMPLETE
    assert [(name, json.loads(data)) for name, data in reader.events[:-1]] == [
        ("progress", {"percent": 10, "desc": "reading"}),
        ("table", {"rows": 3}),
        ("progress", {"percent": 100, "desc": None}),
    ]


@pytest.mark.parametrize(("writes_again", "text"), [(True, "final"), (False, "")])
def test_retry_withdraws_the_failed_attempt(system: StreamSystem, writes_again: bool, text: str) -> None:
    jid = system.enqueue("fail_once", writes_again)
    reader = system.read(jid)
    reader.await_text("draft")
    system.open_gate(jid, "fail")
    assert (reader.read_to_end(), reader.names, reader.text) == (COMPLETE, ["reset", "end"], text)


def test_text_of_finished_steps_outlasts_a_killed_process(system: StreamSystem) -> None:
    jid = system.enqueue("write_chapters")
    reader = system.read(jid)
    reader.await_text("<title>[one first]<break>[two first]")
    system.open_gate(jid, "die")
    assert (reader.read_to_end(), reader.text) == (COMPLETE, "<title>[one first]<break>[two second]")


def read_when_finished(system: StreamSystem, task: str, *args: object) -> EventReader:
    jid = system.enqueue(task, *args)
    system.read(jid).read_to_end()
    return system.read(jid)


def test_parallel_steps_each_keep_their_own_text(system: StreamSystem) -> None:
    reader = read_when_finished(system, "write_in_parallel_steps")
    assert (reader.read_to_end(), sorted(reader.text)) == (COMPLETE, ["a", "b", "c"])


def test_text_of_steps_gives_way_to_their_results(system: StreamSystem) -> None:
    reader = read_when_finished(system, "fill_checkpoints")
    assert reader.read_to_end() == {"outcome": "success", "complete": False}
    assert "gone" in reader.names


@pytest.mark.parametrize("has_written", [False, True])
def test_fork_or_thread_that_cannot_reach_the_stream_gets_an_error(system: StreamSystem, has_written: bool) -> None:
    reader = read_when_finished(system, "write_from_elsewhere", has_written)
    assert reader.read_to_end() == COMPLETE
    assert "only the process that has started a stream" in reader.text
    assert reader.text.count("does not know its job") == 2


def test_failed_job_ends_its_stream(system: StreamSystem) -> None:
    reader = system.read(system.enqueue("fail"))
    assert (reader.read_to_end(), reader.text) == ({"outcome": "failed", "complete": True}, "draft")


def test_cancelled_running_job_ends_its_stream(system: StreamSystem) -> None:
    jid = system.enqueue("write_until_cancelled")
    reader = system.read(jid)
    reader.await_text("draft")
    cancel(system, jid)
    assert reader.read_to_end() == {"outcome": "cancelled", "complete": True}


def test_broker_supplies_the_end_if_no_writer_can(system: StreamSystem) -> None:
    killed = system.enqueue("die")
    cancelled = system.enqueue("answer_async", 1, queue="unserved")
    silent = system.enqueue("stay_silent")
    readers = [system.read(jid) for jid in (killed, cancelled, silent)]
    system.open_gate(killed, "die")
    cancel(system, cancelled)
    system.open_gate(silent, "end")
    for reader, outcome in zip(readers, ("failed", "cancelled", "success"), strict=True):
        assert reader.read_to_end() == {"outcome": outcome, "complete": False}


def test_reader_of_a_reused_id_does_not_get_the_earlier_jobs_stream(system: StreamSystem) -> None:
    assert system.read(system.enqueue("answer_async", 9, jid="daily")).read_to_end() == COMPLETE
    reader = system.read(system.enqueue("answer", 3, [0], jid="daily"))
    system.open_gate("daily", 0)
    assert (reader.read_to_end(), reader.names, reader.text) == (COMPLETE, ["end"], tokens(3))


def test_reused_id_hides_the_earlier_stream_even_if_the_new_job_never_writes(system: StreamSystem) -> None:
    for jid in ("cancelled", "silent"):
        assert system.read(system.enqueue("answer_async", 9, jid=jid)).read_to_end() == COMPLETE
    cancel(system, system.enqueue("answer_async", 9, jid="cancelled", queue="unserved"))
    system.enqueue("answer", 0, [], jid="silent")
    eventually(lambda: state_of(system, "silent") == "success", "the second job succeeds")
    for reader, outcome in [(system.read("cancelled"), "cancelled"), (system.read("silent"), "success")]:
        assert (reader.read_to_end(), reader.text) == ({"outcome": outcome, "complete": False}, "")


def test_stream_is_withheld_while_the_broker_cannot_say_whose_it_is(tmp_path: Path) -> None:
    with StreamSystem(tmp_path) as system:
        batch = {"name": "old", "job": "old", "events": ["private"]}
        system.nodes[0].api("stream_write", batches=[batch])
        system.broker.kill()
        reader = system.read("old")
        assert (reader.response.status, list(reader)) == (200, [])
        system.broker.start()
        reader.reconnect()
        reader.await_text("private")


def test_job_without_a_real_time_server_succeeds_with_a_warning(system: StreamSystem) -> None:
    worker = system.start_worker("--queue=alone", FASTCORE_REALTIME_URL="")
    jid = system.enqueue("answer", 10, [], queue="alone")
    eventually(lambda: state_of(system, jid) == "success", "the job succeeds")
    worker.wait_log("the streams of jobs are discarded: FASTCORE_REALTIME_URL")
    assert worker.terminate() == 0


def test_jobs_outlast_a_server_that_is_frozen_and_then_loses_everything(tmp_path: Path) -> None:
    with StreamSystem(tmp_path) as system:
        system.start_worker("--pool=threads")
        [server] = system.nodes
        running = system.enqueue("answer", 1000, [500])
        reader = system.read(running)
        reader.await_text(tokens(500))
        for pid in server.workers():
            os.kill(pid, signal.SIGSTOP)
        finished = system.enqueue("answer", 1000, [])
        eventually(lambda: state_of(system, finished) == "success", "the job succeeds without the server")
        server.kill()
        server.start()
        reader.reconnect()
        assert reader.next() == Event("reset", "")  # The waiting job has sent its events again.
        system.open_gate(running, 500)
        for each in (reader, system.read(finished)):
            assert (each.read_to_end(), each.text) == (COMPLETE, tokens(1000))


@pytest.mark.full
def test_reader_of_an_expired_or_unknown_stream_is_told(tmp_path: Path) -> None:
    with StreamSystem(tmp_path, "streams: {keep: 1s}") as system:
        [server] = system.nodes
        server.api("stream_write", batches=[{"name": "lost", "job": "lost", "attempt": 1, "events": ["part"]}])
        reader = system.read("lost")
        unknown = system.read("unknown")
        assert reader.read_to_end() == {"outcome": "unknown", "complete": False}
        assert reader.names == ["gone", "end"]
        # A job may be enqueued at any later time, as the next task of a Celery chain is.
        assert unknown.next().name == "gone"
        system.start_worker()
        system.enqueue("answer", 3, [], jid="unknown")
        assert (unknown.read_to_end(), unknown.names, unknown.text) == (COMPLETE, ["gone", "reset", "end"], tokens(3))
