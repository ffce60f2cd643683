"""The gRPC server: service registration, health checks and reflection."""

import asyncio
import logging
from typing import Any

import grpc
import grpc.aio
from google.protobuf.message import DecodeError
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from fastcore._internal.descriptors import raise_file_limit
from fastcore_client._shared.broker_address import Address
from fastcore_services.common.runtime import background
from fastcore_services.tasks.rpc.authentication import Authenticator, Reporter
from fastcore_services.tasks.rpc.broker_client import BrokerClient, BrokerEndpoint
from fastcore_services.tasks.rpc.config import Grpc
from fastcore_services.tasks.rpc.errors import CallError
from fastcore_services.tasks.rpc.handlers import service_handler
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.queue_service import QueueService
from fastcore_services.tasks.rpc.tls import credentials

log = logging.getLogger("fastcore.tasks.grpc")

SERVICE = pb.services["Queue"]
# Maximum size of a request message, unless `limits.line_bytes` is larger. A job that is slightly too large fits, so
# that its error names the setting.
MESSAGE_BYTES = 17 << 20
PROBE_SECONDS = 1.0  # Interval between health probes of the broker.

OPTIONS = {
    # Detect a dead client within 15 s, so that its jobs are requeued.
    "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": 5_000,
    # gRPC applies this general ping timeout to keepalive pings too. The default, one minute, is too slow to detect a
    # dead client.
    "grpc.http2.ping_timeout_ms": 5_000,
    "grpc.http2.max_pings_without_data": 0,
    # Allow clients one keepalive ping every 5 s. gRPC disconnects clients that keep pinging more often.
    "grpc.http2.min_ping_interval_without_data_ms": 5_000,
    # Close connections that stay idle or never finish the handshake, so that they do not use up file descriptors.
    "grpc.server_handshake_timeout_ms": 10_000,
    "grpc.max_connection_idle_ms": 75_000,
    "grpc.so_reuseport": 0,  # Binding a second server to the same address must fail.
}


def _is_server_fault(record: logging.LogRecord) -> bool:
    """Return False for the traceback of a malformed message, with which anyone could fill the log by a health check."""
    return not (record.exc_info and isinstance(record.exc_info[1], DecodeError))


class ServerSettings(Grpc):
    """The settings that the broker sends to the gRPC process."""

    broker_path: str
    """The broker's Unix socket."""
    passwords: tuple[str, ...]
    """The broker's password and its alternate, if they are set."""
    line_bytes: int
    calls: int
    """Maximum number of concurrent calls, including worker streams."""


class Server:
    """Serves the Queue service. The constructor raises OSError if an address cannot be bound."""

    def __init__(self, settings: ServerSettings, report: Reporter):
        # Keep errors that clients cause out of the log. The filter goes on the handlers, because the name of grpcio's
        # logger is private.
        for handler in logging.root.handlers:
            handler.addFilter(_is_server_fault)
        self._settings = settings
        password = settings.passwords[0] if settings.passwords else ""
        address = Address("", 0, settings.broker_path, password, None)
        self._broker = BrokerClient(BrokerEndpoint(address, settings.line_bytes))
        options = {**OPTIONS, "grpc.max_receive_message_length": max(MESSAGE_BYTES, settings.line_bytes)}
        # Allow client connections 3/8 of the open file limit. The rest is for their broker connections and other files.
        options["grpc.max_allowed_incoming_connections"] = raise_file_limit() * 3 // 8 // len(settings.listen)
        authenticator = Authenticator(settings.passwords, report, public_calls=max(1, settings.calls // 10))
        self._server = grpc.aio.server(
            interceptors=[authenticator], options=list(options.items()), maximum_concurrent_rpcs=settings.calls
        )
        self._server.add_generic_rpc_handlers([service_handler(SERVICE, QueueService(self._broker))])
        self._health = health.aio.HealthServicer()
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        reflection.enable_server_reflection(
            [SERVICE.full_name, health.SERVICE_NAME, reflection.SERVICE_NAME], self._server
        )
        for listen in settings.listen:
            self._bind(str(listen))

    def _bind(self, address: str) -> None:
        try:
            if self._settings.tls is None:
                self._server.add_insecure_port(address)
            else:
                self._server.add_secure_port(address, credentials(self._settings.tls))
        except RuntimeError as error:
            raise OSError(f"cannot listen on {address}: {error}") from None

    async def start(self) -> None:
        await self._server.start()
        addresses = ", ".join(map(str, self._settings.listen))
        log.info("serving gRPC on %s", addresses)
        self._watching = asyncio.create_task(self._watch())
        self._watching.add_done_callback(background.exit_if_failed)

    async def _watch(self) -> None:
        """Probe the broker periodically and update the gRPC health status."""
        last_error = ""
        while True:
            try:
                # Check that the broker responds by requesting the status of a dummy job id. The result is ignored.
                await self._broker.request("TRACK", b"GET -")
            except CallError as error:
                if last_error != str(error):
                    last_error = str(error)
                    log.warning("%s", last_error)
                await self._set_health(health_pb2.HealthCheckResponse.NOT_SERVING)
            else:
                last_error = ""
                await self._set_health(health_pb2.HealthCheckResponse.SERVING)
            await asyncio.sleep(PROBE_SECONDS)

    async def _set_health(self, status: Any) -> None:
        for name in ("", SERVICE.full_name):
            await self._health.set(name, status)

    async def stop(self) -> None:
        """Abort all calls. The broker has already stopped, so it requeues none of the workers' jobs."""
        self._watching.cancel()
        await self._server.stop(None)
