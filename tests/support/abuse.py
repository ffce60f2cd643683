"""An abusive client, and the memory limits within which a service must withstand it."""

import contextlib
import re
import socket
from pathlib import Path

from fastcore._internal.descriptors import raise_file_limit
from tests.support.processes import children
from tests.support.sanitizers.environment import ASAN
from tests.support.service_process import ServiceProcess
from tests.support.waiting import SECONDS


class Abuser(contextlib.ExitStack):
    """Opens connections from 127.0.0.2, reads nothing, and closes them on exit."""

    def flood(self, port: int, count: int, *parts: bytes) -> list[socket.socket]:
        """Send `parts` on each of `count` connections, and wait for the start of a reply between two parts."""
        raise_file_limit()
        sockets = [self.enter_context(socket.socket()) for _ in range(count)]
        for sock in sockets:
            sock.settimeout(SECONDS)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            # Small segments keep the server's socket buffer as small as on a real network.
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
            sock.setsockopt(socket.IPPROTO_IP, 24, 1)  # IP_BIND_ADDRESS_NO_PORT
            sock.bind(("127.0.0.2", 0))
            with contextlib.suppress(ConnectionError):
                sock.connect(("127.0.0.1", port))
                for number, part in enumerate(parts):
                    if number:
                        sock.recv(1, socket.MSG_PEEK)
                    sock.sendall(part)
        return sockets


def peak_megabytes(service: ServiceProcess) -> int:
    """Return the sum of the peak resident sizes of the master and its children, or 0 under sanitizers."""
    if ASAN:
        return 0
    statuses = [
        Path(f"/proc/{pid}/status").read_text() for pid in (service.process.pid, *children(service.process.pid))
    ]
    return sum(int(size) for size in re.findall(r"VmHWM:\s*(\d+)", "".join(statuses))) >> 10


def shipped_megabytes(name: str) -> int:
    """Return the memory limit of a service's Kubernetes pod."""
    manifest = Path(__file__).parents[2] / "deploy" / "kubernetes" / f"{name}.yaml"
    return int(re.findall(r"limits: \{memory: (\d+)Mi", manifest.read_text())[0])
