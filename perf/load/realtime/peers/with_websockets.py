import asyncio
import sys

import uvloop
from websockets.asyncio.server import ServerConnection, broadcast, serve

clients: set[ServerConnection] = set()


async def handle(connection: ServerConnection) -> None:
    assert connection.request is not None
    if connection.request.path == "/publish":
        async for message in connection:
            broadcast(clients, message)
        return
    clients.add(connection)
    try:
        await connection.wait_closed()
    finally:
        clients.discard(connection)


async def main() -> None:
    port = int(sys.argv[1])
    async with serve(handle, "127.0.0.1", port, compression=None, backlog=4096, open_timeout=60) as server:
        await server.serve_forever()


uvloop.install()
asyncio.run(main())
