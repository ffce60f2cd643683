"""A broker whose data directory is incomplete or damaged, or whose disk fails."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore_client._shared.exits import UNAVAILABLE
from fastcore_services.cli.main import main
from tests.support.log_damage import flip_bit_in
from tests.support.small_disk import SmallDisk
from tests.support.waiting import eventually
from tests.tasks import support
from tests.tasks.support.broker_process import BrokerProcess

JOBS = 20


def push_jobs(broker: BrokerProcess) -> None:
    with broker.connect() as producer:
        for number in range(JOBS):
            producer.push(f"job-{number}")


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[BrokerProcess]:
    process = BrokerProcess(tmp_path / "data")
    try:
        push_jobs(process)
        yield process
    finally:
        process.kill()


def refuse_then_repair(broker: BrokerProcess, reported: str) -> None:
    with pytest.raises(AssertionError, match=rf"{reported}.*run `fastcore store repair` on this directory"):
        broker.start()
    assert broker.process.returncode == UNAVAILABLE
    assert main(["store", "repair", str(broker.data)]) in (0, 1)
    broker.start()


def test_broker_with_a_missing_wal_refuses_to_start_until_repaired(broker: BrokerProcess) -> None:
    broker.stop()
    (segment,) = broker.data.glob("*.wal")
    segment.unlink()
    refuse_then_repair(broker, "the write-ahead log is missing")
    push_jobs(broker)
    assert broker.counts() == {"ready": JOBS}


@pytest.mark.full
def test_repair_of_missing_manifest_keeps_all_jobs(broker: BrokerProcess) -> None:
    broker.stop()
    next(broker.data.glob("MANIFEST-*")).unlink()
    refuse_then_repair(broker, "MANIFEST")
    assert broker.counts() == {"ready": JOBS}


@pytest.mark.full
def test_broker_starts_and_warns_after_storage_repair_drops_the_corrupt_record_of_a_leased_job(
    broker: BrokerProcess,
) -> None:
    with broker.connect() as producer:
        producer.push("lost", queue="other", args=["only in the push"])
    with broker.connect("worker") as worker:
        assert worker.fetch("other")
        broker.kill()
    flip_bit_in(broker.data, b"only in the push")
    refuse_then_repair(broker, "is damaged")
    assert broker.counts() == {"ready": JOBS}
    eventually(lambda: "job lost is missing from the store" in "".join(broker.log), "the warning")


def test_broker_warns_when_it_discards_a_corrupt_final_wal_record_after_a_crash(broker: BrokerProcess) -> None:
    broker.kill()
    segment = flip_bit_in(broker.data, b"job-19")
    broker.start()
    assert broker.counts() == {"ready": JOBS - 1}
    warning = rf"WARNING.* discarded \d+ bytes .* at byte \d+ of {segment}"
    eventually(lambda: re.search(warning, "".join(broker.log)), "the warning")


@pytest.mark.full
def test_failed_fsync_makes_the_broker_read_only_and_a_restart_recovers_all_accepted_jobs(tmp_path: Path) -> None:
    shim = tmp_path / "failing_sync.so"
    flag = tmp_path / "failing"
    source = Path(support.__path__[0]) / "failing_sync.c"
    subprocess.run(["gcc", "-shared", "-fPIC", "-o", shim, source], check=True)
    environment = {"LD_PRELOAD": str(shim), "FASTCORE_FAILING_SYNC": str(flag)}
    broker = BrokerProcess(tmp_path / "data", environment=environment)
    try:
        push_jobs(broker)
        flag.touch()
        with broker.connect() as producer, pytest.raises(OSError, match="READONLY"):
            producer.push("refused", queue="other")
        flag.unlink()
        broker.kill()
        broker.start()
        with broker.connect("worker") as worker:
            assert all(worker.fetch("default") for _ in range(JOBS))
    finally:
        broker.kill()


@pytest.mark.full
def test_broker_restarted_on_a_full_disk_delivers_its_jobs_and_later_accepts_new_ones(tmp_path: Path) -> None:
    def accepts(jid: str) -> bool:
        try:
            with broker.connect() as producer:
                producer.push(jid, args=["x" * 500_000])
        except OSError as error:
            assert str(error).startswith("ERR FULL")
            return False
        return True

    with SmallDisk(tmp_path / "disk", 512 << 20) as disk:
        (tmp_path / "data").symlink_to(disk.path)
        broker = BrokerProcess(tmp_path / "data")
        try:
            spare = broker.data / "spare.tmp"  # The spare segment is created after the ballast file.
            eventually(lambda: spare.exists() and spare.stat().st_size == 128 << 10, "the log's reserve")
            disk.fill()
            pushed = next(number for number in range(1000) if not accepts(f"job-{number}"))
            eventually(lambda: "problem DiskFull opened" in "".join(broker.log), "the error")
            broker.kill()
            disk.fill()
            broker.log.clear()
            broker.start()
            eventually(lambda: "problem DiskFull opened" in "".join(broker.log), "the error")
            with broker.connect("worker") as worker:
                for _ in range(pushed):
                    job = worker.fetch("default")
                    assert job and worker.call("ACK", {"jid": job["jid"]}) == "OK"
            assert broker.counts() == {}
            disk.free()
            eventually(lambda: "DiskFull" not in str(broker.get("/conditions")), "the recovery")
            assert all(accepts(f"new-{number}") for number in range(5))
            broker.stop()
            broker.start()
            assert broker.counts() == {"ready": 5}
        finally:
            broker.kill()
