"""The stream of a Celery task is named after the task's ID, and follows it through its retries."""

from collections.abc import Iterator

import pytest
from celery import Celery

from fastcore_services.realtime.streams.followers import LAST_BATCH_SECONDS, LIVE_WRITER_SECONDS
from tests.realtime.support.event_reader import COMPLETE, EventReader
from tests.realtime.support.stream_system import StreamSystem


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StreamSystem]:
    with StreamSystem(tmp_path_factory.mktemp("system")) as system:
        system.start_worker(app="celery_jobs:app")
        yield system


def send(system: StreamSystem, task: str, *args: object) -> EventReader:
    with Celery(broker=system.broker_url.replace("tcp://", "fastcore://"), set_as_current=False) as app:
        return system.read(app.send_task(task, args).id)


@pytest.mark.parametrize(
    "seconds", [0, pytest.param(LIVE_WRITER_SECONDS + 3 * LAST_BATCH_SECONDS, marks=pytest.mark.full)]
)
def test_stream_continues_through_a_retry(system: StreamSystem, seconds: float) -> None:
    restarted = send(system, "retry", seconds, True)
    started_late = send(system, "retry", seconds, False)
    assert (restarted.read_to_end(), restarted.text) == (COMPLETE, "title 0, text 1")
    assert (started_late.read_to_end(), started_late.text) == (COMPLETE, "title 1, text 1")


@pytest.mark.parametrize("is_expected", [False, True])
def test_failure_ends_the_stream(system: StreamSystem, is_expected: bool) -> None:
    reader = send(system, "fail", is_expected)
    assert (reader.read_to_end(), reader.text) == ({"outcome": "failed", "complete": True}, "draft")
