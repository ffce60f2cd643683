"""A receiver of Slack's incoming webhooks."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Self


class WebhookReceiver:
    """Collects the text of each message that it accepts. It responds with `status`, and accepts none unless that is 200."""

    def __init__(self, host: str = "127.0.0.1"):
        self.messages: list[str] = []
        self.status = 200
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                is_valid = self.headers["Content-Type"] == "application/json" and body.keys() == {"text"}
                status = receiver.status if is_valid else 400
                if status == 200:
                    receiver.messages.append(body["text"])
                self.send_response(status)
                self.send_header("Content-Length", "2")
                self.end_headers()
                self.wfile.write(b"ok")

            def log_message(self, *_: object) -> None:
                pass

        self._server = ThreadingHTTPServer((host, 0), Handler)
        self.port = self._server.server_address[1]
        self.path = "/services/T000/B000/a-secret"
        self.url = f"http://{host}:{self.port}{self.path}"

    def count(self, text: str) -> int:
        """Return how often `text` occurs in all messages."""
        return sum(message.count(text) for message in self.messages)

    def openings(self, name: str) -> int:
        """Return how often a problem of the condition `name` has been announced."""
        return self.count(f"#{name.lower()})")

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self._server.shutdown()
        self._server.server_close()
