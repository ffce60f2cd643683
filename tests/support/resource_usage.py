"""Samples the memory, descriptors and disk space of a server, for the tests that check whether they level off."""

import contextlib
import re
import statistics
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import TypeVar

import msgspec

T = TypeVar("T")
# in /proc/net/tcp
TCP_ESTABLISHED = "01"
TCP_LISTEN = "0A"


class Usage(msgspec.Struct):
    """The resources of all processes of one service."""

    megabytes: float
    """Anonymous and shared memory. Pages that several processes share are counted once."""
    descriptors: float
    """Open descriptors, except `clients`."""
    clients: float
    """Established connections that the service has accepted. They move to a survivor when other instances are killed.
    Each is counted in the `descriptors` of the side that opened it."""


def accepted_connections(pid: int) -> set[str]:
    """Return the established connections to the listening ports of a process's network namespace, as `socket:[N]`."""
    tables = (Path(f"/proc/{pid}/net", name) for name in ("tcp", "tcp6"))
    rows = [line.split() for table in tables if table.exists() for line in table.read_text().splitlines()[1:]]
    sockets = [(row[1].partition(":")[2], row[3], row[9]) for row in rows]
    listening = {port for port, state, _ in sockets if state == TCP_LISTEN}
    return {f"socket:[{inode}]" for port, state, inode in sockets if state == TCP_ESTABLISHED and port in listening}


def measure(pids: Iterable[int]) -> Usage:
    usage = Usage(0, 0, 0)
    for pid in pids:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            sizes = re.findall(r"Pss_(?:Anon|Shmem): +(\d+) kB", Path(f"/proc/{pid}/smaps_rollup").read_text())
            usage.megabytes += sum(map(int, sizes)) / 1024
            clients = accepted_connections(pid)
            for link in Path(f"/proc/{pid}/fd").iterdir():
                with contextlib.suppress(FileNotFoundError):
                    if str(link.readlink()) in clients:
                        usage.clients += 1
                    else:
                        usage.descriptors += 1
    return usage


def disk_megabytes(directory: Path) -> float:
    # du fails if a file disappears while it runs, but it still prints the total.
    return int(subprocess.run(["du", "-sk", directory], capture_output=True).stdout.split()[0]) / 1024


def quarters(samples: list[T]) -> list[list[T]]:
    return [samples[len(samples) * number // 4 : len(samples) * (number + 1) // 4] for number in range(4)]


def medians_by_quarter(samples: list[Usage]) -> list[Usage]:
    return [
        Usage(
            round(statistics.median(each.megabytes for each in quarter), 1),
            statistics.median(each.descriptors for each in quarter),
            statistics.median(each.clients for each in quarter),
        )
        for quarter in quarters(samples)
    ]
