"""The example commands that `fastcore up` prints work, and its gateway does not expose the task queue's admin API."""

import json
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from importlib.util import find_spec
from pathlib import Path

import jwt
import pytest
import trustme

from tests.realtime.support.process import Client
from tests.realtime.support.wire_client import WireClient
from tests.support.browser import Browser
from tests.support.ports import free_ports
from tests.support.up_command import Up
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module")
def up(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Up]:
    instance = Up(tmp_path_factory.mktemp("up"))
    yield instance
    assert instance.stop() == 0
    assert "Traceback" not in "\n".join(instance.lines)


def test_fastcore_up_logs_the_resource_limits_of_each_service_once_at_startup(up: Up) -> None:
    def services() -> list[str]:
        return sorted(re.findall(r"(\w+) limits: CPUs .* open-file limit", "\n".join(up.lines)))

    eventually(lambda: services() == ["gateway", "kv", "realtime", "tasks", "worker"])


@pytest.mark.full
@pytest.mark.parametrize("same_address", [True, False])
def test_second_fastcore_up_in_the_same_directory_fails_without_writing(up: Up, same_address: bool) -> None:
    def config_files() -> dict[Path, tuple[int, str]]:
        return {file: (file.stat().st_mtime_ns, file.read_text()) for file in up.directory.glob("var/*.yaml")}

    before = config_files()
    front, control = (f"127.0.0.1:{port}" for port in free_ports(2))
    flags = ["--listen", up.front.removeprefix("http://") if same_address else front, "--control", control]
    command = [sys.executable, "-m", "fastcore_services.cli.main", "up", *flags]
    second = subprocess.run(command, cwd=up.directory, capture_output=True, text=True, timeout=SECONDS)
    assert second.returncode == 69 and "--var" in second.stderr, second.stderr
    assert config_files() == before
    assert up.curl(f"curl {up.front}/echo")[0] == 200


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["FASTCORE_TASKS_TLS", "FASTCORE_KV_CONTROL_TLS_KEY", "FASTCORE_REALTIME_TLS_KEY"])
def test_fastcore_up_rejects_tls_settings_for_the_services_behind_the_gateway(tmp_path: Path, name: str) -> None:
    command = [sys.executable, "-m", "fastcore_services.cli.main", "up"]
    environment = {**os.environ, name: "server.pem"}
    ran = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=SECONDS)
    assert ran.returncode == 78 and f"{name} must not be set" in ran.stderr, ran.stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.full
def test_gateway_admin_port_with_tls_starts_and_is_printed_as_https(tmp_path: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(str(tmp_path / "server.pem"))
    up = Up(tmp_path, FASTCORE_GATEWAY_CONTROL_TLS="{certificate: server.pem, key: server.pem}")
    try:
        [metrics] = [line for line in up.lines if re.fullmatch(r" +curl https://\S+/metrics .*", line)]
        assert up.curl(metrics, "--cacert", "ca.pem")[0] == 200
    finally:
        assert up.stop() == 0


def test_job_enqueued_through_the_gateway_succeeds_after_retries(up: Up) -> None:
    status, body = up.curl(up.command("curl --json"))
    assert status == 200 and json.loads(body)["jids"] == ["mail-1"]
    status_command = up.command(f"curl {up.front}/tasks/jobs/")
    eventually(lambda: json.loads(up.curl(status_command)[1])["state"] == "success")
    assert json.loads(up.curl(status_command)[1])["result"] == "sent to ann@example.com at attempt 3"


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("GET", "jobs?state=dead"),
        ("GET", "queues"),
        ("GET", "config"),
        ("GET", "jobs/..%2fqueues"),
        ("GET", "jobs/%2e%2e/queues"),
        ("DELETE", "jobs/kept"),
        ("POST", "jobs/kept/retry"),
        ("POST", "bulk/discard"),
        ("PUT", "queues/default/pause"),
    ],
)
def test_task_admin_endpoints_are_not_reachable_through_the_gateway(up: Up, method: str, path: str) -> None:
    kept = '{"jid":"kept","jobtype":"send_mail","args":["ann"],"at":"2100-01-01T00:00:00Z"}'
    assert up.curl(f"curl --json '{kept}' {up.front}/tasks/jobs", "--oauth2-bearer", up.token)[0] == 200
    sent = ["--json", '{"state":"scheduled"}'] if method == "POST" else []
    status, body = up.curl(
        f"curl --path-as-is -X {method} '{up.front}/tasks/{path}'", "--oauth2-bearer", up.token, *sent
    )
    assert status in (400, 404, 405), body


def test_cross_site_pages_cannot_enqueue_jobs(up: Up) -> None:
    """A DNS rebinding attack sends its own Host header, and an HTML form cannot send JSON."""
    send = up.command("curl --json")
    assert up.curl(send, "-H", "Host: evil.example")[0] == 421
    assert up.curl(re.sub("--json", "-d", send), "-H", "Content-Type: text/plain")[0] == 415


def test_publication_reaches_a_client_connected_through_the_gateway(up: Up) -> None:
    secret = (up.directory / "var/realtime-tokens.secret").read_text()
    token = jwt.encode({"sub": "ann", "exp": int(time.time()) + 60}, jwt.Key.load(secret, "HS256"))
    url = f"ws{up.front[4:]}/connection/websocket"
    cookies = {"Cookie": "a=" + "x" * 20_000}
    with Client(url, {"token": token}, origin=up.front, additional_headers=cookies) as client:
        assert client.subscribe("chat:lobby", recoverable=True)["recoverable"]
        status, body = up.curl(up.command('curl -H "X-API-Key'))
        assert status == 200 and "result" in json.loads(body)
        assert next(client.publications("chat:lobby"))["data"] == {"text": "hello from curl"}
    with WireClient(int(up.front.rpartition(":")[2]), "sse/json", token=token) as stream:
        assert "subscribe" in stream.command("subscribe", channel="chat:lobby")
    assert up.curl(f"curl --json '{{}}' {up.front}/api/info")[0] == 404, "the server API must not be public"


