"""The Python helper's parts for Django and FastAPI."""

import asyncio
import subprocess
import sys
from typing import Any

from fastapi import Depends, FastAPI

from fastcore_client import realtime
from fastcore_client.realtime.fastapi_webhooks import require_secret
from fastcore_client.realtime.testing import FakeServer
from tests.support.processes import ROOT


def test_cases_in_a_django_project_pass() -> None:
    command = [sys.executable, "-m", "tests.realtime.support.django_cases"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr


def test_fastapi_dependency_requires_the_secret(fake_realtime: FakeServer) -> None:
    app = FastAPI(dependencies=[Depends(require_secret)])
    app.post("/realtime/connect")(lambda: realtime.allow(user="ann"))

    def status(secret: str) -> int:
        sent = []

        async def send(message: Any) -> None:
            sent.append(message)

        headers = [(b"x-webhook-secret", secret.encode())]
        scope = {"type": "http", "method": "POST", "path": "/realtime/connect", "query_string": b"", "headers": headers}
        asyncio.run(app(scope, None, send))
        return int(sent[0]["status"])

    assert [status(secret) for secret in (fake_realtime.secret, "", "wröng")] == [200, 400, 400]
