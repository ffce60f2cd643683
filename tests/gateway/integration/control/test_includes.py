"""Groups and included files in a running gateway: watching, rollback, origins and editing through the API."""

import json
from collections.abc import Callable
from pathlib import Path

from tests.gateway.support.config_api import control, post
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.waiting import eventually


def write(file: Path, text: str) -> None:
    file.with_suffix(".new").write_text(text)
    file.with_suffix(".new").replace(file)


def fetch(gateway: Gateway, path: str) -> tuple[int, str | None]:
    with gateway.connect() as wire:
        wire.send(get(path))
        response = wire.read_response()
    return response.status, response["x-team"]


def test_included_files_are_watched_explained_and_rolled_back(start_gateway: Callable[..., Gateway]) -> None:
    gateway = start_gateway("routes: []\n", token=True)
    (directory := gateway.file.parent / "routes.d").mkdir()
    first = directory / "a.yaml"
    second = directory / "b.yaml"
    write(first, "- {path: /a, respnd: a}")
    text = "defaults: {response_headers: {set: {X-Team: all}}}\nroutes: [{include: routes.d/*.yaml}]\n"
    write(gateway.file, gateway.text(text))
    gateway.wait_log("a.yaml:1:14")

    write(first, original := "- {path: /a, respond: a}")
    eventually(lambda: fetch(gateway, "/a") == (200, "all"), "the corrected file is loaded")
    number = 2
    eventually(lambda: control(gateway, "GET", "/config/history")[1]["active"] == number, "the history has it")
    sections = post(gateway, "/explain", url="http://a.test/a")[1]["sections"]
    assert f"respond: route ({first}:1:14)" in sections["Origins"]
    assert any(line.startswith(f"response_headers: defaults ({gateway.file}:") for line in sections["Origins"])

    write(second, "- {path: /b, respond: b}")
    eventually(lambda: fetch(gateway, "/b")[0] == 200, "the added file is loaded")
    write(first, "- {path: /a, respond: {status: 410}}")
    eventually(lambda: fetch(gateway, "/a")[0] == 410, "the edited file is loaded")
    eventually(lambda: control(gateway, "GET", "/config/history")[1]["active"] == 4, "the history has it")
    changes = control(gateway, "GET", f"/config/compare?from={number}")[1]["settings"]
    assert changes["routes[0].respond.status"] == {"from": 200, "to": 410}

    assert post(gateway, "/config/rollback", number=number)[0] == 200
    assert (fetch(gateway, "/a")[0], fetch(gateway, "/b")[0]) == (200, 404)
    assert first.read_text() == original
    assert sorted(file.name for file in directory.iterdir()) == ["a.yaml", "b.yaml.removed"]


def test_config_can_be_read_edited_and_sent_back_without_revealing_or_losing_secrets(
    start_gateway: Callable[..., Gateway],
) -> None:
    settings = """\
defaults: {response_headers: {set: {X-Team: hunter2}}}
routes:
  - {path: /g, request_headers: {set: {X-Unused: hunter3}}, routes: [{path: /a, respond: "off"}]}
"""
    gateway = start_gateway(settings, token=True)
    _, source, etag = control(gateway, "GET", "/config/source")
    assert "hunter" not in json.dumps(source)
    assert gateway.authorization["Authorization"].split()[1] not in json.dumps(source)
    assert source["routes"][0]["path"] == "/g"
    assert source["routes"][0]["routes"] == [{"path": "/a", "respond": "off"}]

    source["routes"].insert(0, {"path": "/new", "respond": "1.0"})
    assert control(gateway, "PUT", "/config", json.dumps(source), If_Match=etag)[0] == 200
    assert fetch(gateway, "/new") == fetch(gateway, "/g/a") == (200, "hunter2")
    assert "hunter3" in gateway.file.read_text()

    status, problem, _ = control(gateway, "PUT", "/config", json.dumps(source))
    assert status == 422 and "does not have this secret" in problem["detail"]
