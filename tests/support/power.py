"""Power cuts on a real file system, which is mounted from an image file through a loop device.

The shutdown ioctl stops all further writes to the device without flushing the journal. After the next mount, the file
system therefore holds only what had been synced, or what the kernel happened to write back.
"""

import fcntl
import os
import struct
import subprocess
from pathlib import Path
from typing import Self

import pytest

from tests.support.waiting import eventually

FILE_SYSTEMS = ("ext4", "xfs")
FS_IOC_SHUTDOWN = 0x8004587D  # EXT4_IOC_SHUTDOWN and XFS_IOC_GOINGDOWN have the same number.
NOLOGFLUSH = 2
LOOP_MAJOR = 7
IMAGE_BYTES = 4 << 30  # The image is sparse.
UNSYNCED = b"This file is never synced, so a power cut must lose it.\n"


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
        self._image, self._root = directory / f"{file_system}.img", directory / file_system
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

    def cut(self) -> None:
        """Cut the power. Count only replies received before this call: during it, ext4 can confirm a sync and discard it."""
        root = os.open(self._root, os.O_RDONLY | os.O_DIRECTORY)
        try:
            assert os.major(os.fstat(root).st_dev) == LOOP_MAJOR, "refusing to shut down a real file system"
            self._control_file.write_bytes(UNSYNCED)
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

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        try:
            if self._root.exists():
                self._unmount()
        finally:
            self._image.unlink()


def _run(*command: str | Path) -> str:
    result = subprocess.run(command, capture_output=True, text=True)
    assert result.returncode == 0, f"{command} failed: {result.stderr}"
    return result.stdout
