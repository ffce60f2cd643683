"""The command line: help texts, error messages and exit statuses."""

import json
import os
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from fastcore import __version__
from fastcore_client._shared.exits import CommandError
from fastcore_client._shared.units import Address
from fastcore_services.cli.main import main
from fastcore_services.common.config.addresses import collide
from fastcore_services.common.process import listeners
from tests.support.ports import free_ports

GOOD = 'upstreams: {hello: {targets: ["127.0.0.1:9100"]}}\nroutes: [{path: /, upstream: hello}]\n'


@pytest.fixture(autouse=True)
def clean_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in list(os.environ):
        if name.startswith("FASTCORE_"):
            monkeypatch.delenv(name)


def settings_file(directory: Path, text: str) -> str:
    file = directory / "gateway.yaml"
    file.write_text(text)
    return str(file)


def test_version_flag_prints_the_version(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        main(["--version"])
    assert exit_.value.code == 0
    assert capsys.readouterr().out.startswith(f"fastcore {__version__}\n")


@pytest.mark.parametrize(
    "args", [["--help"], ["gateway", "--help"], ["up", "-h"], ["check", "-h"], ["worker", "-h"], ["demo", "-h"]]
)
def test_help_lists_examples_and_exit_statuses(args: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        main(args)
    assert exit_.value.code == 0
    out = capsys.readouterr().out
    assert "  fastcore " in out
    assert "78 invalid settings" in out


@pytest.mark.parametrize(
    "args", [[], ["nonsense"], ["gateway", "--nope"], ["worker"], ["worker", "a:b", "--concurrency", "0"]]
)
def test_invalid_usage_exits_with_status_2(args: list[str]) -> None:
    with pytest.raises(SystemExit) as exit_:
        main(args)
    assert exit_.value.code == 2


def test_check_accepts_a_valid_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = settings_file(tmp_path, GOOD)
    assert main(["check", "-c", file]) == 0
    assert (
        capsys.readouterr().out
        == f"{file}: ok (1 routes, 1 upstreams)\nreachable without credentials:\n  #0 (path /)\n"
    )


def test_check_prints_every_error_with_its_line(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = settings_file(tmp_path, "worker: 3\nroutes:\n  - {path: /, upstream: helo}\n")
    for command in ("check", "gateway", "up"):
        assert main([command, "-c", file]) == 78
        error = capsys.readouterr().err
        assert f"{file}:1:1: worker: unknown key; did you mean workers?" in error
        assert f"{file}:3:15: routes[0].upstream: unknown upstream 'helo'" in error


@pytest.mark.parametrize(
    ("service", "wrong", "problem"),
    [
        ("tasks", "data: var/tasks\npasword: x\n", ":2:1: pasword: unknown key; did you mean password?"),
        ("tasks", "target_wait: 5s\n", ":1:1: target_wait: this setting has been removed"),
        ("realtime", "namespaces:\n  chat: {presense: true}\n", ":2:10: namespaces.chat.presense: unknown key"),
        (
            "kv",
            "limits: {memory: 8GB}\nwrite: sometimes\n",
            ":2:1: write: 'sometimes' is not one of flushed, quorum, memory",
        ),
    ],
)
def test_check_validates_the_config_of_the_selected_service(
    service: str, wrong: str, problem: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = settings_file(tmp_path, wrong)
    assert main(["check", "--service", service, "-c", file]) == 78
    assert f"{file}{problem}" in capsys.readouterr().err
    assert main(["check", "--service", service, "-c", settings_file(tmp_path, "{}")]) == 0
    assert capsys.readouterr().out.startswith(f"{file}: ok")


@pytest.mark.parametrize(
    ("service", "key", "section"),
    [
        ("gateway", "workers", "Route"),
        ("tasks", "data", "Limits"),
        ("realtime", "namespaces", "ChannelOptions"),
        ("kv", "data", "Snapshot"),
    ],
)
def test_check_prints_the_json_schema(service: str, key: str, section: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check", "--schema", "--service", service]) == 0
    schema = json.loads(capsys.readouterr().out)
    assert schema["additionalProperties"] is False
    assert schema["properties"][key]["description"]
    assert section in schema["$defs"]


def test_check_detects_the_service_of_a_valid_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = str(tmp_path / "settings.yaml")
    for service, text in (("kv", "write: memory\n"), ("realtime", "namespaces: {chat: {presence: true}}\n")):
        Path(file).write_text(text)
        assert main(["check", "-c", file]) == 0
        output = capsys.readouterr()
        assert output.out.startswith(f"{file}: ok as a {service} config") and not output.err
        assert main(["check", "-c", file, "--service", "gateway"]) == 78
        assert "--service" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("name", "text", "suggested"),
    [
        ("a.yaml", "data: var/x\nwrite: sometimes\n", ["kv"]),  # invalid for every service
        ("a.yaml", "data: var/x\n", ["tasks", "kv"]),  # valid for two
        ("a.yaml", "limits: {output: 16MB, request: 4MB}\n", ["kv"]),  # only top-level keys that the gateway has too
        ("gateway.yaml", "write: memory\n", ["kv"]),  # named as a gateway file
        ("a.yaml", GOOD + "data: var/x\n", []),
        ("a.yaml", "listen: [\n", []),
    ],
)
def test_check_fails_and_suggests_candidates_if_it_cannot_tell_which_service_a_config_is_for(
    name: str, text: str, suggested: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / name).write_text(text)
    assert main(["check", "-c", str(tmp_path / name)]) == 78
    assert re.findall(r"--service (\w+)", capsys.readouterr().err) == suggested


def test_check_rejects_a_kv_config_named_by_the_fastcore_gateway_config_environment_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "kv.yaml").write_text("write: memory\n")
    monkeypatch.setenv("FASTCORE_GATEWAY_CONFIG", str(tmp_path / "kv.yaml"))
    assert main(["check"]) == 78


def test_check_without_a_file_is_a_usage_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check"]) == 2
    assert "a config file is required" in capsys.readouterr().err


def test_missing_config_file_exits_with_status_66(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for command in ("check", "gateway", "up"):
        assert main([command, "-c", str(tmp_path / "none.yaml")]) == 66
        assert "none.yaml: No such file or directory" in capsys.readouterr().err


def test_unreadable_config_file_exits_with_status_77(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise PermissionError(13, "Permission denied")

    file = settings_file(tmp_path, GOOD)
    monkeypatch.setattr(Path, "open", refuse)  # Permission bits would have no effect when the tests run as root.
    assert main(["gateway", "-c", file]) == 77
    assert "Permission denied" in capsys.readouterr().err


def test_port_in_use_exits_with_status_69_and_names_the_process(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = settings_file(tmp_path, GOOD)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        assert main(["gateway", "-c", file, "--listen", address]) == 69
    error = capsys.readouterr().err
    assert f"{address} is in use by" in error
    assert f"(pid {os.getpid()})" in error


def test_invalid_flag_value_exits_with_status_78(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["gateway", "--listen", "8080"]) == 78
    assert "flag --listen: listen[0]: '8080' has no port" in capsys.readouterr().err


class TestProbe:
    def test_checking_that_an_address_is_free_does_not_leave_it_bound(self) -> None:
        [port] = free_ports(1)
        for _ in range(2):
            listeners.probe([Address("127.0.0.1", port)])

    def test_probe_does_not_accept_connections_before_the_service_starts(self) -> None:
        [port] = free_ports(1)

        def addresses() -> Iterator[Address]:
            yield Address("127.0.0.1", port)
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", port)).close()

        listeners.probe(addresses())

    def test_overlapping_listen_addresses_are_rejected(self) -> None:
        [port] = free_ports(1)
        with pytest.raises(CommandError, match="is in use"):
            listeners.probe([Address("127.0.0.1", port), Address("0.0.0.0", port)])

    def test_ipv4_wildcard_does_not_overlap_an_ipv6_address(self) -> None:
        assert not collide(Address("0.0.0.0", 80), Address("::1", 80))
        assert collide(Address("127.0.0.1", 80), Address("::", 80))

    def test_non_local_listen_address_is_rejected(self) -> None:
        with pytest.raises(CommandError, match="no such address") as error:
            listeners.probe([Address("192.0.2.1", 65000)])
        assert error.value.status == 69

    def test_unresolvable_host_name_is_reported(self, monkeypatch: pytest.MonkeyPatch) -> None:
        with pytest.raises(CommandError, match="cannot be resolved"):
            raise listeners.bind_error(Address("nowhere.invalid", 80), socket.gaierror(-2, "Name or service not known"))

    def test_permission_error_on_a_privileged_port_is_explained(self) -> None:
        low = listeners.bind_error(Address("127.0.0.1", 80), PermissionError(13, "Permission denied"))
        assert "ports below 1024" in str(low)
        assert low.status == 77

    def test_unix_socket_path_is_accepted_only_if_unused_or_a_socket_without_a_listener(self, tmp_path: Path) -> None:
        path = tmp_path / "s"
        address = Address("", 0, str(path))
        listeners.probe([address])
        with socket.socket(socket.AF_UNIX) as taken:
            taken.bind(str(path))
            taken.listen()
            with pytest.raises(CommandError, match=rf"is in use by .*pid {os.getpid()}"):
                listeners.probe([address])
        listeners.probe([address])  # The socket file still exists, but has no listener.
        path.unlink()
        path.write_text("precious")
        with pytest.raises(CommandError, match="exists and is not a socket"):
            listeners.probe([address])
        with pytest.raises(CommandError, match="its directory does not exist"):
            listeners.probe([Address("", 0, str(tmp_path / "none" / "s"))])


def test_closed_standard_descriptors_are_opened_on_the_null_device() -> None:
    script = "import os, sys; from fastcore_services.cli.main import main; main(); sys.stdout.flush(); "
    script += "print(*(os.readlink(f'/proc/self/fd/{fd}') for fd in (0, 1)), file=sys.stderr)"
    command = ["sh", "-c", '"$@" <&- >&-', "sh", sys.executable, "-c", script, "check"]
    assert subprocess.run(command, capture_output=True, text=True).stderr.endswith("/dev/null /dev/null\n")


def test_cli_runs_as_a_module_and_lists_the_versions_of_its_libraries() -> None:
    out = subprocess.run(
        [sys.executable, "-m", "fastcore_services.cli.main", "--version"], capture_output=True, text=True, check=True
    )
    first, *lines = out.stdout.splitlines()
    assert first == f"fastcore {__version__}"
    libraries = {name: (version, Path(file)) for name, version, file in (line.split(maxsplit=2) for line in lines)}
    assert list(libraries) == ["OpenSSL", "nghttp2", "zlib", "Brotli", "RE2", "Lua", "lua-bitop"]
    assert all(file.is_file() and file.name.startswith("lib") for _, file in libraries.values())
    assert all(libraries[name][0].count(".") >= 1 for name in ("OpenSSL", "nghttp2", "zlib", "Brotli", "Lua"))


@pytest.mark.parametrize(
    ("args", "expected"),
    [
        (["--version"], set()),
        (["--help"], set()),
        (["worker", "--help"], set()),
        (["status", "--help"], set()),
        *(([name, "--help"], {name}) for name in ("gateway", "tasks", "realtime", "kv")),
    ],
)
def test_command_imports_only_its_own_service(args: list[str], expected: set[str]) -> None:
    command = [sys.executable, "-X", "importtime", "-m", "fastcore_services.cli.main", *args]
    imports = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    assert set(re.findall(r"\| +fastcore_services\.(gateway|tasks|realtime|kv)\.", imports)) == expected
    assert ("pydantic" in imports) == bool(expected)
