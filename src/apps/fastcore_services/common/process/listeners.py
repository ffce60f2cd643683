"""Verifies a service's addresses before it starts, and assigns gunicorn's listeners to them afterwards.

Probing first turns a taken port into one clear message; gunicorn would retry for five seconds and exit with status 1.
The probe closes its sockets, because handing them over as fd:// would break USR2, and HUP with changed addresses.
"""

import contextlib
import errno
import itertools
import logging
import os
import socket
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

from gunicorn.arbiter import Arbiter
from gunicorn.config import Config
from gunicorn.sock import create_sockets

from fastcore_client._shared.exits import NO_INPUT, NO_PERMISSION, UNAVAILABLE, CommandError
from fastcore_client._shared.units import Address
from fastcore_services.common.config.addresses import collide

BACKLOG = 4096  # The listen backlog. The kernel caps it at net.core.somaxconn.

log = logging.getLogger("fastcore")


def probe(addresses: Iterable[Address]) -> None:
    """Raise CommandError unless this process can currently listen on all `addresses` at once."""
    resolved: list[Address] = []
    for address in addresses:
        if address.path:
            _probe_path(address)
            continue
        bound = _probe_port(address)
        # Each probe closes its socket, so the kernel cannot detect collisions among these addresses.
        if address.port and any(collide(bound, earlier) for earlier in resolved):
            raise bind_error(address, OSError(errno.EADDRINUSE, ""))
        resolved.append(bound)


def probe_added(wanted: Iterable[Address], held: Sequence[Address]) -> None:
    """Raise CommandError if an address in `wanted` cannot be bound, skipping the already bound addresses in `held`."""
    added = [address for address in wanted if address not in held]
    try:
        probe(added)
    except CommandError:
        # If this service's own listener is in the way, say so instead of reporting an address in use.
        for new, old in itertools.product(added, held):
            if collide(new, old):
                message = f"changing {old} to {new} needs a restart, because the addresses overlap"
                raise CommandError(message, UNAVAILABLE) from None
        raise


def bind(address: Address, options: Config) -> Any:
    """Listen on `address`, and return gunicorn's wrapper for the socket. Raises CommandError if binding fails.

    The socket gets the same options as the listeners opened at start-up. A Unix socket's file gets the umask and
    the owner in `options`.
    """
    cfg = Config()
    cfg.set("bind", [str(address)])
    cfg.set("backlog", BACKLOG)
    cfg.set("umask", options.umask)
    is_root = os.geteuid() == 0  # Only root can give the file to another user.
    cfg.set("user", options.uid if is_root else os.geteuid())
    cfg.set("group", options.gid if is_root else os.getegid())
    try:
        (listener,) = create_sockets(cfg, log)
    except SystemExit:  # gunicorn has logged the reason.
        raise CommandError(
            f"cannot listen on {address}; see the preceding log lines for the cause", UNAVAILABLE
        ) from None
    return listener


def is_inherited() -> bool:
    """Return whether the listeners are inherited from systemd or from a master that is being upgraded (USR2)."""
    return "GUNICORN_FD" in os.environ or os.environ.get("LISTEN_PID") == str(os.getpid())


def _probe_port(address: Address) -> Address:
    """Raise CommandError if a TCP address cannot be bound, and otherwise return it with its host name resolved.

    The socket never listens, because a script that waits for the port would take that for the start of the service.
    """
    family = socket.AF_INET6 if ":" in address.host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as sock:
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind((address.host, address.port))
        except OSError as error:
            raise bind_error(address, error) from None
        ip, *_ = sock.getsockname()
        return Address(ip, address.port)


def _probe_path(address: Address) -> None:
    """Raise CommandError if a Unix socket cannot be bound. A stale socket file is allowed; gunicorn replaces it."""
    path = Path(address.path)
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
        if client.connect_ex(str(path)) == 0:
            raise bind_error(address, OSError(errno.EADDRINUSE, ""))
    try:
        if path.exists() and not path.is_socket():
            raise CommandError(f"{address}: the path exists and is not a socket", UNAVAILABLE)
        if not path.parent.is_dir():
            raise bind_error(address, OSError(errno.ENOENT, ""))
    except PermissionError as error:
        raise bind_error(address, error) from None
    if not os.access(path.parent, os.W_OK | os.X_OK):
        raise bind_error(address, OSError(errno.EACCES, ""))


