"""Runs the gateway configuration of a migration guide."""

import contextlib
import os
import sys

import pytest
import requests

from tests.support.logged_process import LoggedProcess
from tests.support.ports import free_ports
from tests.support.tutorial import Tutorial
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module")
def start_guide():
    """Yield a function that writes the files of a guide to a directory, and starts a gateway there."""
    with contextlib.ExitStack() as stack:

        def start(name, directory, replacements, **environment):
            Tutorial(f"docs/gateway/migration/{name}.md", directory, replacements, {})
            # The password is "secret".
            (directory / "htpasswd").write_text("ann:$apr1$fastcore$muf5hFdubV.rx8nDalaM8.\n")
            control = f"127.0.0.1:{free_ports(1)[0]}"
            command = ["gateway", "-c", "gateway.yaml", "--control", control, "--workers", "1"]
            gateway = LoggedProcess()
            gateway.spawn(
                [sys.executable, "-m", "fastcore_services.cli.main", *command],
                cwd=directory,
                env=os.environ | environment,
            )
            stack.callback(stop, gateway)
            gateway.wait_log("Listening at")
            eventually(lambda: requests.get(f"http://{control}/readyz", timeout=SECONDS).ok)
            return control

        yield start


def stop(gateway):
    assert gateway.terminate() == 0
    assert "Traceback" not in gateway.log_text()
