"""A real nginx, for tests that compare it with the gateway."""

import contextlib
import os
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.support.http1 import Message, Wire
from tests.support.ports import free_ports
from tests.support.processes import kill_tree
from tests.support.waiting import eventually

CONFIG = """
daemon off; {processes} pid nginx.pid; error_log stderr crit;
events {{ worker_connections 4096; }}
http {{
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    access_log off;
    {http}
    server {{ listen 127.0.0.1:{port}; {server} }}
}}
"""


@dataclass
class Nginx:
    port: int
    process: subprocess.Popen[bytes]

    def request(self, request: bytes, method: str = "GET") -> Message:
        """Send one request on a new connection and return the response."""
        with Wire(socket.create_connection(("127.0.0.1", self.port))) as client:
            client.send(request)
            return client.read_response(method)


@contextlib.contextmanager
def running_nginx(directory: Path, server: str, http: str = "", master: bool = False) -> Iterator[Nginx]:
    """Run nginx with the directives `server` in a server block, and `http` beside that block.

    Only with a `master` process can it reload, or limit the size of a cache.
    """
    [port] = free_ports(1)
    processes = "master_process off;" if not master else "user root;" if os.getuid() == 0 else ""
    (directory / "nginx.conf").write_text(CONFIG.format(processes=processes, port=port, server=server, http=http))
    with subprocess.Popen(["nginx", "-p", directory, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            eventually((directory / "nginx.pid").exists)
            yield Nginx(port, process)
        finally:
            kill_tree(process.pid)
