"""The server: its services, health and reflection, and its life."""

import asyncio
import logging
import signal
from typing import Any

import grpc
import grpc.aio
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from fastcore._internal.descriptors import raise_file_limit
from fastcore.tasks.address import read_address
from fastcore_services.common.config.units import Address
from fastcore_services.common.runtime import background
from fastcore_services.tasks.rpc.admin_service import Admin
from fastcore_services.tasks.rpc.authentication import Authenticator
from fastcore_services.tasks.rpc.broker_client import Broker
from fastcore_services.tasks.rpc.connection import Place
from fastcore_services.tasks.rpc.control_client import Control
from fastcore_services.tasks.rpc.errors import Refused
from fastcore_services.tasks.rpc.handlers import handler_of
from fastcore_services.tasks.rpc.messages import pb
from fastcore_services.tasks.rpc.queue_service import Queue
from fastcore_services.tasks.rpc.server_config import ServerSettings
from fastcore_services.tasks.rpc.tls import credentials

log = logging.getLogger("fastcore.tasks.grpc")

CONTROL_PORT = 7420
WATCH_SECONDS = 1.0  # between looks whether the broker answers
LAST_SECONDS = 2.0  # for streams that are ended, to say so

OPTIONS = {
    # Whoever has vanished without a word is noticed within 15 s, and its jobs wait again.
    "grpc.keepalive_time_ms": 10_000,
    "grpc.keepalive_timeout_ms": 5_000,
    "grpc.http2.ping_timeout_ms": 5_000,  # also for keepalive's pings, and a minute if it is not said
    "grpc.http2.max_pings_without_data": 0,
    # Clients may do the same; more often than that is taken for an attack.
    "grpc.http2.min_ping_interval_without_data_ms": 5_000,
    # Connections that send no calls must not hold their descriptors for ever.
    "grpc.server_handshake_timeout_ms": 10_000,
    "grpc.max_connection_idle_ms": 75_000,
    "grpc.so_reuseport": 0,  # a second server on an address is a mistake
}


class Server:
    """Raises OSError when an address cannot be had."""

    def __init__(self, settings: ServerSettings):
        self._settings = settings
        address = read_address(settings.broker_url)
        self._broker = Broker(Place(address, settings.line_bytes))
        self._queue = Queue(self._broker)
        token = settings.control_token.get_secret_value() if settings.control_token else ""
        control = settings.control or Address(address.host or "127.0.0.1", CONTROL_PORT)
        if not token and control.is_loopback:  # The broker accepts its password if it has no control_token.
            token = address.password
        served = {"Queue": self._queue, "Admin": Admin(Control(control, token, settings.control_tls))}
        options = {**OPTIONS, "grpc.max_receive_message_length": settings.message_bytes}
        # Each client may also need a connection to the broker, and some descriptors are needed for other purposes.
        options["grpc.max_allowed_incoming_connections"] = raise_file_limit() * 3 // 8 // len(settings.listen)
        authenticator = Authenticator(address.password, token, public_calls=max(1, settings.calls // 10))
        self._server = grpc.aio.server(
            interceptors=[authenticator], options=list(options.items()), maximum_concurrent_rpcs=settings.calls
        )
        self._server.add_generic_rpc_handlers(
            [handler_of(pb.services[name], service) for name, service in served.items()]
        )
        self._names = [pb.services[name].full_name for name in served]
        self._health = health.aio.HealthServicer()
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        reflection.enable_server_reflection([*self._names, health.SERVICE_NAME, reflection.SERVICE_NAME], self._server)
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
        log.info("gRPC on %s, for the broker at %s", addresses, self._broker.place.address)
        self._watching = asyncio.create_task(self._watch())
        self._watching.add_done_callback(background.exit_if_failed)

    async def _watch(self) -> None:
        """Health is whether the broker answers."""
        told = ""
        while True:
            try:
                await self._broker.ask("TRACK", b"GET -")  # any question will do
            except Refused as refused:
                if told != str(refused):
                    told = str(refused)
                    log.warning("%s", told)
                await self._say(health_pb2.HealthCheckResponse.NOT_SERVING)
            else:
                told = ""
                await self._say(health_pb2.HealthCheckResponse.SERVING)
            await asyncio.sleep(WATCH_SECONDS)

    async def _say(self, status: Any) -> None:
        for name in ("", *self._names):
            await self._health.set(name, status)

    async def stop(self, seconds: float) -> None:
        """Calls may finish; workers are told to go elsewhere, and have so long to report. 0: the broker has ended, and
        what they have is theirs until there is another one."""
        self._watching.cancel()
        if not seconds:
            await self._server.stop(None)
            return
        await self._health.enter_graceful_shutdown()
        streams = self._queue.streams
        leaving = [asyncio.create_task(stream.leave()) for stream in streams]

        def end() -> None:
            for stream in streams:
                stream.end()

        ending = asyncio.get_running_loop().call_later(seconds, end)
        await self._server.stop(seconds + LAST_SECONDS)
        ending.cancel()
        await asyncio.gather(*leaving, return_exceptions=True)


def serve(settings: ServerSettings) -> None:
    """Until this process is told to stop. Raises OSError."""

    async def until_told() -> None:
        over = asyncio.Event()
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, over.set)
        server = Server(settings)
        await server.start()
        await over.wait()
        await server.stop(settings.drain / 1000)

    asyncio.run(until_told())
