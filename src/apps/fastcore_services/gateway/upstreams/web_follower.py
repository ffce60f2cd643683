"""Follows the web process of `fastcore up`, which moves to another port with each deploy."""

import contextlib
from collections.abc import Callable
from pathlib import Path

from gevent.socket import wait_read

from fastcore._internal.filewatch import DirectoryWatch
from fastcore_client._shared.units import Address
from fastcore_services.common.process import web_location
from fastcore_services.common.runtime import background
from fastcore_services.gateway.config.model import Target


class WebFollower:
    """Replaces the target `name` with the address in `file`, and calls `on_move` whenever that may have changed."""

    def __init__(self, name: Address, file: Path, on_move: Callable[[], None]):
        self._name = name
        self._file = file
        self._on_move = on_move
        self._address: Address | None = None
        with contextlib.suppress(FileNotFoundError):
            self._address = web_location.read(file)
        self._greenlet = background.spawn(self._follow)

    def stop(self) -> None:
        self._greenlet.kill(block=False)

    def relocate(self, target: Target) -> Target | None:
        """Return `target` with its present address, or None if it is the web process and that listens nowhere."""
        if target.address != self._name:
            return target
        if self._address is None:
            return None
        return target.model_copy(update={"address": self._address})

    def _follow(self) -> None:
        # A cleaner of temporary files may remove the directory. `fastcore up` then cannot move the process either.
        with contextlib.suppress(FileNotFoundError):
            # If a limit of the kernel makes the watch fail, the restarts of this loop still follow the process.
            self._read()
            with contextlib.closing(DirectoryWatch(self._file.parent)) as watch:
                while True:
                    self._read()
                    wait_read(watch.fileno())
                    watch.read()

    def _read(self) -> None:
        self._address = web_location.read(self._file)
        self._on_move()
