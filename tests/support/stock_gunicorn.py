"""A service under an unmodified `gunicorn -k gevent`."""

import contextlib
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.support.processes import children, command_line
from tests.support.service_process import ServiceProcess
from tests.support.waiting import eventually


def gunicorn_command(service: str, *options: str) -> list[str]:
    # All gunicorn instances of a user share one control socket path, so parallel tests must not use it.
    return [
        *(str(Path(sys.executable).with_name("gunicorn")), "--no-control-socket", "-k", "gevent"),
        *(*options, f"fastcore_services.{service}:app"),
    ]


class StockGunicorn(ServiceProcess):
    """Runs `service` with the config `file`. `control` is the port that serves /readyz."""

    def __init__(self, service: str, file: Path, control: int, options: Sequence[str]):
        self._options = options
        environment = {f"FASTCORE_{service.upper()}_CONFIG": str(file), "STATE_DIRECTORY": str(file.parent / "state")}
        super().__init__(service, file, control, environment)

    def command_line(self) -> list[str]:
        return gunicorn_command(self._command, *self._options)

    def workers(self) -> set[int]:
        return {pid for pid in children(self.process.pid) if "fd_store" not in command_line(pid)}

    def fd_store(self) -> int | None:
        for process in Path("/proc").glob("[0-9]*"):
            words = command_line(int(process.name)).split()
            if "fastcore_services.common.process.stock_gunicorn.fd_store" in words and words[-1] == str(
                self.process.pid
            ):
                return int(process.name)
        return None

    def reload(self) -> None:
        """Send HUP, and wait until the old workers have exited."""
        old = self.workers()
        self.process.send_signal(signal.SIGHUP)
        eventually(lambda: not old & children(self.process.pid), "the old workers have exited")

    def refuse_reload(self, reason: str) -> None:
        """Send HUP, and verify that the settings are refused for `reason` and that new workers serve nevertheless."""
        start = len(self.log)
        self.reload()
        eventually(lambda: reason in "".join(self.log[start:]).partition("reload refused")[2], "the refusal")
        eventually(self.ready, "a new worker serves")

    @contextlib.contextmanager
    def only(self, worker: int) -> Iterator[None]:
        """Suspend the other workers, so that `worker` accepts every new connection."""
        others = self.workers() - {worker}
        for pid in others:
            os.kill(pid, signal.SIGSTOP)
        try:
            for pid in others:
                eventually(lambda pid=pid: ") T " in Path(f"/proc/{pid}/stat").read_text(), "the worker is suspended")
            yield
        finally:
            for pid in others:
                os.kill(pid, signal.SIGCONT)

    def wait_for_workers(self, count: int) -> set[int]:
        """Return the workers once each of them has the reactor's epoll set beside gevent's, and so has started."""

        def started() -> set[int] | None:
            workers = self.workers()
            return workers if len(workers) == count and all(count_epoll_sets(pid) > 1 for pid in workers) else None

        return eventually(started, f"{count} workers have started")


def count_epoll_sets(pid: int) -> int:
    count = 0
    with contextlib.suppress(OSError):
        for descriptor in Path(f"/proc/{pid}/fd").iterdir():
            count += "eventpoll" in str(descriptor.readlink())
    return count
