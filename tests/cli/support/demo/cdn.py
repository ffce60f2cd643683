"""A local stand-in for the npm CDN, for browser tests."""

import re
import ssl
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import trustme

from tests.support import node

HOST = "cdn.jsdelivr.net"


class Cdn:
    def __init__(self) -> None:
        self.modules = node.environment()["NODE_PATH"]
        root = self.modules

        class Files(SimpleHTTPRequestHandler):
            def __init__(self, *arguments: Any) -> None:
                super().__init__(*arguments, directory=root)

            def translate_path(self, path: str) -> str:
                """Map `/npm/@scope/name@1.2.3/file` to the file in node_modules."""
                return super().translate_path(re.sub(r"(?<=\w)@[\d.]+/", "/", path.removeprefix("/npm")))

            def end_headers(self) -> None:
                self.send_header("Access-Control-Allow-Origin", "*")
                super().end_headers()

            def log_message(self, *_: Any) -> None:
                """Keep requests out of the test output."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Files)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        trustme.CA().issue_cert(HOST).configure_cert(context)
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True, do_handshake_on_connect=False)
        self._thread = threading.Thread(target=self._server.serve_forever)
        self._thread.start()
        self.flags = (
            f"host-resolver-rules=MAP {HOST} 127.0.0.1:{self._server.server_port}",
            "ignore-certificate-errors",
        )
        """The browser flags that redirect CDN requests to this server."""

    def stop(self) -> None:
        self._server.shutdown()
        self._server.server_close()
        self._thread.join()
