"""Runs a Compose project as local processes, without a container engine.

Each service gets its command, environment and mounts from the Compose file, and runs as PID 1 of a bubblewrap sandbox
with its own network namespace. This machine's programs take the place of the images. As with Docker, the name and the
address of a stopped service disappear, and it gets a new address when it starts again, unless the file fixes one.

The calling process must have its own network, mount and PID namespaces, so that everything ends when it exits.
"""

import ipaddress
import itertools
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from fastcore_client._shared.exits import UNAVAILABLE
from tests.deploy.support.compose import project
from tests.support.postgres_server import binary
from tests.support.processes import ROOT, children
from tests.support.waiting import eventually

START_SECONDS = 120.0
USER_ID = 999
HOSTS_BYTES = 4096
POSTGRES = """
data=/var/lib/postgresql/data
if [ ! -e $data/PG_VERSION ]; then
    echo "$POSTGRES_PASSWORD" >/tmp/password
    initdb -N -D $data -U "$POSTGRES_USER" --pwfile /tmp/password -E UTF8 --no-locale
    echo "host all all all scram-sha-256" >>$data/pg_hba.conf
    echo "CREATE DATABASE $POSTGRES_USER" | postgres --single -D $data postgres
fi
exec postgres -D $data -k /tmp -h '*'
"""


class Image(NamedTuple):
    """What an image does when its container starts and stops."""

    entrypoint: Sequence[str]
    stop_signal: int = signal.SIGTERM


IMAGES = {
    "fastcore": Image(["fastcore"]),
    "haproxy": Image(["haproxy", "-W", "-db", "-f", "/usr/local/etc/haproxy/haproxy.cfg"], signal.SIGUSR1),
    "postgres": Image(["sh", "-ec", POSTGRES], signal.SIGINT),
    "prom/prometheus": Image(
        ["prometheus", "--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
    ),
}
UNAVAILABLE_IMAGES = {"grafana/grafana"}


def _ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True)


class Service:
    """One service of the Compose file, and its process while it runs."""

    def __init__(self, name: str, definition: dict[str, Any], directory: Path):
        self.name = name
        self.definition = definition
        self.image = IMAGES[definition["image"].partition(":")[0]]
        self.log = directory / f"{name}.log"
        self.network: dict[str, Any] = definition["networks"]["default"] or {}
        self.address = ""
        self.process: subprocess.Popen[bytes] | None = None
        self.build: Path | None = None
        """The directory with another build of our packages, which replaces this clone's from the next start on."""

    @property
    def init(self) -> int:
        """The process ID of the sandbox's PID 1."""
        assert self.process is not None
        (pid,) = eventually(lambda: children(self.process.pid), f"PID 1 of {self.name}")
        return pid

    def processes(self) -> list[int]:
        tree = [self.init]
        for pid in tree:
            tree += children(pid)
        return tree


