"""Requests to the configuration endpoints of a gateway's control plane."""

import contextlib
import http.client
import json
from pathlib import Path
from typing import Any

from fastcore_services.common.process.process_directory import memory_directory
from fastcore_services.gateway.reload.shared_directory import PREFIX, RUNNING
from tests.gateway.support.process import Gateway
from tests.support.logged_process import LoggedProcess
from tests.support.waiting import SECONDS


def control(gateway: Gateway, method: str, path: str, body: str = "", **fields: str) -> tuple[int, Any, str]:
    """Send a request to the control plane, and return the status, the decoded body and the ETag of the response."""
    connection = http.client.HTTPConnection("127.0.0.1", gateway.control, timeout=SECONDS)
    headers = gateway.authorization | {name.replace("_", "-"): value for name, value in fields.items()}
    headers.setdefault("Content-Type", "application/yaml")
    with contextlib.closing(connection):
        connection.request(method, path, body=body.encode() or None, headers=headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read()), response.getheader("etag") or ""


def put(gateway: Gateway, settings: str, query: str = "", **fields: str) -> tuple[int, Any]:
    return control(gateway, "PUT", f"/config{query}", gateway.text(settings), **fields)[:2]


def post(gateway: Gateway, path: str, **document: Any) -> tuple[int, Any]:
    return control(gateway, "POST", path, json.dumps(document), Content_Type="application/json")[:2]


def shared_directory(gateway: LoggedProcess) -> Path:
    (directory,) = memory_directory().glob(f"{PREFIX}{gateway.process.pid}-*")
    return directory


def serving_workers(gateway: LoggedProcess) -> set[int]:
    """Return the workers that follow changes of the configuration. One that drains does not."""
    suffixes = (file.name.removeprefix(RUNNING) for file in shared_directory(gateway).glob(f"{RUNNING}*"))
    return {int(suffix) for suffix in suffixes if suffix.isdigit()}
