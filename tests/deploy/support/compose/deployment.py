"""Runs a copy of a Compose project on the machine's container engine.

The project's files are unchanged. An override file gives it the images under test and free ports. The subnets are
fixed, so only one copy of each project can run on a machine.
"""

import json
import os
import secrets
import shutil
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Self

from tests.deploy.support import engine
from tests.deploy.support.compose import project
from tests.deploy.support.engine import Images
from tests.support.ports import free_ports
from tests.support.processes import ROOT

START_SECONDS = 300.0
RESTARTS_MAX = 20
POLL_SECONDS = 1.0
"""Each poll starts a program, so frequent ones would take the CPU from the starting services."""


class Deployment:
    """The project `name`, which is copied to `directory`. The methods name services as the Compose file does.

    Leaving the `with` block removes the containers and volumes, and saves the logs in `directory`.

        with Deployment("high-availability", tmp_path, images) as deployment:
            deployment.set_environment("tasks-1", FASTCORE_TASKS_LOG_LEVEL="debug")
            deployment.up()
            deployment.pause("postgres")
            urlopen(f"{deployment.console}/readyz")
    """

    def __init__(self, name: str, directory: Path, images: Images):
        self.directory = shutil.copytree(project.COMPOSE, directory / "compose") / name
        """The copy of the project. A test may edit its config files."""
        self.secrets = project.create_secrets(self.directory)
        self._log_directory = directory
        self._name = f"fastcore-test-{secrets.token_hex(4)}"
        self._environment = os.environ | {"ENGINE": engine.program()}
        self._overrides: dict[str, dict[str, Any]] = defaultdict(dict)
        self._ports: dict[str, dict[int, int]] = defaultdict(dict)
        self._earlier_logs: dict[str, str] = defaultdict(str)
        with (self.directory / ".env").open("a") as file:
            file.write(f"COMPOSE_PROJECT_NAME={self._name}\nFASTCORE_SOURCE={ROOT}\n")
        # The containers do not run as this user, whose umask may be strict.
        subprocess.run(["chmod", "-R", "a+rX", self.directory], check=True)
        self.services: dict[str, Any] = json.loads(self.compose("config", "--format=json").stdout)["services"]
        """The definition of each service, without the overrides."""
        self._front = "balancer" if "balancer" in self.services else "gateway"
        for service, definition in self.services.items():
            self.use_images(service, images)
            for port in definition.get("ports", ()):
                self.publish(service, port["target"])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for service in self.compose("ps", "--all", "--services").stdout.split():
            (self._log_directory / f"{service}.log").write_text(self.logs(service))
        self.destroy()

    # These methods change a service's definition. They take effect at `up` or `recreate`.

    def override(self, service: str, **keys: object) -> None:
        """Set keys such as `command` or `extra_hosts` in the override file, which Compose merges with the project's."""
        self._overrides[service].update(keys)
        self._write_overrides()

    def set_environment(self, service: str, **variables: str | None) -> None:
        """Add variables to a service. None takes back one that was added."""
        merged = self._overrides[service].get("environment", {}) | variables
        self.override(service, environment={name: value for name, value in merged.items() if value is not None})

    def use_images(self, service: str, images: Images) -> None:
        """Let a service run from `images`, unless it has a third party's image."""
        replacements = {"fastcore": images.servers, "orders": images.application}
        if image := replacements.get(self.services[service]["image"]):
            self.override(service, image=image)

    def publish(self, service: str, target: int) -> None:
        """Publish a port of a service on a free port of 127.0.0.1, which `port` returns."""
        (self._ports[service][target],) = free_ports(1)
        self.override(service)

    def _write_overrides(self) -> None:
        lines = ["services:"]
        for service, keys in self._overrides.items():
            lines.append(f"  {service}:")
            lines += [f"    {key}: {json.dumps(value)}" for key, value in keys.items()]
            ports = [f"127.0.0.1:{published}:{target}" for target, published in self._ports[service].items()]
            lines.append(f"    ports: !override {json.dumps(ports)}")
        (self.directory / "compose.override.yaml").write_text("\n".join(lines) + "\n")

    # Addresses

    def port(self, service: str, target: int) -> int:
        return self._ports[service][target]

    @property
    def site_port(self) -> int:
        """The port of 127.0.0.1 at which users reach the application."""
        return self.port(self._front, 8080)

    @property
    def site(self) -> str:
        return f"http://127.0.0.1:{self.site_port}"

    @property
    def console(self) -> str:
        return f"http://127.0.0.1:{self.port(self._front, 8081)}"

    # The whole project

    def compose(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return engine.run("compose", *arguments, cwd=self.directory)

    def run_script(self, name: str, *arguments: object) -> subprocess.CompletedProcess[str]:
        """Run a script of deploy/compose in the project's directory. The caller checks its status."""
        command = [f"../{name}", *map(str, arguments)]
        return subprocess.run(
            command, cwd=self.directory, env=self._environment, input="", capture_output=True, text=True
        )

    def up(self) -> None:
        """Start the project for the first time, as its guide describes, and wait until all services are healthy."""
        self.compose("up", "--detach")
        if "kv-1" in self.services:
            self.execute("kv-1", "fastcore", "kv", "bootstrap", "--wait", "120")
        self.wait_until_healthy(self.services)

    def destroy(self) -> None:
        """Remove the containers and the volumes at once."""
        for container in self.compose("ps", "--quiet", "--status", "paused").stdout.split():
            engine.run("unpause", container)
        self.compose("down", "--volumes", "--timeout", "0")

    # One service. These call the engine itself, because Compose would also start the service's dependencies.

    def container(self, service: str) -> str:
        return f"{self._name}-{service}-1"

    def start(self, service: str) -> None:
        engine.run("start", self.container(service))

    def stop(self, service: str) -> None:
        """Stop a service, which must exit with status 0 within its grace period."""
        engine.run("stop", self.container(service))
        status = engine.inspect(self.container(service))["State"]["ExitCode"]
        assert status == 0, f"{service} exited with status {status}:\n{self.logs(service)[-2000:]}"

    def kill(self, *services: str) -> None:
        """Kill services at once. The engine does not restart them."""
        containers = [self.container(service) for service in services]
        engine.run("kill", *containers)
        engine.run("wait", *containers)

    def pause(self, service: str) -> None:
        engine.run("pause", self.container(service))

    def unpause(self, service: str) -> None:
        engine.run("unpause", self.container(service))

    def recreate(self, service: str) -> None:
        """Stop a service, and start a new container with its current definition."""
        self.stop(service)
        self._earlier_logs[service] = self.logs(service)
        self.compose("up", "--detach", "--no-deps", "--force-recreate", service)

    def execute(
        self, service: str, *command: str, check: bool = True, input: str = ""
    ) -> subprocess.CompletedProcess[str]:
        """Run a command in a service. With `check`, it must succeed."""
        return engine.run("exec", "--interactive", self.container(service), *command, check=check, input=input)

    def logs(self, service: str) -> str:
        """Return the output of a service, including that of the containers that `recreate` has replaced."""
        return self._earlier_logs[service] + engine.logs(self.container(service))

    def wait_until_healthy(self, services: Iterable[str]) -> None:
        """Wait until the engine finds each service healthy, and until each key-value node has caught up."""
        deadline = time.monotonic() + START_SECONDS
        for service in services:
            while not self._is_healthy(service):
                assert time.monotonic() < deadline, f"{service} is not healthy:\n{self.logs(service)[-2000:]}"
                time.sleep(POLL_SECONDS)

    def _is_healthy(self, service: str) -> bool:
        container = engine.inspect(self.container(service))
        assert container["RestartCount"] < RESTARTS_MAX, f"{service} keeps crashing:\n{self.logs(service)[-2000:]}"
        state = container["State"]
        if not state["Running"]:
            return False
        if "healthcheck" in self.services[service] and state["Health"]["Status"] != "healthy":
            return False
        if service.startswith("kv-"):
            return self.execute(service, "fastcore", "kv", "status", check=False).returncode == 0
        return True
