"""Runs a command as PID 1 under the conditions of a restrictive container, without a container engine."""

import contextlib
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Self

import pytest

from tests.support.processes import children, command_line
from tests.support.waiting import SECONDS, eventually

FASTCORE = str(Path(sys.executable).with_name("fastcore"))
START_SECONDS = 4 * SECONDS  # `fastcore up` starts six services.
IS_ROOT = os.geteuid() == 0
CLIENT_ENVIRONMENT = {"PATH": os.environ["PATH"]}  # without proxy variables
UNKNOWN_ID = 54321  # a user and group without an entry in /etc/passwd

MOUNTS = """
mount --bind "$0" "$0"
mount -t tmpfs -o "size=1m,$1" tmpfs /dev/shm
for directory in / /tmp /var/tmp; do
    if mountpoint -q $directory; then mount -o remount,bind,ro $directory; fi
done
"""
NEW_PID_NAMESPACE = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
AS_UNKNOWN_USER = ["unshare", f"--map-user={UNKNOWN_ID}", f"--map-group={UNKNOWN_ID}"]


def kubernetes_variables() -> dict[str, str]:
    """Return the variables that Kubernetes injects for Services named `fastcore`, `fastcore-kv` and so on."""
    variables = {}
    for suffix in ("", "_GATEWAY", "_TASKS", "_REALTIME", "_KV", "_WORKER", "_DEMO"):
        service = f"FASTCORE{suffix}"
        port = f"FASTCORE{suffix}_PORT_6380_TCP"
        variables |= {
            f"{service}_SERVICE_HOST": "10.0.0.11",
            f"{service}_SERVICE_PORT": "6380",
            f"{service}_SERVICE_PORT_HTTP": "6380",
            f"{service}_PORT": "tcp://10.0.0.11:6380",
            port: "tcp://10.0.0.11:6380",
            f"{port}_PROTO": "tcp",
            f"{port}_PORT": "6380",
            f"{port}_ADDR": "10.0.0.11",
        }
    return variables


