"""Power cuts on a real file system, which is mounted from an image file through a loop device.

The shutdown ioctl stops all further writes to the device without flushing the journal. After the next mount, the file
system therefore holds only what had been synced, or what the kernel happened to write back.
"""

import contextlib
import fcntl
import os
import struct
import subprocess
import threading
from collections.abc import Callable, Generator, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Self

import pytest

from tests.support.waiting import SECONDS, eventually

FILE_SYSTEMS = ("ext4", "xfs")
FS_IOC_SHUTDOWN = 0x8004587D  # EXT4_IOC_SHUTDOWN and XFS_IOC_GOINGDOWN have the same number.
NOLOGFLUSH = 2
LOOP_MAJOR = 7
IMAGE_BYTES = 4 << 30  # The image is sparse.
UNSYNCED = b"This file is never synced, so a power cut must lose it.\n"

Client = Generator[bool, bool, None]


def require_loop_mounts() -> None:
    """Skip the calling test if loop devices cannot be mounted. In CI, fail it instead."""
    if os.geteuid() != 0 or not Path("/dev/loop-control").exists():
        (pytest.fail if os.environ.get("CI") else pytest.skip)("power cuts need root and loop devices")


class PowerDisk:
    """A new file system. `path` is an empty directory on it, and its name is the same after every cut.

    Call `cut`, kill every process that uses the disk, and then call `restore`.
    """

    def __init__(self, directory: Path, file_system: str = "ext4"):
        require_loop_mounts()
        self._image = directory / f"{file_system}.img"
        self._root = directory / file_system
        self._control_file = self._root / "unsynced"
        self.path = self._root / "volume"
        with self._image.open("xb") as image:
            image.truncate(IMAGE_BYTES)
        _run(f"mkfs.{file_system}", "-q", self._image)
        self._mount()
        self.path.mkdir()
        self.sync()

    def sync(self) -> None:
        """Make everything that was written so far durable, such as the files that a test prepared."""
        _run("sync", "--file-system", self._root)

    def cut(self, before: Callable[[], object] = lambda: None) -> None:
        """Cut the power, immediately after calling `before`.

        Count only replies received before that moment: during the cut, ext4 can confirm a sync and then discard it.
        """
        root = os.open(self._root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            assert os.major(os.fstat(root).st_dev) == LOOP_MAJOR, "refusing to shut down a real file system"
            self._control_file.write_bytes(UNSYNCED)
            before()
            fcntl.ioctl(root, FS_IOC_SHUTDOWN, struct.pack("I", NOLOGFLUSH))
        finally:
            os.close(root)

    def restore(self) -> None:
        """Mount the file system again, and verify that the cut lost unsynced data."""
        self._unmount()
        self._mount()
        if self._control_file.exists():
            assert self._control_file.read_bytes() != UNSYNCED, "an unsynced file survived, so the cut proves nothing"
            self._control_file.unlink()

    def _mount(self) -> None:
        self._root.mkdir()
        _run("mount", "-o", "loop", self._image, self._root)

    def _unmount(self) -> None:
        _run("umount", "--lazy", self._root)
        self._root.rmdir()  # This also detaches the mount from the namespaces that parallel tests have created since.
        # The kernel releases the loop device when the last killed process has closed its files.
        eventually(lambda: not _run("losetup", "--associated", self._image), "no process uses the disk")

    def close(self) -> None:
        try:
            if self._root.exists():
                self._unmount()
        finally:
            self._image.unlink()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Load:
    """Clients that send requests from their own threads, before and during a power cut.

    Each client is a generator function. After each request it yields whether the request succeeded, and receives whether
    that counts as an acknowledgment, which it does only if the cut has not begun. Before the cut, a client must not raise
    an exception.
    """

    def __init__(self, clients: Iterable[Callable[[], Client]]):
        self._replies = 0
        self._cutting = threading.Event()
        self._stopped = threading.Event()
        self._errors: list[Exception] = []
        self._threads = [threading.Thread(target=self._run, args=[client], daemon=True) for client in clients]
        for thread in self._threads:
            thread.start()

    def _run(self, client: Callable[[], Client]) -> None:
        try:
            with contextlib.closing(client()) as requests:
                succeeded = next(requests)
                while not self._stopped.is_set():
                    acknowledged = succeeded and not self._cutting.is_set()
                    self._replies += acknowledged
                    succeeded = requests.send(acknowledged)
        except Exception as error:
            if not self._cutting.is_set():
                self._errors.append(error)

    def cut_after(self, replies: int, disks: Sequence[PowerDisk], kill: Callable[[], object]) -> None:
        """Wait for that many successful replies, cut all disks at once, kill the servers, and restore the disks."""
        try:
            eventually(lambda: self._errors or self._replies >= replies, f"{replies} replies", 60)
            together = threading.Barrier(len(disks), self._cutting.set, SECONDS)
            with ThreadPoolExecutor(len(disks)) as pool:
                list(pool.map(lambda disk: disk.cut(together.wait), disks))
        finally:
            self._cutting.set()
            self._stopped.set()
            kill()
            for thread in self._threads:
                thread.join(SECONDS)
        if self._errors:
            raise self._errors[0]
        for disk in disks:
            disk.restore()


def _run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, f"{command} failed: {result.stderr}"
    return result.stdout
