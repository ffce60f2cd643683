"""Entry point of the gRPC child process of `fastcore tasks` (see `process.py`).

The first line of standard input holds the settings, and the second the TLS files that only root can read. End of input
means that the broker has exited. Each line of standard output is the address of a failed login, for the broker to log.
"""

import asyncio
import json
import os
import signal
import sys

from fastcore_services.common.config.referenced_files import root_only_files
from fastcore_services.common.process.helper_process import configure_helper_logging
from fastcore_services.tasks.rpc.server import Server, ServerSettings


async def serve(settings: ServerSettings) -> None:
    """Run the gRPC server until standard input ends, which means that the broker has exited."""
    stopping = asyncio.Event()

    def stop_at_end_of_input() -> None:
        if not os.read(0, 1):  # File descriptor 0 is standard input.
            stopping.set()

    # The server reports the address of each failed login to the broker, through standard output.
    server = Server(settings, report=lambda address: print(address, flush=True))
    asyncio.get_running_loop().add_reader(0, stop_at_end_of_input)
    await server.start()
    await stopping.wait()
    await server.stop()


def main() -> None:
    """Read the settings and the TLS files from standard input, one line of JSON each, and serve gRPC."""
    # Ignore the shutdown signals, which reach the whole process group. This process must exit only after the broker.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.SIG_IGN)
    configure_helper_logging()
    settings_line = sys.stdin.buffer.readline()
    files_line = sys.stdin.buffer.readline()
    if not files_line.endswith(b"\n"):
        return  # The broker stopped before it sent the settings.
    # This process may lack the privileges to read the TLS files, so it receives their contents, in hex.
    root_only_files.update({file: bytes.fromhex(data) for file, data in json.loads(files_line).items()})
    try:
        asyncio.run(serve(ServerSettings.model_validate_json(settings_line)))
    except OSError as error:
        sys.exit(f"gRPC: {error}")


if __name__ == "__main__":
    main()
