"""Older releases of centrifuge-python, each installed from the package index with the dependencies that it declares."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.installation import build_environ
from tests.support.realtime.process import RealtimeProcess
from tests.support.waiting import SECONDS

pytestmark = pytest.mark.full

CLIENT = """
import asyncio, sys
from centrifuge import Client

async def main():
    client = Client(sys.argv[1])
    await client.connect()
    await client.ready()
    subscription = client.new_subscription(sys.argv[2])
    await subscription.subscribe()
    await subscription.publish("hello")
    print(*(publication.data for publication in (await subscription.history(limit=9)).publications))
    await client.disconnect()

asyncio.run(main())
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealtimeProcess]:
    running = RealtimeProcess(tmp_path_factory.mktemp("realtime"), workers=1)
    yield running
    running.stop()


@pytest.mark.parametrize("release", ["0.4.2", "0.5.0", "0.6.0"])
def test_older_python_client_connects_and_publishes(server: RealtimeProcess, release: str, tmp_path: Path) -> None:
    pip = [sys.executable, "-m", "pip", "install", "-q", "--no-compile", "--target", str(tmp_path)]
    subprocess.run([*pip, f"centrifuge-python=={release}"], env=build_environ(), check=True)
    client = [sys.executable, "-S", "-c", CLIENT, server.url, release]  # -S hides the release in our environment.
    assert subprocess.check_output(client, cwd=tmp_path, text=True, timeout=SECONDS) == "hello\n"