def _mount_root(root: Path, files: Collection[Path]) -> str:
    """Create the mount points for `files` below `root`, and return the shell commands that mount them."""
    (root / "proc").mkdir(parents=True, exist_ok=True)
    commands = ""
    for file in files:
        target = root / file.relative_to("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        (target.mkdir if file.is_dir() else target.touch)(exist_ok=True)
        commands += shlex.join(["mount", "--rbind", str(file), str(target)]) + "\n"
    return commands


class Container:
    """A read-only root, a 1 MB /dev/shm, an unknown user without a home, and the variables of Kubernetes.

    Files outlive each `start`, as they do when a container restarts.

    Args:
        directory: The only writable directory. It holds `volume`, which has a `lost+found` that cannot be read.
        has_tmp: Provide a writable directory for temporary files, and make /dev/shm read-only instead.
        has_own_network: Use a private loopback interface, on which the default ports are free.
        image: Use `directory / "root"` as the root file system. Besides its own contents, it has only these files and
            directories of the host, `volume`, /dev and /proc.
    """

    def __init__(
        self, directory: Path, *, has_tmp: bool = False, has_own_network: bool = False, image: Collection[Path] = ()
    ):
        unshare = ["unshare", "--mount", *([] if IS_ROOT else ["--map-root-user"]), *(["--net"] * has_own_network)]
        probe = subprocess.run([*unshare, *NEW_PID_NAMESPACE, *AS_UNKNOWN_USER, "true"], capture_output=True, text=True)
        if probe.returncode != 0:
            (pytest.fail if os.environ.get("CI") else pytest.skip)(f"needs user and PID namespaces: {probe.stderr}")
        self.directory = directory
        self.volume = directory / "volume"
        self.volume.mkdir()
        (self.volume / "lost+found").mkdir(0o700 if IS_ROOT else 0)
        if IS_ROOT:  # The unknown user is mapped to the user who runs the tests, so the owner must be another one.
            os.chown(self.volume / "lost+found", 1, 1)
        inherited = {name: value for name, value in os.environ.items() if name in ("PATH", "PYTHONPATH", "LANG")}
        self.environment = inherited | kubernetes_variables()
        root = directory / "root"
        mounts = MOUNTS + (_mount_root(root, [*image, self.volume, Path("/dev")]) if image else "")
        self._isolate = [*NEW_PID_NAMESPACE, *AS_UNKNOWN_USER]
        if image:
            self._isolate = [*NEW_PID_NAMESPACE, f"--mount-proc={root}/proc", *AS_UNKNOWN_USER, f"--root={root}"]
        self._mounts = subprocess.Popen(
            [
                *unshare,
                "sh",
                "-ec",
                "ip link set lo up" * has_own_network + mounts + "echo mounted; exec cat",
                directory,
                "ro" if has_tmp else "rw",
            ],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        assert self._mounts.stdout is not None and self._mounts.stdout.readline() == b"mounted\n"
        self._network = [f"--net=/proc/{self._mounts.pid}/ns/net"] * has_own_network
        self.scratch = Path(f"/proc/{self._mounts.pid}/root/dev/shm")
        """The directory in which the container can create temporary files."""
        if has_tmp:
            self.scratch = directory / "tmp"
            self.scratch.mkdir()
            self.environment["TMPDIR"] = str(self.scratch)
        self._log = directory / "container.log"
        self.process: subprocess.Popen[bytes] | None = None

    def _enter(self, *namespaces: str) -> list[str]:
        user = [] if IS_ROOT else [f"--user=/proc/{self._mounts.pid}/ns/user", "--preserve-credentials"]
        return ["nsenter", *user, *self._network, *namespaces]

    def start(self, *command: str | Path, **options: Any) -> None:
        """Start `command` as PID 1 of a new PID namespace. `options` are passed to Popen."""
        enter = self._enter(f"--mount=/proc/{self._mounts.pid}/ns/mnt")
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                [*enter, *self._isolate, *command],
                env=self.environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
                **{"stdin": subprocess.DEVNULL, **options},
            )
        (self.init,) = self.wait_until(lambda: children(self.process.pid), "PID 1")

    @property
    def log(self) -> str:
        return self._log.read_text()

    def wait_until(self, check: Callable[[], Any], what: str) -> Any:
        """Return the first true value of `check`, which may raise OSError. Fail with the log if the container exits."""

        def attempt() -> Any:
            with contextlib.suppress(OSError):
                if value := check():
                    return value
            assert self.process.poll() is None, f"exit status {self.process.returncode} while waiting for {what}"
            return None

        try:
            return eventually(attempt, what, START_SECONDS)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.log}") from None

    def run_client(self, script: str) -> str:
        """Run a bash script in the container's network, and return its output. Raises OSError if it fails."""
        ran = subprocess.run(
            [*self._enter(), "bash", "-ec", script], capture_output=True, text=True, env=CLIENT_ENVIRONMENT
        )
        if ran.returncode != 0:
            raise OSError(f"{script}: exit status {ran.returncode}: {ran.stdout}{ran.stderr}\n{self.log}")
        return ran.stdout

    def leave_orphans(self, *statuses: int) -> None:
        """Make PID 1 inherit processes that exit with these statuses, and wait until it has reaped them."""
        script = "for status; do (while [ -e /proc/$parent ]; do sleep 0.01; done; exit $status) & done"
        enter = self._enter(f"--pid=/proc/{self.init}/ns/pid", f"--mount=/proc/{self.init}/ns/mnt")
        subprocess.run([*enter, "sh", "-c", f"parent=$$; {script}", "sh", *map(str, statuses)], check=True)
        eventually(lambda: not self.orphans("sh"), "PID 1 to reap the orphans")

    def orphans(self, program: str) -> set[int]:
        """Return the children of PID 1 that run `program`, including zombies."""
        found = set()
        for pid in children(self.init):
            with contextlib.suppress(OSError):
                if Path(f"/proc/{pid}/comm").read_text().strip() == program:
                    found.add(pid)
        return found

    def find(self, text: str) -> list[int]:
        """Return the processes other than PID 1 whose command line contains `text`, parents first."""
        tree = [self.init]
        for pid in tree:
            tree += children(pid)
        return [pid for pid in tree[1:] if text in command_line(pid)]

    def send_signal(self, number: int) -> None:
        os.kill(self.init, number)

    def wait(self) -> int:
        """Return the exit status of PID 1."""
        try:
            return self.process.wait(SECONDS)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"the container did not stop:\n{self.log}") from None

    def stop(self, number: int = signal.SIGTERM) -> int:
        self.send_signal(number)
        return self.wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self.process is not None and self.process.poll() is None:
            self.stop(signal.SIGKILL)
        self._mounts.communicate()
        (self.volume / "lost+found").chmod(0o700)
