"""Runs the containers of the manifests as local processes, each with its own network namespace and IP address."""

import contextlib
import itertools
import os
import subprocess
import sys
from pathlib import Path

from tests.deploy.support import manifests
from tests.support.logged_process import LoggedProcess
from tests.support.waiting import SECONDS, eventually

IS_ROOT = os.geteuid() == 0
FASTCORE = [sys.executable, "-m", "fastcore_services.cli.main"]
CLIENT = [sys.executable, "-m", "fastcore_client"]


class Namespaces:
    """New network and mount namespaces, which last until `close`."""

    def __init__(self, unshare: list[str]):
        command = [*unshare, "--net", "--mount", "sh", "-c", "ip link set lo up && echo ready && exec cat"]
        self._holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._holder.stdout.readline() == b"ready\n", "this test needs root or unprivileged user namespaces"
        self.pid = self._holder.pid
        user = [] if IS_ROOT else ["--user", "--preserve-credentials"]
        self.enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", *user]

    def configure(self, script: str) -> None:
        subprocess.run([*self.enter, "sh", "-ec", script], check=True)

    def close(self) -> None:
        self._holder.communicate()


class Pod(LoggedProcess):
    def __init__(self, workload: str, index: int, directory: Path, namespaces: Namespaces, address: str):
        super().__init__()
        self.workload = workload
        self.namespaces = namespaces
        self.address = address
        self.arguments, environment = manifests.prepare(workload, directory, index)
        self.environment = {"PATH": os.environ["PATH"], **environment}

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        """Run a command with the pod's network and environment, as `kubectl exec` does."""
        command = (*self.namespaces.enter, *command)
        return subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=3 * SECONDS)

    def passes(self, probe: str) -> bool:
        """Send the request of a probe, such as `readinessProbe`, to the pod's IP address."""
        assert self.process.poll() is None, self.log_text()
        get = manifests.container(self.workload)[probe]["httpGet"]
        url = f"http://{self.address}:{manifests.port_number(self.workload, get['port'])}{get['path']}"
        return self.run("curl", "-sf", url).returncode == 0

    def wait_for(self, *probes: str) -> None:
        for probe in probes:
            eventually(lambda probe=probe: self.passes(probe), f"the {probe} of {self.workload}", 3 * SECONDS)


class PodNetwork(contextlib.ExitStack):
    """A private bridge and a shared hosts file, which stand in for a cluster's network and DNS.

    A Service's name resolves to the newest of its pods. The address of a deleted pod no longer responds.
    """

    def __init__(self, directory: Path):
        super().__init__()
        self._directory = directory
        self._hosts = directory / "hosts"
        self._hosts.touch()
        self._names = {"localhost": "127.0.0.1"}
        self._numbers = itertools.count(2)
        self._node = Namespaces(["unshare", *([] if IS_ROOT else ["--map-root-user"])])
        self.callback(self._node.close)
        self._node.configure(f"ip link add pods up type bridge; mount --bind {self._hosts} /etc/hosts")

    def start(self, workload: str, index: int = 1, **environment: str) -> Pod:
        """Start a pod with a new IP address. Its volumes keep the contents of the previous pod with this index."""
        number = next(self._numbers)
        namespaces = Namespaces([*self._node.enter, "unshare"])
        self.callback(namespaces.close)
        pod = Pod(workload, index, self._directory / f"{workload}-{index}", namespaces, f"10.244.0.{number}")
        self._node.configure(f"ip link add pod{number} master pods up type veth peer name eth0 netns {namespaces.pid}")
        namespaces.configure(f"ip address add {pod.address}/24 dev eth0; ip link set eth0 up")
        definition = manifests.workloads()[workload]
        self._names[workload] = pod.address
        if service := definition["spec"].get("serviceName"):
            name = f"{workload}-{index}.{service}"
            self._names[f"{name} {name}.{definition['metadata']['namespace']}.svc"] = pod.address
        with self._hosts.open("r+") as hosts:  # The file only grows, so that no reader finds it empty.
            hosts.write("".join(f"{address:<15} {names}\n" for names, address in self._names.items()))
        program = CLIENT if workload == "worker" else FASTCORE
        pod.spawn([*namespaces.enter, *program, *pod.arguments], env=pod.environment | environment)
        self.callback(pod.kill)
        return pod

    def delete(self, pod: Pod) -> None:
        assert pod.terminate() == 0, pod.log_text()
        pod.namespaces.configure("ip link delete eth0")
