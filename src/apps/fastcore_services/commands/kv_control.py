"""What commands ask a running node's control plane."""

import argparse
import http.client
import json
import os
import socket
from contextlib import closing
from typing import Any

import msgspec

from fastcore_services.commands.common import flags
from fastcore_services.control_guard import bearer_header
from fastcore_services.exits import CONFIG, FAILED, UNAVAILABLE, CommandError
from fastcore_services.kv.cluster.view import ClusterView
from fastcore_services.kv.config import CONFIG_VARIABLE, checked
from fastcore_services.readable import file_error
from fastcore_services.settings import InvalidSettings
from fastcore_services.settings_file import FileError
from fastcore_services.units import Address

SECONDS = 15.0
"""More than a node waits for the others."""


def add_node_flags(parser: argparse.ArgumentParser) -> None:
    """Which node to ask. Suppressed defaults: `fastcore kv` has these flags as well, and they may stand there."""
    parser.add_argument(
        "-c", "--config", metavar="FILE", default=argparse.SUPPRESS, help="the settings of any node of the cluster"
    )
    parser.add_argument(
        "--control",
        metavar="ADDRESS",
        default=argparse.SUPPRESS,
        help="or its control plane's address (127.0.0.1:6381)",
    )


class Control:
    """The control plane that the settings name."""

    def __init__(self, arguments: argparse.Namespace):
        try:
            settings = checked(arguments.config or os.environ.get(CONFIG_VARIABLE), flags(arguments)).settings
        except FileError as error:
            raise file_error(error) from None
        except InvalidSettings as error:
            raise CommandError(str(error), CONFIG) from None
        assert settings is not None
        self._address = settings.control
        self._token = settings.control_token or settings.password

    def cluster(self) -> ClusterView:
        return msgspec.convert(self.ask("GET", "/cluster"), ClusterView, str_keys=True)

    def ask(self, method: str, path: str, sent: Any = None) -> Any:
        """The answer's document. Raises CommandError with what the node says."""
        headers = {"Content-Type": "application/json", "Host": "localhost"}
        if self._token:
            headers["Authorization"] = bearer_header(self._token.get_secret_value())
        try:
            with closing(_connected(self._address)) as connection:
                connection.request(method, path, json.dumps(sent or {}) if method == "POST" else None, headers)
                answer = connection.getresponse()
                body = answer.read()
        except (OSError, http.client.HTTPException) as error:
            reason = getattr(error, "strerror", None) or error
            raise CommandError(
                f"{self._address}: {reason}: does a node run there? Name it by -c", UNAVAILABLE
            ) from None
        document = json.loads(body) if "json" in (answer.getheader("Content-Type") or "") else {}
        if answer.status == 404 and path == "/cluster":
            raise CommandError(f"{self._address}: this node stands alone", FAILED)
        if answer.status >= 400:
            raise CommandError(document.get("detail") or f"{self._address}: {answer.status} {answer.reason}", FAILED)
        return document


def _connected(address: Address) -> http.client.HTTPConnection:
    host = "127.0.0.1" if address.is_any or address.path else address.host
    connection = http.client.HTTPConnection(host, address.port or 80, timeout=SECONDS)
    if address.path:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(SECONDS)
        connection.sock.connect(address.path)
    return connection
