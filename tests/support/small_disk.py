"""A small file system that a test can fill up."""

import errno
import subprocess
from pathlib import Path
from typing import Self

from tests.support.namespaces import UNSHARE, require_namespaces


class SmallDisk:
    """A tmpfs of `size` bytes in the mount namespace of a helper process. `path` is an empty directory on it."""

    def __init__(self, mount_point: Path, size: int):
        require_namespaces()
        mount_point.mkdir()
        script = f'mount -t tmpfs -o size={size} tmpfs "$0" && echo mounted && exec cat'
        self._helper = subprocess.Popen(
            [*UNSHARE, "sh", "-c", script, mount_point], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        assert self._helper.stdout is not None and self._helper.stdout.readline() == b"mounted\n"
        root = Path(f"/proc/{self._helper.pid}/root{mount_point}")
        self.path = root / "data"
        self._filler = root / "filler"
        self.path.mkdir()

    def fill(self) -> None:
        """Use up all space that is free now."""
        with self._filler.open("ab", buffering=0) as file:
            try:
                while True:
                    file.write(bytes(1 << 20))
            except OSError as error:
                assert error.errno == errno.ENOSPC

    def free(self) -> None:
        self._filler.unlink()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._helper.communicate()
