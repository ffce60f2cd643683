"""Lists and measures the processes of a service from inside its container, because the host may have no access."""

from collections import defaultdict
from pathlib import Path

import msgspec

from tests.deploy.support.compose.deployment import Deployment
from tests.support import resource_usage
from tests.support.resource_usage import Usage


def children_by_parent(deployment: Deployment, service: str) -> dict[int, list[int]]:
    """Return the children of each process, in ascending order."""
    # grep fails if a process ends while it runs, but it still prints the others.
    listing = deployment.execute(service, "sh", "-c", "grep -s ^PPid: /proc/[0-9]*/status; true").stdout
    children = defaultdict(list)
    for line in listing.splitlines():
        pid = int(line.split("/")[2])
        parent = int(line.split()[-1])
        children[parent].append(pid)
    return defaultdict(list, {parent: sorted(pids) for parent, pids in children.items()})


def service_pids(deployment: Deployment, service: str) -> set[int]:
    """Return PID 1 and its descendants. Health checks and other commands that the engine runs are not among them."""
    children = children_by_parent(deployment, service)
    tree = [1]
    for pid in tree:
        tree += children[pid]
    return set(tree)


def measure(deployment: Deployment, service: str, pids: set[int]) -> Usage:
    script = Path(resource_usage.__file__).read_text()
    script += f"\nprint(msgspec.json.encode(measure({sorted(pids)})).decode())"
    return msgspec.json.decode(deployment.execute(service, "python", "-", input=script).stdout, type=Usage)


def disk_megabytes(deployment: Deployment, service: str, directory: str) -> float:
    # du fails if a file disappears while it runs, but it still prints the total.
    return int(deployment.execute(service, "du", "-sk", directory, check=False).stdout.split()[0]) / 1024
