"""The HTTP service that the shops' tasks call. It records the calls, and fails or delays them on request."""

import contextlib
import threading
from collections import defaultdict
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.support.waiting import eventually


class PartnerServer(ThreadingHTTPServer):
    """Responds to `POST /ACTION/SUBJECT` with the action's name."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.calls: list[tuple[str, str, int]] = []
        """The action, the subject and the caller's release of each request."""
        self.statuses: defaultdict[str, list[int]] = defaultdict(list)
        self.gates: dict[str, threading.Event] = {}
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def fail(self, action: str, subject: object, *statuses: int) -> None:
        """Respond to the next calls with these statuses."""
        self.statuses[f"/{action}/{subject}"] += statuses

    @contextlib.contextmanager
    def holding(self, action: str, subject: object) -> Iterator[None]:
        """Withhold the responses to these calls until the end of a `with` block."""
        gate = self.gates[f"/{action}/{subject}"] = threading.Event()
        try:
            yield
        finally:
            gate.set()

    def releases(self, action: str, subject: object) -> list[int]:
        """Return the release that made each call."""
        return [call[2] for call in self.calls if call[:2] == (action, str(subject))]

    def count(self, action: str, subject: object) -> int:
        return len(self.releases(action, subject))

    def actions(self, subject: object) -> list[str]:
        return [call[0] for call in self.calls if call[1] == str(subject)]

    def subjects(self, action: str) -> list[str]:
        return [call[1] for call in self.calls if call[0] == action]

    def wait(self, action: str, subject: object, times: int = 1) -> None:
        eventually(lambda: self.count(action, subject) >= times, f"call {times} of {action} for {subject}")

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    server: PartnerServer

    def do_POST(self) -> None:
        _, action, subject = self.path.split("/")
        statuses = self.server.statuses[self.path]
        status = statuses.pop(0) if statuses else 200
        self.server.calls.append((action, subject, int(self.headers["Release"])))
        if gate := self.server.gates.get(self.path):
            gate.wait()
        with contextlib.suppress(ConnectionError):  # The caller may have been killed.
            self.send_response(status)
            self.end_headers()
            self.wfile.write(action.encode())

    def log_message(self, *_: object) -> None:
        pass
