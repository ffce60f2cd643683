"""Runs npm's centrifuge client, known as centrifuge-js."""

from pathlib import Path

from tests.realtime.support.client_host import ClientHost
from tests.support import node


class NpmClients(ClientHost):
    """A Node.js process that hosts centrifuge-js clients. It trusts the certificates that `ca_file` has signed."""

    def __init__(self, ca_file: Path | None = None):
        trust = {"NODE_EXTRA_CA_CERTS": str(ca_file)} if ca_file else {}
        super().__init__(node.command("centrifuge_clients.js"), node.environment() | trust)
