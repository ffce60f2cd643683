"""A fake application backend that serves webhooks."""

import contextlib
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.support.waiting import SECONDS


def greet(request: dict[str, Any]) -> Any:
    """Respond to the rpc webhook. The other methods fail, each in its own way."""
    if request["method"] == "greet":
        return {"result": {"data": {"hello": request.get("data"), "user": request["user"]}}}
    if request["method"] == "identify":
        return {"result": {"data": request["client"]}}
    return {"refuse": 403, "fail": 500, "error": {"error": {"code": 1001, "message": "no"}}}[request["method"]]


class WebhookBackend:
    """Serves `responses` by path and records `requests`. Blocks while `released` is clear.

    A response is JSON data, bytes that are sent verbatim, an HTTP status, or a function that computes one of these from
    the request.
    """

    def __init__(self) -> None:
        self.responses: dict[str, Any] = {}
        self.requests: list[tuple[str, Any, dict[str, str]]] = []
        self.last_body = b""
        self.released = threading.Event()
        self.released.set()
        webhooks = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            disable_nagle_algorithm = True

            def handle(self) -> None:
                with contextlib.suppress(ConnectionError):
                    super().handle()

            def do_POST(self) -> None:
                received = self.rfile.read(int(self.headers["Content-Length"]))
                webhooks.last_body = received
                payload = json.loads(received)
                webhooks.requests.append((self.path, payload, dict(self.headers)))
                webhooks.released.wait(SECONDS)
                response = webhooks.responses[self.path]
                response = response(payload) if callable(response) else response
                status = response if isinstance(response, int) else 500 if response == b"" else 200
                body = response if isinstance(response, bytes) else json.dumps(response).encode()
                with contextlib.suppress(OSError):
                    self.send_response(status)
                    self.send_header("Content-Length", str(len(body)))
                    self.end_headers()
                    self.wfile.write(body)

            def log_message(self, *arguments: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.socket.listen(128)
        self._server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self._server.server_port}"
        threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True).start()

    def close(self) -> None:
        self.released.set()
        self._server.shutdown()
        self._server.server_close()
