"""A stand-in for Sentry, which collects the errors and spans that its SDK sends."""

import gzip
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class SentryServer(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.dsn = f"http://key@127.0.0.1:{self.server_port}/1"
        self.errors: list[dict[str, Any]] = []
        self.spans: list[dict[str, Any]] = []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class _Handler(BaseHTTPRequestHandler):
    server: SentryServer

    def do_POST(self) -> None:
        """Receive an envelope. After its own header, it has a line for each item's header and one for its payload."""
        envelope = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
        _, *lines = map(json.loads, envelope.splitlines())
        for header, payload in zip(lines[::2], lines[1::2], strict=True):
            if header["type"] == "event":
                self.server.errors.append(payload)
            elif header["type"] == "span":
                self.server.spans += payload["items"]
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        pass