class Deployment:
    """A Compose project whose volumes, logs and secrets are in `directory`."""

    def __init__(self, name: str, directory: Path):
        self._directory = directory
        self.volumes = directory / "volumes"
        self.secrets = project.create_secrets(directory)
        self._project = project.load(name, directory / ".env")
        self.services = {
            name: Service(name, definition, directory)
            for name, definition in self._project["services"].items()
            if definition["image"].partition(":")[0] not in UNAVAILABLE_IMAGES
        }
        (addressing,) = self._project["networks"]["default"]["ipam"]["config"]
        self._subnet = ipaddress.ip_network(addressing["subnet"])
        self._addresses = itertools.cycle(map(str, ipaddress.ip_network(addressing["ip_range"]).hosts()))
        self._devices = (f"veth{number}" for number in itertools.count())
        self._etc = directory / "etc"
        self._etc.mkdir()
        (self._etc / "passwd").write_text(f"service:x:{USER_ID}:{USER_ID}::/var/lib/fastcore:/bin/sh\n")
        (self._etc / "nsswitch.conf").write_text("hosts: files\n")
        (self._etc / "host.conf").write_text("multi on\n")  # A name can have several addresses.
        (self._etc / "hosts").touch()
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/run"], check=True)  # for `ip netns`
        _ip("link", "set", "lo", "up")
        _ip("link", "add", "switch", "address", "02:00:00:00:00:01", "type", "bridge")
        _ip("address", "add", f"{self._subnet[1]}/{self._subnet.prefixlen}", "dev", "switch")
        _ip("link", "set", "switch", "up")

    def up(self) -> None:
        """Start all services in the order of their dependencies, as `docker compose up` does."""

        def start(service: Service) -> None:
            for name, dependency in service.definition.get("depends_on", {}).items():
                start(self.services[name])
                if dependency["condition"] == "service_healthy" and service.process is None:
                    self.wait_until_healthy(name)
            if service.process is None:
                self.start(service.name)

        for service in self.services.values():
            start(service)

    def start(self, name: str) -> None:
        service = self.services[name]
        used = {each.address for each in self.services.values()}
        address = service.network.get("ipv4_address") or next(each for each in self._addresses if each not in used)
        # The hardware address follows from the IP address, so that the neighbours' ARP caches stay valid.
        hardware = "02:42:" + ipaddress.ip_address(address).packed.hex(":")
        device = next(self._devices)
        _ip("netns", "add", name)
        _ip("link", "add", device, "type", "veth", "peer", "name", "eth0", "address", hardware, "netns", name)
        _ip("link", "set", device, "master", "switch", "up")
        _ip("-n", name, "address", "add", f"{address}/{self._subnet.prefixlen}", "dev", "eth0")
        for device in "lo", "eth0":
            _ip("-n", name, "link", "set", device, "up")
        service.address = address
        self._publish_names()
        definition = service.definition
        command = [*(definition.get("entrypoint") or service.image.entrypoint), *(definition.get("command") or ())]
        with service.log.open("ab") as log:
            service.process = subprocess.Popen(
                self._sandboxed(service, command),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def stop(self, name: str) -> None:
        """Stop a service as `docker compose stop` does. It must exit with status 0 within its grace period."""
        service = self.services[name]
        os.kill(service.init, service.image.stop_signal)
        status = self._remove(service, float(service.definition.get("stop_grace_period", "10s").removesuffix("s")))
        assert status == 0, f"{name} exited with status {status}; see {service.log}"

    def kill(self, name: str) -> None:
        os.kill(self.services[name].init, signal.SIGKILL)
        self._remove(self.services[name], START_SECONDS)

    def _remove(self, service: Service, seconds: float) -> int:
        assert service.process is not None
        status = service.process.wait(seconds)
        _ip("-n", service.name, "link", "delete", "eth0")
        _ip("netns", "delete", service.name)
        service.process = None
        service.address = ""
        self._publish_names()
        return status

    def execute(self, name: str, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command with the service's network, files and environment, as `docker compose exec` does."""
        return subprocess.run(
            self._sandboxed(self.services[name], command), stdin=subprocess.DEVNULL, capture_output=True, text=True
        )

    def wait_until_healthy(self, name: str) -> None:
        """Wait until the service's health check succeeds, if it has one."""
        if check := self.services[name].definition.get("healthcheck"):
            kind, *command = check["test"]
            assert kind == "CMD"
            self.wait_for_command(name, *command)

    def wait_for_command(self, name: str, *command: str) -> None:
        """Repeat a command in a service until it succeeds.

        A service that exits because a dependency is still starting is started again, as its restart policy demands.
        """
        service = self.services[name]

        def succeeds() -> bool:
            assert service.process is not None
            if self.execute(name, *command).returncode == 0:
                return True
            # Each attempt starts a program, so frequent attempts would take the CPU from the starting services.
            try:
                status = service.process.wait(0.5)
            except subprocess.TimeoutExpired:
                return False
            assert status == UNAVAILABLE, f"{name} exited with status {status}; see {service.log}"
            assert service.definition["restart"] == "unless-stopped", f"Compose would not restart {name}"
            self._remove(service, 0)
            self.start(name)
            return False

        eventually(succeeds, f"{' '.join(command)} to succeed in {name}", START_SECONDS)

    def _publish_names(self) -> None:
        lines = ["127.0.0.1 localhost"] + [
            f"{service.address} {name}"
            for service in self.services.values()
            for name in (service.name, *service.network.get("aliases", ()))
            if service.address
        ]
        # The file is mounted, so it cannot be replaced. Truncating it would let a lookup find it empty.
        with (self._etc / "hosts").open("r+b", buffering=0) as file:
            file.write("\n".join(lines).encode().ljust(HOSTS_BYTES, b"\n"))

    def _sandboxed(self, service: Service, command: Sequence[str]) -> list[str]:
        definition = service.definition
        options: list[object] = ["--unshare-user", "--uid", USER_ID, "--gid", USER_ID, "--cap-drop", "ALL"]
        options += ["--unshare-pid", "--as-pid-1", "--unshare-ipc", "--unshare-uts", "--hostname", service.name]
        options += ["--proc", "/proc", "--dev", "/dev", "--tmpfs", "/tmp"]
        options += ["--size", definition.get("shm_size", 64 << 20), "--tmpfs", "/dev/shm"]
        system = ["/usr", "/bin", "/sbin", "/lib", "/lib64", "/sys", "/etc/alternatives", "/etc/ssl", "/etc/localtime"]
        for path in (*system, sys.base_prefix, sys.prefix, ROOT / "src"):
            options += ["--ro-bind-try", path, path]
        if service.image is IMAGES["haproxy"]:
            options += ["--tmpfs", "/usr/local"]  # The mount point of its config file must be created there.
        if service.build:
            options += ["--ro-bind", service.build, service.build]
        for file in self._etc.iterdir():
            options += ["--ro-bind", file, f"/etc/{file.name}"]
        options += ["--dir", "/var/lib/fastcore", "--chdir", definition.get("working_dir", "/var/lib/fastcore")]
        for volume in definition.get("volumes", ()):
            source = Path(volume["source"])
            if volume["type"] == "volume":
                source = self.volumes / source
                source.mkdir(parents=True, exist_ok=True)
            options += ["--ro-bind" if volume.get("read_only") else "--bind", source, volume["target"]]
        for secret in definition.get("secrets", ()):
            file = self._directory / f"{secret['source']}.secret"
            file.write_text(self.secrets[self._project["secrets"][secret["source"]]["environment"]])
            options += ["--ro-bind", file, secret["target"]]
        if definition.get("read_only"):
            options += ["--remount-ro", "/"]
        path = f"{Path(sys.executable).parent}:{Path(binary('initdb')).resolve().parent}:/usr/sbin:/usr/bin:/bin"
        options += ["--clearenv", *(["--setenv", "PYTHONPATH", service.build] if service.build else [])]
        for variable in {"PATH": path, "HOME": "/var/lib/fastcore", **definition.get("environment", {})}.items():
            options += ["--setenv", *variable]
        return ["nsenter", f"--net=/run/netns/{service.name}", "bwrap", *map(str, options), *command]