@pytest.mark.full
def test_demos_work_in_a_browser_through_the_gateway(up: Up, tmp_path: Path) -> None:
    browser = Browser(tmp_path)
    try:
        browser.open(f"{up.front}/chat")
        browser.wait_for("What is your name?")
        browser.press("Enter")
        browser.wait_for("(you)")
        assert up.curl(up.command('curl -H "X-API-Key'))[0] == 200
        browser.wait_for("hello from curl")
        browser.open(f"{up.front}/editor")
        browser.wait_for("Write something.")
        browser.wait_for("live")
        if find_spec("datasketches"):  # It has no wheel, so it is not installed by default.
            browser.open(f"{up.front}/analytics")
            browser.wait_for("Top pages")
        assert browser.errors == []
    finally:
        browser.close()


def test_redis_cli_example_printed_by_fastcore_up_succeeds_and_kv_data_stays_below_50_mib(up: Up) -> None:
    assert up.shell(up.command("redis-cli")) == "OK\n"
    assert sum(file.stat().st_size for file in (up.directory / "var/kv").iterdir()) < 50 << 20


def test_curl_examples_and_job_page_url_printed_by_fastcore_up_succeed(up: Up) -> None:
    examples = up.lines[up.lines.index("Try:") + 1 :]
    for line in examples[: examples.index("")]:
        if line.strip().startswith("curl") and "|" not in line:
            assert up.curl(line.strip())[0] == 200, line
    page = next(line for line in up.lines if "/#/job/" in line).split()[-1]
    assert "<title>" in up.curl(f"curl {page.partition('#')[0]}")[1]


@pytest.mark.parametrize(
    "path", ["routes", "instances/tasks/queues", "instances/realtime/channels", "instances/kv/status"]
)
def test_one_console_reaches_all_services_with_one_token(up: Up, path: str) -> None:
    assert up.command("console").split()[1] == f"{up.console}/#token={up.token}"
    assert up.admin(f"/{path}")[0] == 200


def test_no_port_serves_a_client_without_its_credential(up: Up) -> None:
    config = json.loads(up.admin("/config")[1])
    for url in [up.console, *(config[f"console[{index}].url"]["value"] for index in range(3))]:
        assert up.curl(f"curl {url}/status")[0] == 401
        assert up.curl(f'curl --oauth2-bearer "$FASTCORE_REALTIME_API_KEY" {url}/status')[0] == 401
    assert up.curl(f"curl {up.front}/tasks/jobs/mail-1")[0] == 401
    for name, request, error in (("KV", b"GET a", b"-NOAUTH"), ("TASKS", b'HELLO {"v":2}', b"wrong password")):
        port = int(up.shell(f"echo $FASTCORE_{name}_URL").rpartition(":")[2])
        with socket.create_connection(("127.0.0.1", port), SECONDS) as client, client.makefile("rb") as replies:
            client.sendall(request + b"\r\n")
            assert error in next(line for line in replies if not line.startswith(b"+HI"))


def test_git_ignores_everything_that_fastcore_up_writes(up: Up) -> None:
    assert up.shell("git init -q && git status --porcelain var") == ""
    assert [(up.directory / f"var/{name}/.gitignore").read_text() for name in ("tasks", "kv", "collab")] == ["*\n"] * 3


@pytest.mark.full
@pytest.mark.parametrize("name", ["tasks", "kv"])
def test_backup_commands_get_their_credentials_from_var_env(up: Up, name: str, tmp_path: Path) -> None:
    config = json.loads(up.admin(f"/instances/{name}/config")[1])
    flag = "--port ${FASTCORE_KV_URL##*:}" if name == "kv" else f"--control {config['control']['value']}"
    up.shell(f"{sys.executable} -m fastcore_services.cli.main {name} backup {tmp_path}/backup {flag}")


@pytest.mark.full
def test_login_link_opens_the_console_of_all_services_and_leaves_the_address_bar(up: Up, tmp_path: Path) -> None:
    up.shell(up.command("redis-cli"))
    up.curl(up.command("curl --json"))
    with closing(Browser(tmp_path)) as browser:
        browser.open(f"{up.console}/")
        browser.wait_for("Enter the control plane token")
        browser.open(up.command("console").split()[1])
        browser.wait_for("All services")
        assert browser.run("location.href") == f"{up.console}/"
        for page, text in (("kv/#/keys", "greeting"), ("tasks/#/queues", "default"), ("realtime/", "Channels")):
            browser.open(f"{up.console}/instances/{page}")
            browser.wait_for(text)
        browser.run("sessionStorage.clear()")
        browser.open(up.command("Watch that job").split()[-1])
        browser.wait_for("send_mail")
        assert browser.run("location.hash") == "#/job/mail-1"


def test_chat_ranking_uses_all_four_services(up: Up) -> None:
    token = json.loads(up.curl(f"curl {up.front}/people", "--json", '{"name":"Ann"}')[1])["token"]
    with Client(f"ws{up.front[4:]}/connection/websocket", {"token": token}, origin=up.front) as client:
        client.subscribe("chat:ranked")
        for number, text in enumerate(["one", "two", "/top"]):
            message = json.dumps({"id": f"message-{number}", "text": text})
            up.curl(f"curl {up.front}/rooms/ranked/messages", "--json", message, "--oauth2-bearer", token)
        publications = client.publications("chat:ranked")
        assert [next(publications)["data"]["text"] for _ in range(4)][-1] == "Most messages: Ann (2)"
