"""`fastcore tasks backup` and `fastcore tasks restore`, against a running broker."""

import http.client
import io
import itertools
import json
import os
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from fastcore import lsm
from fastcore.lsm.backup import backup_from
from fastcore_services.cli.main import main
from fastcore_services.tasks.core.timestamps import now_ms
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.embedded.snapshot import receive
from fastcore_services.tasks.store.interface import Filter, all_jobs
from tests.support.waiting import SECONDS, eventually
from tests.tasks.support.broker_process import BrokerProcess

TOKEN = "a-control-token-for-the-backup-tests"
Capture = pytest.CaptureFixture[str]


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    process = BrokerProcess(tmp_path_factory.mktemp("backup") / "data", f"control_token: {TOKEN}\n")
    with process.connect() as peer:
        peer.push("first", queue="tokens")
    yield process
    process.stop()


def back_up(broker: BrokerProcess, backups: Path, *flags: str) -> int:
    return main(["tasks", "backup", str(backups), "-c", str(broker.file), *flags])


def restore(backups: Path, data: Path) -> int:
    return main(["tasks", "restore", str(backups), "--data", str(data)])


def request_snapshot(broker: BrokerProcess) -> tuple[http.client.HTTPConnection, http.client.HTTPResponse]:
    connection = http.client.HTTPConnection("127.0.0.1", broker.control, timeout=SECONDS)
    connection.request(
        "POST", "/backup", "{}", {"Content-Type": "application/json", "Authorization": f"Bearer {TOKEN}"}
    )
    return connection, connection.getresponse()


def next_token(data: Path) -> int:
    """Open a restored directory, and return the fencing token with which it leases the job `first`."""
    with closing(EmbeddedStore(data, None, now := now_ms(), segment_bytes=1 << 20)) as store:
        [job] = store.claim(store.hello("w", {}, now), ["tokens"], 1, now)
    return int(json.loads(job)["custom"]["fencing_token"])


def test_backup_under_load_restores_a_prefix_with_every_acknowledged_job(broker: BrokerProcess, tmp_path: Path) -> None:
    acknowledged = list[int]()
    stop = threading.Event()

    def produce() -> None:
        with broker.connect() as peer:
            for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                peer.push(str(number), queue="load", args=[{"password": "unmasked"}])
                acknowledged.append(number)

    producer = threading.Thread(target=produce)
    producer.start()
    try:
        eventually(lambda: len(acknowledged) > 10)
        assert back_up(broker, tmp_path / "backups") == 0
        before = len(acknowledged)
        assert back_up(broker, tmp_path / "backups", "--keep", "1") == 0
    finally:
        stop.set()
        producer.join()
    assert [info.number for info in lsm.backups(tmp_path / "backups")] == [2]
    assert main(["tasks", "backup", "--verify", str(tmp_path / "backups")]) == 0
    assert restore(tmp_path / "backups", tmp_path / "data") == 0
    with closing(EmbeddedStore(tmp_path / "data", None, now_ms())) as store:
        jobs = [job for job in all_jobs(store, "ready", Filter(), now_ms()) if job.queue == "load"]
    assert len(jobs) >= before and sorted(int(job.jid) for job in jobs) == list(range(len(jobs)))
    assert b"unmasked" in jobs[0].members


def test_fencing_tokens_increase_across_restores(broker: BrokerProcess, tmp_path: Path) -> None:
    backups = tmp_path / "backups"
    assert back_up(broker, backups) == 0
    with broker.connect("w") as peer:
        peer.push("later", queue="later")
        job = peer.fetch("later")
        assert job is not None and peer.call("ACK", {"jid": "later"}) == "OK"
    assert main(["store", "restore", str(backups), str(tmp_path / "a")]) == 0
    assert main(["store", "restore", str(backups), str(tmp_path / "stopped")]) == 0
    EmbeddedStore(tmp_path / "stopped", None, now_ms(), segment_bytes=1 << 20).close()
    assert main(["store", "backup", str(tmp_path / "stopped"), str(tmp_path / "offline")]) == 0
    assert restore(backups, tmp_path / "b") == restore(tmp_path / "offline", tmp_path / "c") == 0
    a, b, c = (next_token(tmp_path / name) for name in "abc")
    assert job["custom"]["fencing_token"] < a < b < c < 2**53


