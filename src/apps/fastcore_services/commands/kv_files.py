"""The folder of a node: settings, secrets and keys, as `fastcore kv init`, `join` and `cluster` write it."""

import json
import secrets
import socket
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from fastcore_services.exits import CONFIG, CommandError
from fastcore_services.kv.clustered import bootstrap_local
from fastcore_services.kv.config import checked
from fastcore_services.settings import InvalidSettings

PEERS_SECRET = "peers.secret"  # noqa: S105  names of files
CLIENTS_SECRET = "clients.secret"  # noqa: S105


def write_settings(file: Path, settings: Mapping[str, Any], comment: str = "") -> None:
    """JSON is YAML."""
    head = "".join(f"# {line}\n" for line in comment.splitlines())
    file.write_text(head + "".join(f"{key}: {json.dumps(value)}\n" for key, value in settings.items()))


def bootstrap_nodes(files: Sequence[Path]) -> str:
    """Create a cluster from the nodes with these new settings files, and return its ID."""
    try:
        return bootstrap_local([settings for file in files if (settings := checked(str(file)).settings)])
    except InvalidSettings as error:
        raise CommandError(str(error), CONFIG) from None
    except OSError as error:
        raise CommandError(f"{error.filename}: {error.strerror}", CONFIG) from None


def write_secret(file: Path, secret: str = "") -> Path:
    """For nobody else's eyes. A new one if none is given."""
    file.touch(0o600)
    file.write_text((secret or secrets.token_urlsafe(32)) + "\n")
    return file.resolve()


def free_ports(host: str, count: int, usual: tuple[int, ...] = ()) -> list[int]:
    """Ports that are free now: the usual ones if all of them are."""
    for wanted in (usual, (0,) * count):
        with ExitStack() as held:
            try:
                return [held.enter_context(_listening(host, port)).getsockname()[1] for port in wanted or (0,) * count]
            except OSError:
                continue
    raise OSError(f"{host}: no free ports")


def _listening(host: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return socket.create_server((host, port), family=family)
