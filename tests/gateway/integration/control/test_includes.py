"""Groups and included files in a running gateway: watching, origins, storing and rollback."""

from collections.abc import Callable
from pathlib import Path

from tests.gateway.support.config_api import control, post, put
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

    write(first, "- {path: /a, respond: a}")
    eventually(lambda: fetch(gateway, "/a") == (200, "all"), "the corrected file is loaded")
    gateway.wait_log("configuration 2 is active")
    sections = post(gateway, "/explain", url="http://a.test/a")[1]["sections"]
    assert f"respond: route ({first}:1:14)" in sections["Origins"]
    assert any(line.startswith(f"response_headers: defaults ({gateway.file}:") for line in sections["Origins"])

    write(second, "- {path: /b, respond: b}")
    eventually(lambda: fetch(gateway, "/b")[0] == 200, "the added file is loaded")
    write(first, "- {path: /a, respond: {status: 410}}")
    eventually(lambda: fetch(gateway, "/a")[0] == 410, "the edited file is loaded")

    # A version has the contents of the included files, so later edits of them do not affect it.
    assert put(gateway, text)[1]["version"] == 1
    write(first, "- {path: /a, respond: a}")
    second.unlink()
    assert put(gateway, text)[1]["version"] == 2
    assert (fetch(gateway, "/a")[0], fetch(gateway, "/b")[0]) == (200, 404)
    diff = control(gateway, "GET", "/config/compare?from=1")[1]["diff"]
    assert [line[0] for line in diff if '"status": 410' in line] == ["-"]

    assert post(gateway, "/config/rollback", version=1)[0] == 200
    assert (fetch(gateway, "/a"), fetch(gateway, "/b")) == ((410, "all"), (200, "all"))
    assert [file.name for file in directory.iterdir()] == ["a.yaml"]
