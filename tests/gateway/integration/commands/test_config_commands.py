"""`fastcore gateway apply`, `rollback`, `versions` and `status`."""

import contextlib
import shlex

import msgspec
import pytest

from fastcore_services.cli.commands import gateway_config
from fastcore_services.gateway.store.instances import Report
from tests.gateway.support.process import CONTROL_TOKEN
from tests.gateway.support.store_contents import opened
from tests.gateway.support.store_fleet import StoreFleet, call
from tests.support.http1 import get
from tests.support.waiting import eventually

ROUTES = "routes: [{path: /, respond: {status: 200, body: %s}}]\n"


@pytest.fixture
def fleet(tmp_path, run, monkeypatch):
    monkeypatch.setenv("FASTCORE_GATEWAY_CONTROL_TOKEN", CONTROL_TOKEN)
    monkeypatch.chdir(tmp_path)
    with StoreFleet(tmp_path, str(tmp_path / "store.db")) as fleet:
        yield fleet


def write(gateway, settings):
    """Write a file with the gateway's control address and these settings, and return its relative path."""
    directory = gateway.file.parent / "deploy"
    directory.mkdir(exist_ok=True)
    (directory / "new.yaml").write_text(f"control: 127.0.0.1:{gateway.control}\n{settings}")
    return "deploy/new.yaml"


def register(fleet, name, report, seconds_ago):
    """Make the store list a gateway that does not exist."""
    with opened(fleet.location) as database:
        statement = f"INSERT INTO fastcore.gateway_instances VALUES (%s, %s, {database.now} - %s, %s)"  # noqa: S608
        database.run(statement, name, name, seconds_ago, msgspec.json.encode(report).decode())


def test_file_with_includes_is_checked_applied_and_rolled_back(fleet, run, monkeypatch, tmp_path):
    monkeypatch.setenv("SECRET", "only on the gateway")
    with contextlib.chdir("/"):  # The gateway must not be able to find the included file itself.
        gateway = fleet.start(ROUTES % "own")
    monkeypatch.delenv("SECRET")
    assert "no version is stored" in run("versions", "-c", gateway.file).out
    assert "own config file" in run("apply", gateway.file, "--dry-run").out
    file = write(gateway, "routes: [{include: 'part*.yaml'}]\n")
    part = tmp_path / "deploy/part.yaml"
    part.write_text("- path: /\n  upstream: missing\n")
    refused = run("apply", file)
    assert refused.status == 78 and "deploy/part.yaml:2:" in refused.err

    part.write_text("- {path: /, respond: {status: 200, body: '${SECRET}'}}\n")
    preview = run("apply", file, "--dry-run")
    assert preview.status == 0 and "\n+route: " in preview.out and "only on the gateway" not in preview.out
    assert gateway.request(get("/")).body == b"own"
    applied = run("apply", file)
    assert applied.status == 0 and "stored version 1\n" in applied.out
    assert applied.out.splitlines()[-1].split()[1:3] == ["current", "1"]
    assert gateway.request(get("/")).body == b"only on the gateway"
    assert run("apply", file).out.startswith("no change: version 1")

    assert run("rollback", "-c", file).status == 0
    assert gateway.request(get("/")).body == b"own"
    versions = run("versions", "-c", file).out.splitlines()
    assert versions[1].endswith("apply new.yaml") and "rollback to 0" in versions[2]
    assert "there is no version 7" in run("rollback", 7, "-c", file).err


@pytest.mark.full
def test_change_of_only_a_secret_is_named(fleet, run):
    gateway = fleet.start("")
    settings = "routes: [{path: /, upstream: app, request_headers: {set: {X-Key: %s}}}]\n"
    settings += "upstreams: {app: {targets: ['127.0.0.1:1']}}\n"
    assert run("apply", write(gateway, settings % "first")).status == 0
    assert "only secrets or their spelling differ" in run("apply", write(gateway, settings % "second")).out


@pytest.mark.full
def test_change_is_refused_if_another_follows_its_preview(fleet, run, monkeypatch):
    gateway = fleet.start("")
    monkeypatch.setattr(gateway_config, "_print_preview", lambda *_: call(gateway, "PUT", "/config", ROUTES % "other"))
    result = run("apply", write(gateway, ROUTES % "mine"))
    assert result.status == 1 and "based on version 0, but 1 is current" in result.err
    assert gateway.request(get("/")).body == b"other"


@pytest.mark.full
def test_gateway_that_fails_is_named_with_a_rollback_command_that_works(fleet, run, monkeypatch):
    lacking = fleet.start("")
    monkeypatch.setenv("SECRET", "value")
    gateway = fleet.start("")
    eventually(lambda: run("status", "-c", gateway.file).out.count("current") == 2, "both gateways to register")
    result = run("apply", write(gateway, ROUTES % "'${SECRET}'"))
    assert result.status == 1 and f":{lacking.control} has failed to apply version 1" in result.err
    assert "SECRET" in result.err and run("status", "-c", gateway.file).status == 1
    advice = shlex.split(result.err.rpartition("run: ")[2])
    assert advice == ["fastcore", "gateway", "rollback", "0", "-c", "deploy/new.yaml"]
    assert run(*advice[2:]).status == 0 and run("status", "-c", gateway.file).status == 0


@pytest.mark.full
def test_silent_gateway_is_a_warning_and_a_different_or_pending_one_is_an_error(fleet, run):
    gateway = fleet.start("")
    register(fleet, "gone", Report(0, "other"), seconds_ago=60)
    for result in run("apply", write(gateway, ROUTES % "one")), run("status", "-c", gateway.file):
        assert result.status == 0 and "gone has been silent for" in result.err
    register(fleet, "slow", Report(1, "other"), seconds_ago=-3600)
    result = run("status", "-c", gateway.file)
    assert result.status == 1 and "the hashes are not equal" in result.err
    result = run("apply", write(gateway, ROUTES % "two"), "--timeout", 1)
    assert result.status == 1 and "slow has not applied version 2 yet" in result.err and "rollback 1 " in result.err
