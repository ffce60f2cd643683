"""The reference statsd server, from npm."""

import json
import re
import socket
from pathlib import Path

from tests.support import node
from tests.support.logged_process import LoggedProcess
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

# statsd calls util.log, which Node.js 23 has removed.
PROGRAM = "require('util').log ??= console.log; require('statsd/stats.js')"


class StatsdServer(LoggedProcess):
    """A statsd server that does not flush during a test, so that its counters are totals."""

    def __init__(self, directory: Path):
        super().__init__()
        self.port, self._admin_port = free_ports(2)
        addresses = {"address": "127.0.0.1", "mgmt_address": "127.0.0.1"}
        config = directory / "statsd.js"
        config.write_text(
            json.dumps({**addresses, "port": self.port, "mgmt_port": self._admin_port, "flushInterval": 86_400_000})
        )
        self.spawn(["node", "-e", PROGRAM, "statsd", str(config)], env=node.environment())
        eventually(self._is_listening, "statsd listens")

    def _is_listening(self) -> bool:
        assert self.process.poll() is None, self.log_text()
        with socket.socket() as admin:
            return admin.connect_ex(("127.0.0.1", self._admin_port)) == 0

    def values(self, kind: str) -> dict[str, float]:
        """Return the server's "counters" or "gauges" by name."""
        with socket.create_connection(("127.0.0.1", self._admin_port), SECONDS) as admin, admin.makefile() as reply:
            admin.sendall(f"{kind}\n".encode())
            text = "".join(iter(reply.readline, "END\n"))
        return {name: float(value) for name, value in re.findall(r"'([^']+)': ([^,\s]+)", text)}
