"""Audit logging of state-changing admin API requests, and draining."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.gateway.support.config_api import control, post, put, serving_workers
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.waiting import eventually

SETTINGS = """\
audit_log: {audit}
control_token: {token}
rate_limits: {{few: {{rate: 10, by: ip}}}}
routes:
  - {{path: /, respond: here, rate_limits: [few]}}
"""
TOKEN = {"Authorization": "Bearer one"}


@pytest.fixture
def audit(tmp_path: Path) -> Path:
    return tmp_path / "audit.log"


@pytest.fixture
def gateway(start_gateway: Callable[..., Gateway], audit: Path) -> Gateway:
    gateway = start_gateway(SETTINGS.format(audit=audit, token="one"), workers=2)
    eventually(lambda: len(serving_workers(gateway)) == 2)
    return gateway


def audit_entries(audit: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in audit.read_text().splitlines()] if audit.exists() else []


def post_json(gateway: Gateway, path: str, document: object, **fields: str) -> int:
    body = json.dumps(document)
    return control(gateway, "POST", path, body, Content_Type="application/json", **{**TOKEN, **fields})[0]


def test_every_mutating_admin_request_is_audited(gateway: Gateway, audit: Path) -> None:
    assert post_json(gateway, "/limits/reset", {"name": "few", "key": {"ip": "192.0.2.7"}}) == 200
    assert post_json(gateway, "/limits/reset", {"name": "none"}) == 404
    assert post_json(gateway, "/tokens/revoke", {"token": "a-secret"}) == 409
    assert post_json(gateway, "/cache/purge", {"tag": "x"}) == 409
    assert post_json(gateway, "/drain", {"on": False}) == 200
    assert post_json(gateway, "/drain", {"on": True}, Authorization="Bearer wrong") == 401
    assert put(gateway, SETTINGS.format(audit=audit, token="one") + "  - {path: /x, respond: x}\n", **TOKEN)[0] == 200
    assert put(gateway, "nonsense: 1", **TOKEN)[0] == 422
    assert post_json(gateway, "/config/rollback", {"version": 0}) == 200
    control(gateway, "GET", "/config", **TOKEN)  # Reads are not audited.
    entries = audit_entries(audit)
    assert [(line["method"], line["path"], line["status"]) for line in entries] == [
        ("POST", "/limits/reset", 200),
        ("POST", "/limits/reset", 404),
        ("POST", "/tokens/revoke", 409),
        ("POST", "/cache/purge", 409),
        ("POST", "/drain", 200),
        ("POST", "/drain", 401),
        ("PUT", "/config", 200),
        ("PUT", "/config", 422),
        ("POST", "/config/rollback", 200),
    ]
    assert {line["by"] for line in entries} == {"127.0.0.1"}
    assert (entries[0]["limit"], entries[0]["key"]) == ("few", {"ip": "192.0.2.7"})
    assert (entries[6]["version"], entries[6]["changed"]) == (1, True)
    assert (entries[8]["to"], entries[8]["version"]) == (0, 2)
    assert "a-secret" not in audit.read_text()
    assert audit.stat().st_mode & 0o777 == 0o600


def test_audit_file_is_recreated_after_rotation_and_entries_go_to_the_server_log_if_it_is_unwritable(
    gateway: Gateway, audit: Path
) -> None:
    assert post_json(gateway, "/drain", {"on": False}) == 200
    audit.rename(audit.with_suffix(".1"))
    assert post_json(gateway, "/drain", {"on": False}) == 200
    assert len(audit_entries(audit)) == len(audit_entries(audit.with_suffix(".1"))) == 1
    audit.unlink()
    audit.mkdir()
    assert post_json(gateway, "/drain", {"on": False}) == 200
    gateway.wait_log("the entry is logged here instead")


def test_audit_entries_go_to_server_log_by_default(start_gateway: Callable[..., Gateway]) -> None:
    gateway = start_gateway("routes: [{path: /, respond: here}]\n")
    assert post(gateway, "/drain", on=False)[0] == 200
    gateway.wait_log('"method": "POST", "path": "/drain", "status": 200, "on": false')


@pytest.mark.full
def test_reload_changes_audit_log_path(gateway: Gateway, audit: Path, tmp_path: Path) -> None:
    other = tmp_path / "other.log"
    gateway.write(SETTINGS.format(audit=other, token="one"))
    gateway.wait_log("configuration 2 is active (file)", times=2)
    assert [post_json(gateway, "/drain", {"on": False}) for _ in range(8)] == [200] * 8
    assert (len(audit_entries(audit)), len(audit_entries(other))) == (0, 8)


def test_drain_fails_readiness_but_keeps_serving_and_can_be_undone(gateway: Gateway) -> None:
    assert post_json(gateway, "/drain", {}) == 200
    for _ in range(8):
        status, result, _ = control(gateway, "GET", "/readyz", **TOKEN)
        assert (status, result["reasons"]) == (503, ["draining: requested by POST /drain"])
        assert gateway.request(get("/")).body == b"here"
    assert post_json(gateway, "/drain", {"on": False}) == 200
    assert {control(gateway, "GET", "/readyz")[0] for _ in range(8)} == {200}
    for invalid in ({"on": 1}, {"off": True}, []):
        assert post_json(gateway, "/drain", invalid) == 400