def bind_error(address: Address, error: OSError) -> CommandError:
    """Convert an error from bind() to a CommandError with a readable message and an exit status."""
    if isinstance(error, socket.gaierror):
        return CommandError(f"{address}: the host name cannot be resolved ({error.strerror})", UNAVAILABLE)
    match error.errno:
        case errno.EADDRINUSE:
            return CommandError(
                f"{address} is in use{_describe_owner(address)}: stop that process or choose another address",
                UNAVAILABLE,
            )
        case errno.EACCES | errno.EPERM if not address.path and address.port < 1024:
            needed = "ports below 1024 need root, CAP_NET_BIND_SERVICE or a lower net.ipv4.ip_unprivileged_port_start"
            return CommandError(f"no permission to listen on {address}: {needed}", NO_PERMISSION)
        case errno.EACCES | errno.EPERM:
            return CommandError(f"no permission to listen on {address}", NO_PERMISSION)
        case errno.EADDRNOTAVAIL:
            return CommandError(f"{address}: this machine has no such address", UNAVAILABLE)
        case errno.ENOENT:
            return CommandError(f"{address}: its directory does not exist", NO_INPUT)
    return CommandError(f"cannot listen on {address}: {error.strerror}", UNAVAILABLE)


def _describe_owner(address: Address) -> str:
    """Return text such as " by nginx (pid 42)" for the process on `address`, or "" if /proc does not show it."""
    links = {f"socket:[{inode}]" for inode in _listening_inodes(address)}
    if not links:
        return ""
    for process in Path("/proc").glob("[0-9]*"):
        try:
            for entry in (process / "fd").iterdir():
                if str(entry.readlink()) in links:
                    name = (process / "comm").read_text().strip()
                    return f" by {name} (pid {process.name})"
        except OSError:
            continue
    return ""


def _listening_inodes(address: Address) -> set[str]:
    """Return the inodes of the sockets that listen on this port or path. State 0A in /proc/net/tcp is LISTEN."""
    inodes = set()
    tables = ("unix",) if address.path else ("tcp", "tcp6")
    for table in tables:
        try:
            lines = (Path("/proc/net") / table).read_text().splitlines()[1:]
        except OSError:
            continue
        for columns in map(str.split, lines):
            if address.path:
                if columns[-1] == address.path:
                    inode = columns[6]
                    inodes.add(inode)
                continue
            _, local_address, _, state, _, _, _, _, _, inode, *_ = columns
            _, _, hex_port = local_address.rpartition(":")
            if state == "0A" and int(hex_port, 16) == address.port:
                inodes.add(inode)
    return inodes


def bound_address(listener: socket.socket) -> Address:
    """Return the address that a listener is bound to. An abstract Unix socket has a path that starts with `@`."""
    name = listener.getsockname()
    if isinstance(name, bytes):
        return Address("", 0, f"@{os.fsdecode(name[1:])}")
    if isinstance(name, str):
        return Address("", 0, str(Path(name).absolute()))
    host, port, *_ = name
    return Address(host, port)


def assign_addresses(listeners: Iterable[socket.socket], addresses: Iterable[Address]) -> dict[socket.socket, Address]:
    """Map each listening socket to its configured address. Exit the process if a socket matches no address.

    Sockets and settings can disagree when the sockets come from systemd or from a master that is being upgraded.
    """
    unused = {bound_address(listener): listener for listener in listeners}
    assigned = {}
    unmatched = []
    for address in addresses:
        if listener := unused.pop(address, None):
            assigned[listener] = address
        else:
            unmatched.append(address)
    # Loopback addresses choose first, because they accept only loopback sockets.
    for address in sorted(unmatched, key=lambda address: not address.is_loopback):
        if substitute := _find_substitute(address, unused):
            assigned[unused.pop(substitute)] = address
        else:
            log.error(
                "the configured address %s is not served: systemd or the previous gunicorn master passed no "
                "socket for it",
                address,
            )
    if unused:
        log.critical(
            "systemd or the previous master passed a socket that the settings do not name: %s",
            ", ".join(map(str, unused)),
        )
        sys.exit(Arbiter.WORKER_BOOT_ERROR)
    return assigned


def _find_substitute(address: Address, bound: Iterable[Address]) -> Address | None:
    """Return the address in `bound` that has the same port as the configured `address`, or None.

    This matches a setting whose host is spelled differently from the socket's, such as a host name or another wildcard.
    """
    candidates = [other for other in bound if address.port and other.port == address.port]
    # If the configured address is loopback, accept only loopback sockets in its place. The service may not require
    # authentication on that address, so a public socket would expose it.
    if address.is_loopback:
        candidates = [other for other in candidates if other.is_loopback]
    if len(candidates) > 1:  # Prefer the socket on the IP address that the configured host resolves to.
        with contextlib.suppress(OSError):
            host = socket.gethostbyname(address.host)
            candidates.sort(key=lambda other: other.host != host)
    return candidates[0] if candidates else None
