"""A real nginx, for tests that compare it with the gateway."""

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.support.http1 import Message, Wire
from tests.support.ports import free_ports
from tests.support.waiting import eventually

CONFIG = """
daemon off; master_process off; pid nginx.pid; error_log stderr crit;
events {{}}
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

    def request(self, request: bytes, method: str = "GET") -> Message:
        """Send one request on a new connection and return the response."""
        with Wire(socket.create_connection(("127.0.0.1", self.port))) as client:
            client.send(request)
            return client.read_response(method)


@contextlib.contextmanager
def running_nginx(directory: Path, server: str, http: str = "") -> Iterator[Nginx]:
    """Run nginx with the directives `server` in a server block, and `http` beside that block."""
    [port] = free_ports(1)
    (directory / "nginx.conf").write_text(CONFIG.format(port=port, server=server, http=http))
    with subprocess.Popen(["nginx", "-p", directory, "-c", "nginx.conf", "-e", "stderr"]) as process:
        try:
            eventually((directory / "nginx.pid").exists)
            yield Nginx(port)
        finally:
            process.kill()
