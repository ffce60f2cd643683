"""The greenlet that stores collaborative updates."""

from pathlib import Path

import gevent
from pycrdt import Doc, Text

from fastcore_services.realtime.collab.keeper import Keeper
from fastcore_services.realtime.config_collab import Collab
from tests.support.waiting import SECONDS


def test_failed_broadcast_does_not_leave_the_batch_waiting(tmp_path: Path) -> None:
    def broadcast(room: str, update: bytes) -> None:
        if room == "broken":
            raise TimeoutError

    def write(room: str) -> str:
        try:
            keeper.take(room, Doc({"text": Text("hello")}).get_update())
        except TimeoutError:
            return "failed"
        return "stored"

    keeper = Keeper(Collab(folder=str(tmp_path)), broadcast)
    writers = [gevent.spawn(write, room) for room in ("broken", "other")]
    gevent.joinall(writers, SECONDS)
    keeper.stop()
    assert [writer.value for writer in writers] == ["failed", "stored"]
