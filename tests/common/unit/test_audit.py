"""An audit log that stalls delays neither other requests nor the thread pool, and its entries are not lost."""

import json
import os
import threading
from pathlib import Path

import falcon.testing
import gevent
import pytest

from fastcore._internal import durable
from fastcore_services.common.control import audit
from fastcore_services.common.runtime.threads import in_thread
from tests.support.waiting import SECONDS


def audited_client(path: object) -> falcon.testing.TestClient:
    return falcon.testing.TestClient(falcon.App(middleware=[audit.AuditTrail(str(path))]))


def test_audit_entries_go_to_the_server_log_once_the_audit_pipe_is_full(caplog: pytest.LogCaptureFixture) -> None:
    read_end, write_end = os.pipe2(os.O_NONBLOCK)
    with os.fdopen(read_end, "rb", 0) as reader, os.fdopen(write_end, "wb", 0) as writer:
        client = audited_client(f"/proc/self/fd/{write_end}")
        client.simulate_post("/first")
        assert json.loads(reader.read())["path"] == "/first" and not caplog.records
        client.simulate_post("/long" * 1000)  # A pipe could accept only a part of this entry.
        assert reader.read() is None and "/long" * 1000 in caplog.text
        while writer.write(bytes(4096)):
            pass
        client.simulate_post("/second")
        assert '"path": "/second"' in caplog.text


def test_audit_entries_fall_back_to_the_server_log_while_the_disk_hangs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    resumed = threading.Event()
    written = []
    monkeypatch.setattr(durable, "append_line", lambda _, line: (resumed.wait(SECONDS), written.append(line)))
    monkeypatch.setattr(audit, "WAIT_SECONDS", 0.01)
    client = audited_client(tmp_path / "audit")
    gevent.joinall([gevent.spawn(client.simulate_post, "/change") for _ in range(30)], raise_error=True)
    assert in_thread(len, written) == 0 and caplog.text.count('"path": "/change"') == 30
    resumed.set()
    with gevent.Timeout(SECONDS):
        while not any(b"/later" in line for line in written):
            client.simulate_post("/later")
            gevent.sleep(0.01)
