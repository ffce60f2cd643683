"""The server as a child of `fastcore tasks` (see `process`): its first line of input are its settings, and the end of
its input is the end of the broker."""

import asyncio
import logging
import os
import signal
import sys

from fastcore import logstream
from fastcore_services.common.config import masking
from fastcore_services.tasks.rpc.server import Server
from fastcore_services.tasks.rpc.server_config import ServerSettings


async def serve(settings: ServerSettings) -> None:
    over = asyncio.Event()
    server = Server(settings)
    asyncio.get_running_loop().add_reader(0, lambda: None if os.read(0, 1) else over.set())
    await server.start()
    await over.wait()
    await server.stop(0)


def main() -> None:
    for number in (signal.SIGINT, signal.SIGTERM):  # sent to the whole group: the broker ends first, and then we do
        signal.signal(number, signal.SIG_IGN)
    masking.mask_logs()
    logstream.install(helper=True)
    logging.basicConfig(level=logging.INFO, format="%(levelname)s %(message)s")
    if not (line := sys.stdin.buffer.readline()).endswith(b"\n"):
        return  # the broker was stopped before it said what to do
    try:
        asyncio.run(serve(ServerSettings.model_validate_json(line)))
    except OSError as error:
        sys.exit(f"gRPC: {error}")


if __name__ == "__main__":
    main()
