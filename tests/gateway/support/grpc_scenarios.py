"""Calls between grpcio clients and servers, all over TLS.

Run these functions in a spawned process, because gRPC's threads are not fork-safe.
"""

import contextlib
import time
from collections.abc import Iterator
from concurrent import futures
from typing import Any

import grpc

from tests.support.waiting import SECONDS

KEEPALIVE = [("grpc.keepalive_time_ms", 100), ("grpc.http2.max_pings_without_data", 0)]
MEGABYTE = bytes(1 << 20)  # Sent for the word `megabyte`, and discarded by the server.
_servers = []


class Service(grpc.GenericRpcHandler):
    """Executes each request message: `echo`, `wait`, or the name of a status that a faulty server returns."""

    def __init__(self, faulty: bool):
        self._faulty = faulty

    def service(self, details: grpc.HandlerCallDetails) -> Any:
        return None if details.method.endswith("/Missing") else grpc.stream_stream_rpc_method_handler(self._run)

    def _run(self, messages: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
        for message in messages:
            if message == b"wait":
                time.sleep(1)  # The silence is the input that tests the timeouts.
            elif message == MEGABYTE:
                continue
            elif message != b"echo" and self._faulty:
                context.abort(grpc.StatusCode[message.decode()], "as requested")
            else:
                yield message


def serve(pem: bytes, faulty: bool) -> str:
    """Start a server and return its address."""
    server = grpc.server(futures.ThreadPoolExecutor(8), handlers=[Service(faulty)])
    port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(pem, pem)]))
    server.start()
    _servers.append(server)
    return f"127.0.0.1:{port}"


def call(port: int, ca: bytes, path: str, script: str, seconds: float = SECONDS) -> str:
    """Send the words of `script` as messages, and return the replies and the status. `pause` delays the client."""

    def messages() -> Iterator[bytes]:
        for word in script.split():
            if word == "pause":
                time.sleep(1)  # The silence is the input that tests the timeouts.
            else:
                yield MEGABYTE if word == "megabyte" else word.encode()

    with grpc.secure_channel(f"127.0.0.1:{port}", grpc.ssl_channel_credentials(ca), KEEPALIVE) as channel:
        replies = []
        stream = channel.stream_stream(path)(messages(), timeout=seconds)
        with contextlib.suppress(grpc.RpcError):
            for reply in stream:
                replies.append(reply.decode())
                if path.endswith("/Cancel"):
                    stream.cancel()
        return " ".join([*replies, stream.code().name])
