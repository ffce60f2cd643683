"""Tests for Disk and SimDisk: file operations on both, and simulated crashes and faults."""

import errno
from pathlib import Path

import pytest

from fastcore.disk import Disk, File, SimDisk


@pytest.fixture(params=["real", "simulated"])
def disk(request: pytest.FixtureRequest, tmp_path: Path) -> Disk:
    return Disk(tmp_path / "disk") if request.param == "real" else SimDisk(1)


def test_files_can_be_written_listed_and_removed(disk: Disk) -> None:
    disk.write("a", b"0123456789")
    disk.write("a", bytearray(b"new"), sync=True)
    disk.write("b", memoryview(b"other"))
    disk.write("c", b"")
    assert (disk.read("a"), disk.read("b"), disk.read("c")) == (b"new", b"other", b"")
    disk.remove("b")
    disk.sync_dir()
    assert disk.list() == ["a", "c"]


def test_invalid_operations_raise_specific_exceptions(disk: Disk) -> None:
    for call, kind in [
        (lambda: disk.list("none"), FileNotFoundError),
        (lambda: disk.remove("none"), FileNotFoundError),
        (lambda: disk.write("n" * 300, b""), OSError),
        (lambda: disk.read("../a"), ValueError),
        (lambda: disk.read("/etc/passwd"), ValueError),
        (lambda: disk.read("a/b/c"), ValueError),
        (lambda: disk.read(""), ValueError),
        (lambda: disk.read("a\0b"), ValueError),
        (lambda: disk.read(b"a"), TypeError),
        (lambda: disk.write("a", "text"), TypeError),
        (lambda: File(), TypeError),
    ]:
        with pytest.raises(kind):
            call()
    with pytest.raises(FileNotFoundError) as caught:
        disk.read("none")
    assert (caught.value.errno, caught.value.filename) == (errno.ENOENT, "none")


def test_lock_is_exclusive_until_closed(disk: Disk) -> None:
    with disk.lock("lock"), pytest.raises(BlockingIOError):
        disk.lock("lock")
    disk.lock("lock").close()


def test_lock_can_be_released_after_disk_is_closed(disk: Disk) -> None:
    with disk:
        lock = disk.lock("a")
    assert disk.closed
    for call in (disk.list, disk.sync_dir, lambda: disk.read("a")):
        with pytest.raises(ValueError, match="closed"):
            call()
    lock.close()
    lock.close()
    disk.close()


def test_disk_rejects_missing_or_invalid_directory(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        Disk(tmp_path / "none", create=False)
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(NotADirectoryError):
        Disk(tmp_path / "file")
    with pytest.raises(TypeError):
        Disk(5)
    with pytest.raises(ValueError, match="NUL"):
        Disk("a\0b")
    disk = Disk(str(tmp_path / "made"))
    assert disk.path == str(tmp_path / "made")
    with pytest.raises(RuntimeError):
        disk.__init__(tmp_path)


# --- simulated ---


def state_after_crash(seed: int) -> tuple[list[str], bytes]:
    disk = SimDisk(seed)
    disk.write("synced", b"s" * 600, sync=True)
    disk.write("unsynced", b"u" * 1200)
    disk.sync_dir()
    disk.write("lost", b"")
    disk.crash()
    return disk.list(), disk.read("synced") + disk.read("unsynced")


def test_synced_data_survives_simulated_crash() -> None:
    outcomes = [state_after_crash(seed) for seed in range(60)]
    assert all("synced" in names and data[:600] == b"s" * 600 for names, data in outcomes)
    assert {"lost" in names for names, _ in outcomes} == {True, False}
    assert len({data for _, data in outcomes}) > 2
    assert outcomes == [state_after_crash(seed) for seed in range(60)]  # The same seed gives the same outcome.


def test_scheduled_crash_fails_all_operations_until_restart() -> None:
    disk = SimDisk(1, crash_at=4)
    disk.write("a", b"x")
    assert not disk.power_off
    with pytest.raises(OSError) as caught:
        disk.sync_dir()
    assert caught.value.errno == errno.EIO
    assert disk.power_off
    disk.crash()
    assert not disk.power_off
    disk.write("b", b"")


def test_injected_faults_raise_and_are_counted() -> None:
    disk = SimDisk(1, sync_fail=1)
    with pytest.raises(OSError):
        disk.write("a", b"x", sync=True)
    disk.faults(write_fail=1)
    with pytest.raises(OSError):
        disk.write("a", b"y")
    disk.faults(capacity=10)
    with pytest.raises(OSError) as caught:
        disk.write("a", b"y" * 11)
    assert caught.value.errno == errno.ENOSPC
    disk.faults()
    disk.write("a", b"y" * 11)
    stats = disk.stats()
    assert (stats.writes, stats.syncs, stats.faults) == (4, 1, 3)


def test_simulated_disk_can_corrupt_a_file_by_flipping_a_chosen_bit() -> None:
    disk = SimDisk()
    disk.write("a", b"abc")
    disk.flip("a", 9)
    assert disk.read("a") == b"a`c"
    with pytest.raises(ValueError, match="bit 24: it is beyond the end"):
        disk.flip("a", 24)
    with pytest.raises(FileNotFoundError):
        disk.flip("b", 0)


@pytest.mark.parametrize(
    "options",
    [
        {"seed": -1},
        {"capacity": 0},
        {"crash_at": 0},
        {"write_fail": 2},
        {"sync_fail": -0.1},
        {"sync_fail": float("nan")},
        {"sync_stall": float("inf")},
    ],
)
def test_sim_disk_rejects_out_of_range_options(options: dict) -> None:
    with pytest.raises(ValueError):
        SimDisk(**options)
    with pytest.raises(ValueError):
        SimDisk().faults(**options)
