"""An OpenTelemetry collector that keeps the spans it receives."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from tests.support.waiting import SECONDS, eventually


class Collector:
    """An OTLP/HTTP collector. `spans` holds a (span, attributes, resource attributes) tuple per received span."""

    def __init__(self, port: int = 0) -> None:
        collector = self
        self.spans: list[tuple[Span, dict[str, Any], dict[str, Any]]] = []
        self.fields: list[dict[str, str]] = []

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                message = ExportTraceServiceRequest()
                assert self.path == "/v1/traces"
                message.ParseFromString(self.rfile.read(int(self.headers["Content-Length"])))
                collector.fields.append({name.lower(): value for name, value in self.headers.items()})
                for group in message.resource_spans:
                    resource = to_dict(group.resource.attributes)
                    for scope in group.scope_spans:
                        collector.spans += [(span, to_dict(span.attributes), resource) for span in scope.spans]
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *arguments: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", port), Handler)
        self.server.daemon_threads = True
        self.endpoint = f"http://127.0.0.1:{self.server.server_port}"
        self.url = f"{self.endpoint}/v1/traces"
        self.thread = threading.Thread(target=self.server.serve_forever, args=(0.01,), daemon=True)
        self.thread.start()

    def spans_for(self, path: str) -> list[Span]:
        """Return the server and client spans received so far for `path`."""
        servers = [span for span, attributes, _ in self.spans if attributes.get("url.path") == path]
        return [*servers, *(s for s, _, _ in self.spans if any(s.parent_span_id == one.span_id for one in servers))]

    def wait_for_spans(self, path: str) -> tuple[Span, Span]:
        eventually(lambda: len(self.spans_for(path)) == 2, path)
        first, second = self.spans_for(path)
        return first, second

    def close(self) -> None:
        self.server.shutdown()
        self.server.server_close()
        self.thread.join(SECONDS)


def to_dict(attributes: Any) -> dict[str, Any]:
    return {each.key: getattr(each.value, each.value.WhichOneof("value")) for each in attributes}
