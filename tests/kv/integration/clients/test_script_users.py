"""Published libraries that are built on Lua scripts get the same results as on Redis."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from tests.kv.support.process import KvProcess
from tests.kv.support.script_flows import FLOWS
from tests.support import node as npm
from tests.support.processes import ROOT
from tests.support.redis_server import RedisServer
from tests.support.waiting import SECONDS

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KvProcess]:
    process = KvProcess(tmp_path_factory.mktemp("kv"))
    yield process
    process.stop()


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    server = RedisServer(tmp_path_factory.mktemp("redis"))
    yield server
    server.close()


def observe(library: str, server: KvProcess | RedisServer) -> Any:
    """Run the library's flow on an empty server, and return its observations."""
    with server.client() as client:
        client.flushall()
    url = f"redis://127.0.0.1:{server.port}"
    if library in FLOWS:
        command = [sys.executable, "-m", "tests.kv.support.script_flows", library, url]
        environment = {**os.environ, "PYTHONHASHSEED": "1"}
    else:
        command = npm.command("script_flows.js", library, url)
        environment = npm.environment()
    done = subprocess.run(command, env=environment, cwd=ROOT, capture_output=True, text=True, timeout=3 * SECONDS)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.parametrize("library", [*FLOWS, "bullmq", "bottleneck"])
def test_library_gets_the_same_results_as_on_redis(kv: KvProcess, real: RedisServer, library: str) -> None:
    expected = observe(library, real)
    assert observe(library, kv) == expected
