"""The `docker run` commands of docs/deployment/container.md give an application on the host working services."""

import contextlib
import os
import re
import secrets
import shlex
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from fastcore_client._shared.exits import CONFIG
from tests.deploy.support import engine
from tests.deploy.support.compose import project
from tests.deploy.support.engine import Images
from tests.deploy.support.shop import order_state, place_order, send
from tests.support.logged_process import LoggedProcess
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.waiting import eventually

GUIDE = (ROOT / "docs/deployment/container.md").read_text()
UP, _, KV = (shlex.split(line) for line in re.findall(r"^docker run (.*)", GUIDE.replace("\\\n", ""), re.MULTILINE))
BACKUP, RESTORE = (block for block in re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL) if "monday.tar" in block)
SITE = "http://127.0.0.1:8080"
"""The printed variables are right only with the guide's own ports, so these cannot be free ones."""
START_SECONDS = 120
PASSWORD = "a-password-that-is-long-enough"


@pytest.fixture
def name() -> Iterator[str]:
    """Yield a name for a container and its volume, which are removed afterwards."""
    name = f"fastcore-test-{secrets.token_hex(4)}"
    yield name
    engine.run("rm", "--force", name, check=False)
    engine.run("volume", "rm", name, check=False)


def start(command: list[str], images: Images, name: str, **options: object) -> None:
    """Run a command of the guide in the background, with the image under test and the test's own names."""
    words = [word for word in command if word != "--rm"]  # A test reads the exit status and the log.
    if "--name" in words:
        position = words.index("--name")
        del words[position : position + 2]
    words[words.index("fastcore")] = images.servers
    words[words.index("-v") + 1] = f"{name}:/var/lib/fastcore"
    engine.run("run", "--detach", "--name", name, *words, **options)


def read_variables(name: str) -> dict[str, str]:
    """Wait for the banner of `fastcore up`, and return the variables in it."""

    def has_banner() -> bool:
        assert engine.inspect(name)["State"]["Running"], engine.logs(name)
        return "Ctrl-C stops" in engine.logs(name)

    eventually(has_banner, "the banner", START_SECONDS)
    return dict(shlex.split(line)[0].split("=", 1) for line in re.findall(r"export (.*)", engine.logs(name)))


@contextlib.contextmanager
def running_example(port: int, variables: dict[str, str]) -> Iterator[None]:
    """Run the example application and its worker on the host."""
    web = ["gunicorn", "-k", "gevent", "-b", f"0.0.0.0:{port}", "--no-control-socket", "orders:application"]
    worker = ["fastcore_client", "worker", "orders:jobs", "--pool", "threads"]
    with contextlib.ExitStack() as stack:
        for command in web, worker:
            process = LoggedProcess()
            process.spawn(
                [sys.executable, "-B", "-m", *command], env=os.environ | variables, cwd=project.COMPOSE / "example"
            )
            stack.callback(process.kill)
        yield


def test_application_on_the_host_uses_all_services_with_variables_that_outlive_the_container(
    images: Images, name: str
) -> None:
    (port,) = free_ports(1)
    command = [word.replace("internal:8000", f"internal:{port}") for word in UP]
    start(command, images, name)
    variables = read_variables(name)
    saved = engine.run("exec", name, "cat", "var/env").stdout
    assert len(variables) == 5
    assert all(f"export {variable}={shlex.quote(value)}\n" in saved for variable, value in variables.items())

    with redis.Redis("127.0.0.1", 6380) as anonymous, pytest.raises(redis.AuthenticationError):
        anonymous.get("key")
    assert send("POST", f"{variables['FASTCORE_REALTIME_URL']}/api/info")[0] == 401
    assert send("GET", "http://127.0.0.1:8081/config")[0] == 401

    with running_example(port, variables):
        place_order(SITE, 1)
        eventually(lambda: order_state(SITE, 1) == "shipped", "the job", START_SECONDS)
        assert send("PUT", f"{SITE}/invoices/1")[0] == 202
        assert "Thank you" in send("GET", f"{SITE}/invoices/1")[1]

        engine.run("stop", name)
        assert engine.inspect(name)["State"]["ExitCode"] == 0
        engine.run("rm", name)
        start(command, images, name)
        assert read_variables(name) == variables
        eventually(lambda: order_state(SITE, 1) == "shipped", "the stored order")
        place_order(SITE, 2)
        eventually(lambda: order_state(SITE, 2) == "shipped", "the job", START_SECONDS)


def test_restored_volume_has_the_keys_and_the_credentials(images: Images, name: str, tmp_path: Path) -> None:
    def run_script(script: str) -> None:
        script = script.replace("exec fastcore", f"exec {name}")
        script = script.replace("restored:", f"{name}:")
        script = script.replace("sh fastcore", f"sh {images.servers}")
        subprocess.run(["sh", "-c", script.replace("docker", engine.program())], cwd=tmp_path, check=True)

    start(UP, images, name)
    variables = read_variables(name)
    with redis.Redis.from_url(variables["FASTCORE_KV_URL"]) as client:
        client.set("order", "shipped")
    run_script(BACKUP)
    assert stat.S_IMODE((tmp_path / "monday.tar").stat().st_mode) == 0o600
    engine.run("rm", "--force", name)
    engine.run("volume", "rm", name)

    run_script(RESTORE)
    start(UP, images, name)
    assert read_variables(name) == variables
    with redis.Redis.from_url(variables["FASTCORE_KV_URL"]) as client:
        assert client.get("order") == b"shipped"


def test_password_that_the_user_has_chosen_is_not_printed(images: Images, name: str) -> None:
    options = "--detach", "--name", name, "-e", f"FASTCORE_KV_PASSWORD={PASSWORD}"
    engine.run("run", *options, images.servers, "up", "--upstream", "unknown.invalid:8000")
    assert read_variables(name) == {}
    assert PASSWORD not in engine.logs(name)


def test_store_with_a_password_answers_on_its_published_port(images: Images, name: str) -> None:
    (port,) = free_ports(1)
    command = [word.replace(":6380:", f":{port}:") for word in KV]
    start(command, images, name, env=os.environ | {"FASTCORE_KV_PASSWORD": PASSWORD})

    def can_write() -> bool:
        with contextlib.suppress(redis.RedisError), redis.Redis("127.0.0.1", port, password=PASSWORD) as client:
            return bool(client.set("key", "value"))
        return False

    eventually(can_write, "the store", START_SECONDS)
    with redis.Redis("127.0.0.1", port) as anonymous, pytest.raises(redis.AuthenticationError):
        anonymous.get("key")
    assert "FASTCORE_KV_CONTROL_TOKEN" in engine.logs(name)
    assert "1 keys" in engine.run("exec", name, "fastcore", "kv", "backup", "backup").stdout


@pytest.mark.parametrize("service", ["kv", "tasks"])
def test_store_without_a_password_exits_and_says_what_to_add(images: Images, service: str) -> None:
    result = engine.run("run", "--rm", images.servers, service, check=False)
    assert result.returncode == CONFIG
    assert f"-e FASTCORE_{service.upper()}_PASSWORD=" in result.stderr


def test_images_have_the_python_of_the_tests_and_the_application_has_no_server(images: Images) -> None:
    version = (ROOT / ".python-version").read_text().strip()
    for image in images:
        assert engine.run("run", "--rm", "--entrypoint", "python", image, "-V").stdout.startswith(f"Python {version}.")
    packages = engine.run("run", "--rm", images.application, "pip", "freeze").stdout
    assert re.findall(r"^fastcore[\w-]*", packages, re.MULTILINE) in (["fastcore-client"], ["fastcore_client"])
