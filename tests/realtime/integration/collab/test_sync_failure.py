"""A failed sync makes the documents read-only until a restart, and is reported."""

import base64
import subprocess
from pathlib import Path

import pytest
from websockets.sync.client import connect

from fastcore_services.realtime.collab.protocol import UPDATE, sync_message
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.yjs_updates import Typist
from tests.support.waiting import eventually
from tests.tasks import support


@pytest.mark.full
@pytest.mark.parametrize("writer", ["backend", "editor"])
def test_document_writes_are_rejected_after_a_failed_fsync_until_restart(tmp_path: Path, writer: str) -> None:
    shim = tmp_path / "failing_sync.so"
    flag = tmp_path / "failing"
    subprocess.run(["gcc", "-shared", "-fPIC", "-o", shim, Path(support.__path__[0]) / "failing_sync.c"], check=True)
    environment = {"LD_PRELOAD": str(shim), "FASTCORE_FAILING_SYNC": str(flag)}
    settings = f"anonymous: true\ncollab: {{directory: {tmp_path}/documents, anonymous: write}}"
    server = RealtimeProcess(tmp_path, settings, workers=1, environment=environment)

    def write() -> None:
        server.api("collab_write", room="room", update=base64.b64encode(Typist().write("text")).decode())

    try:
        write()
        flag.touch()
        if writer == "backend":
            with pytest.raises(OSError, match="a sync failed"):
                write()
        else:
            with connect(f"ws://127.0.0.1:{server.port}/collab/room") as editor:
                editor.send(sync_message(UPDATE, Typist().write("typed")))
        eventually(lambda: any("a sync failed" in line for line in server.log), "the error in the log")
        flag.unlink()
        for call in (write, lambda: server.api("collab_remove", room="room")):
            with pytest.raises(OSError, match="fix the disk and restart"):
                call()
        assert server.api("collab_read", room="room")["update"] and not server.ready()
        assert "fastcore_realtime_document_sync_failures_total 1" in server.get("/metrics")
        server.stop()
        server.start()
        write()
    finally:
        server.kill()
