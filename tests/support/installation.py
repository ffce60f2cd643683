"""Virtual environments that contain only fastcore and its declared dependencies, and the checks that each must pass."""

import contextlib
import importlib.metadata
import json
import os
import signal
import socket
import subprocess
import sys
import sysconfig
import time
import tomllib
import urllib.error
import urllib.request
import venv
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import jwt
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS, eventually

PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
SECRET = "0123456789abcdef" * 2
BUILD_SECONDS = 2700
"""The time limit of a test that calls `run_build`."""


def run_checked(*command: str | Path, **options: Any) -> str:
    """Run a command, assert that it succeeds, and return its standard output."""
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, f"{command}:\n{done.stdout[-4000:]}\n{done.stderr[-4000:]}"
    return done.stdout


def run_build(*command: str | Path, **options: Any) -> None:
    """Run a long build, and assert that it succeeds. If the test times out, the build's compilers are killed too."""
    with subprocess.Popen(
        [str(word) for word in command],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
        **options,
    ) as process:
        try:
            output, _ = process.communicate()
        except BaseException:
            os.killpg(process.pid, signal.SIGKILL)  # Ctrl-C does not reach another session.
            raise
    assert process.returncode == 0, f"{command}:\n{output[-8000:]}"


def build_environ(**variables: str) -> dict[str, str]:
    """Return the environment for pip and setup.py: ours, without PYTHONPATH and build options, plus `variables`."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("FASTCORE_", "PYTHONPATH"))}
    return inherited | variables


def fake_programs(directory: Path, scripts: dict[str, str]) -> str:
    """Return a value for PATH on which these shell scripts replace the programs of the same names."""
    for name, script in scripts.items():
        (directory / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / name).chmod(0o755)
    return f"{directory}:{os.environ['PATH']}"


def hide_headers(directory: Path, *headers: str) -> str:
    """Return a value for CPATH that makes the compiler fail on each of `headers`, as if it were not installed."""
    for header in headers:
        path = directory / "hidden" / header
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("#error this header is not installed\n")
    return str(directory / "hidden")


def hide_libraries(directory: Path, *names: str) -> str:
    """Return a value for PKG_CONFIG with which the libraries `names` seem not to be installed."""
    script = directory / "pkg-config"
    script.write_text(
        f'#!/bin/sh\nfor word; do case $word in {"|".join(names)}) exit 1; esac; done\nexec pkg-config "$@"\n'
    )
    script.chmod(0o755)
    return str(script)


def find_distributions(requirements: Iterable[str]) -> dict[str, importlib.metadata.Distribution]:
    """Return the installed distributions that `requirements` need, directly or not, by canonical name."""
    found: dict[str, importlib.metadata.Distribution] = {}
    visited: set[tuple[str, str]] = set()

    def visit(texts: Iterable[str], extra: str) -> None:
        for requirement in map(Requirement, texts):
            if requirement.marker and not requirement.marker.evaluate({"extra": extra}):
                continue
            name = canonicalize_name(requirement.name)
            found[name] = importlib.metadata.distribution(name)
            for wanted in ("", *requirement.extras):
                if (name, wanted) not in visited:
                    visited.add((name, wanted))
                    visit(found[name].requires or [], wanted)

    visit(requirements, "")
    return found


class Installation:
    """A virtual environment that starts empty, without even pip."""

    def __init__(self, home: Path):
        venv.create(home, symlinks=True)
        self.home = home
        self.python = home / "bin/python"
        self.command = home / "bin/fastcore"
        self.site = Path(sysconfig.get_path("purelib", "venv", {"base": str(home)}))
        self.environ = {"PATH": f"{home / 'bin'}:/usr/bin:/bin", "HOME": str(home)}

    def install(self, *arguments: str | Path) -> None:
        """Run `pip install`, which resolves dependencies from the package index within constraints.txt."""
        pip = sys.executable, "-m", "pip", "--python", self.python
        run_build(*pip, "install", "-q", "-c", ROOT / "constraints.txt", *arguments, env=build_environ())

    def link_source_tree(self) -> None:
        """Imitate `pip install .` without compiling or downloading: link the source tree and the core dependencies."""
        self.link(PYPROJECT["project"]["dependencies"], "fastcore", "client/fastcore_client", "apps/fastcore_services")
        self._write_script("fastcore", PYPROJECT["project"]["scripts"]["fastcore"])

    def link_client(self, *requirements: str) -> None:
        """Imitate the installation of fastcore-client and `requirements`, as in a user's project."""
        project = tomllib.loads((ROOT / "src/client/pyproject.toml").read_text())["project"]
        self.link([*project["dependencies"], *requirements], "client/fastcore_client")
        self._write_script("fastcore-client", project["scripts"]["fastcore-client"])

    def link(self, requirements: Iterable[str], *sources: str) -> None:
        """Link the distributions that `requirements` need, and the packages `sources` under src/."""
        targets = {ROOT / "src" / source for source in sources}
        for distribution in find_distributions(requirements).values():
            names = {file.parts[0] for file in distribution.files or []} - {"..", "__pycache__"}
            targets |= {Path(distribution.locate_file(name)) for name in names}
            for script in distribution.entry_points.select(group="console_scripts"):
                self._write_script(script.name, script.value)
        for target in targets:
            (self.site / target.name).symlink_to(target)

    def _write_script(self, name: str, entry_point: str) -> None:
        module, function = entry_point.split(":")
        script = self.home / "bin" / name
        main = f"if __name__ == '__main__':\n    raise SystemExit({function}())\n"
        script.write_text(f"#!{self.python}\nfrom {module} import {function.partition('.')[0]}\n{main}")
        script.chmod(0o755)

    def run(self, *arguments: str | Path, **options: Any) -> str:
        """Run the environment's Python, assert that it succeeds, and return its standard output."""
        return run_checked(self.python, *arguments, **{"env": self.environ, "cwd": self.home, **options})

    def build_extensions(self, project: Path, *flags: str) -> None:
        """Compile the extensions of the setuptools project in the directory `project` in place."""
        run_build(self.python, "setup.py", "-q", "build_ext", "--inplace", *flags, env=self.environ, cwd=project)

    def fastcore(self, *arguments: str | Path, **options: Any) -> str:
        """Run the `fastcore` command, assert that it succeeds, and return its standard output."""
        return run_checked(self.command, *arguments, **{"env": self.environ, "cwd": self.home, **options})

    @contextlib.contextmanager
    def serve(self, service: str, directory: Path, settings: str = "") -> Iterator[tuple[int, int]]:
        """Run a service in `directory`. Yield its `listen` and `control` ports once it is ready."""
        port, control = free_ports(2)
        config = directory / f"{service}.yaml"
        log = directory / f"{service}.log"
        config.write_text(f"listen: ['127.0.0.1:{port}']\ncontrol: '127.0.0.1:{control}'\n{settings}")
        with self.start([self.command, service, "-c", config], log, control, {"SECRET": SECRET}):
            yield port, control

    @contextlib.contextmanager
    def start(self, command: list[str | Path], log: Path, control: int, variables: dict[str, str]) -> Iterator[None]:
        """Run a server in the directory of `log`. Yield once the port `control` reports that it is ready."""
        with log.open("w") as output:
            process = subprocess.Popen(
                command,
                env=self.environ | variables,
                cwd=log.parent,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

        def is_ready() -> bool:
            assert process.poll() is None, log.read_text()
            with contextlib.suppress(OSError):
                return request(control, "/readyz")[0] == 200
            return False

        try:
            eventually(is_ready, f"{log.stem} to be ready")
            yield
            process.terminate()
            assert process.wait(SECONDS) == 0 and "Traceback" not in log.read_text(), log.read_text()
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def request(port: int, path: str, body: Any = None, headers: dict[str, str] | None = None) -> tuple[int, bytes]:
    """Send a GET request, or a POST request with a JSON body. Return the response's status and body."""
    data = None if body is None else json.dumps(body).encode()
    headers = {"Content-Type": "application/json", **(headers or {})}
    try:
        response = urllib.request.urlopen(
            urllib.request.Request(f"http://127.0.0.1:{port}{path}", data, headers), timeout=SECONDS
        )
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.read()


def check_gateway(installation: Installation, directory: Path) -> None:
    """Proxy a JWT-protected request. The upstream is a task broker, which must accept the job in the request."""
    with installation.serve("tasks", directory, "data: jobs\n") as (_, upstream):
        settings = (
            "workers: 1\n"
            "auth: {providers: {users: {jwt: {issuer: test, audience: api, keys: [{alg: HS256, key: '${SECRET}'}]}}}}\n"
            f"upstreams: {{tasks: {{targets: ['127.0.0.1:{upstream}']}}}}\n"
            "routes: [{path: /, upstream: tasks, auth: {providers: [users]}}]\n"
        )
        with installation.serve("gateway", directory, settings) as (port, _):
            job = {"jid": "job-0001", "jobtype": "t", "args": []}
            assert request(port, "/jobs", job)[0] == 401
            token = jwt.encode(
                {"iss": "test", "aud": "api", "sub": "ann", "exp": int(time.time()) + 600},
                jwt.Key.load(SECRET, "HS256"),
            )
            status, body = request(port, "/jobs", job, {"Authorization": f"Bearer {token}"})
            assert 200 <= status < 300, body
            assert json.loads(request(upstream, "/status")[1])["jobs"]["ready"] == 1


def check_realtime(installation: Installation, directory: Path) -> None:
    """Publish through the server API of a backend that is configured for JWT."""
    settings = f"workers: 1\napi_key: '{SECRET}'\ntokens: {{keys: [{{alg: HS256, key: '${{SECRET}}'}}]}}\n"
    with installation.serve("realtime", directory, settings) as (port, _):
        status, body = request(port, "/api/publish", {"channel": "news", "data": {}}, {"X-API-Key": SECRET})
        assert status == 200 and "result" in json.loads(body), body


def check_kv(installation: Installation, directory: Path) -> None:
    """Increment a key over the Redis protocol."""
    with (
        installation.serve("kv", directory, "data: keys\nlimits: {request: 4MB}\n") as (port, _),
        socket.create_connection(("127.0.0.1", port), SECONDS) as client,
        client.makefile("rb") as replies,
    ):
        client.sendall(b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n")
        assert replies.readline() == b":1\r\n"


SERVICE_CHECKS = {"gateway-and-tasks": check_gateway, "realtime": check_realtime, "kv": check_kv}


def toolkit_modules(suffix: str) -> list[str]:
    """Return the dotted names, relative to `fastcore`, of the modules that have a source file with this suffix."""
    package = ROOT / "src/fastcore"
    paths = (file.relative_to(package).with_suffix("") for file in package.rglob(f"*{suffix}"))
    return sorted(".".join(path.parts).removesuffix(".__init__") for path in paths)