def test_backup_requires_the_control_token(broker: BrokerProcess, tmp_path: Path, capsys: Capture) -> None:
    assert main(["tasks", "backup", str(tmp_path), "--control", f"127.0.0.1:{broker.control}"]) == 1
    assert "control_token" in capsys.readouterr().err and lsm.backups(tmp_path) == []


@pytest.mark.full
def test_stalled_download_blocks_only_other_backups(broker: BrokerProcess, tmp_path: Path, capsys: Capture) -> None:
    with broker.connect() as peer:
        for number in range(24):  # More than the sockets can buffer.
            peer.push(f"large-{number}", queue="large", args=[os.urandom(450_000).hex()])
        connection, response = request_snapshot(broker)
        with closing(connection), response:
            assert response.status == 200
            peer.push("meanwhile", queue="large")
            assert back_up(broker, tmp_path) == 1 and "another backup" in capsys.readouterr().err
        peer.call("QUEUE", "REMOVE large")
    eventually(lambda: back_up(broker, tmp_path) == 0, "the abandoned snapshot to be released")


@pytest.mark.sampled
@pytest.mark.parametrize("fault", ["truncated", "flipped", "escaping name"])
def test_damaged_download_makes_no_backup(broker: BrokerProcess, tmp_path: Path, fault: str) -> None:
    connection, response = request_snapshot(broker)
    with closing(connection):
        stream = response.read()
    damaged = {
        "truncated": stream[:-40],
        "flipped": stream[:-40] + bytes([stream[-40] ^ 1]) + stream[-39:],
        "escaping name": stream.replace(b'"CURRENT"', b'"../CURRENT"', 1),
    }[fault]
    with pytest.raises(lsm.CorruptionError, match="not received intact"):
        backup_from(lambda directory: receive(io.BytesIO(damaged), directory, max), tmp_path)
    assert lsm.backups(tmp_path) == []
    assert back_up(broker, tmp_path) == 0


def test_restore_rejects_a_damaged_backup_and_an_occupied_directory(
    broker: BrokerProcess, tmp_path: Path, capsys: Capture
) -> None:
    backups = tmp_path / "backups"
    assert back_up(broker, backups) == 0
    assert restore(backups, broker.data) == 1 and "not empty" in capsys.readouterr().err
    table = next((backups / "tables").iterdir())
    table.write_bytes(b"damage" + table.read_bytes()[6:])
    assert main(["tasks", "backup", "--verify", str(backups)]) == restore(backups, tmp_path / "data") == 1
    assert "the backup is damaged" in capsys.readouterr().err and not (tmp_path / "data").exists()


def test_interrupted_restore_cannot_be_opened_and_can_be_repeated(
    broker: BrokerProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backups = tmp_path / "backups"
    data = tmp_path / "data"
    rename = Path.rename
    assert back_up(broker, backups) == 0

    def interrupt_before_the_last_file(source: Path, target: Path) -> Path:
        if target == data / "CURRENT":
            raise KeyboardInterrupt
        return rename(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", interrupt_before_the_last_file)
        assert restore(backups, data) == 130
    with pytest.raises(lsm.FormatError, match="run the restore again"):
        EmbeddedStore(data)
    assert restore(backups, data) == 0 and next_token(data)


def test_store_backup_of_a_running_broker_names_the_online_command(
    broker: BrokerProcess, tmp_path: Path, capsys: Capture
) -> None:
    assert main(["store", "backup", str(broker.data), str(tmp_path)]) == 2
    assert "fastcore tasks backup" in capsys.readouterr().err


@pytest.mark.parametrize("url", ["redis://localhost", "kafka://localhost"])
def test_unsupported_store_is_rejected_with_a_pointer_to_postgresql(url: str, capsys: Capture) -> None:
    assert main(["tasks", "--store", url, "restore", "backups"]) == 78
    assert "use PostgreSQL for high availability" in capsys.readouterr().err
