"""A temporary key-value node, because the store's backup and restore both work through its protocol."""

import contextlib
import os
import secrets
import signal
import sys
import time
from collections.abc import Iterator
from pathlib import Path

from fastcore_client._shared.exits import FAILED, CommandError
from fastcore_client._shared.units import Address
from fastcore_services.cli.child_process import Child, Run
from fastcore_services.cli.kv.node_directory import free_ports
from fastcore_services.cli.readiness import passes_readyz
from fastcore_services.cli.up.layout import Endpoint

HOST = "127.0.0.1"
POLL_SECONDS = 0.05


@contextlib.contextmanager
def running_node(data: Path, password: str | None = None) -> Iterator[Endpoint]:
    """Run a node with the directory `data` during the block. Raises CommandError if it does not start or stop cleanly.

    Args:
        password: The store's last password. `CONFIG SET requirepass` may have put it in the data, where it wins.
    """
    password = password or secrets.token_urlsafe()
    address, control = (Address(HOST, port) for port in free_ports(HOST, 2))
    command = [sys.executable, "-P", "-m", "fastcore_services.cli.main", "kv"]
    command += [f"--data={data}", f"--listen={address}", f"--control={control}"]
    # The variables of this shell may describe another node.
    environment: dict[str, str | None] = {name: None for name in os.environ if name.startswith("FASTCORE_KV_")}
    environment["FASTCORE_KV_PASSWORD"] = password
    environment["FASTCORE_KV_CONTROL_TOKEN"] = secrets.token_urlsafe()
    environment["FASTCORE_KV_LOG_LEVEL"] = "error"
    environment["FASTCORE_KV_AUDIT_LOG"] = "off"
    run = Run(Child("kv", command, environment=environment), relay=None, mask=())
    try:
        while not passes_readyz(control):
            if run.process.poll() is not None:
                raise CommandError(f"{data}: the key-value store cannot be opened", FAILED)
            time.sleep(POLL_SECONDS)
        yield Endpoint(str(address), password)
        run.process.send_signal(signal.SIGTERM)
        if run.process.wait():
            raise CommandError(f"{data}: the key-value store did not stop cleanly", FAILED)
    finally:
        run.kill()
