"""The HTTP client with which `fastcore kv` subcommands call a node's control plane."""

import argparse
import http.client
import json
import ssl
from contextlib import closing
from typing import Any

import msgspec

from fastcore_services.cli.commands.common import flags
from fastcore_services.cli.kv.node_directory import read_settings
from fastcore_services.common.config.referenced_files import describe_error
from fastcore_services.common.config.tls import Tls
from fastcore_services.common.control.client import connect, pinned_context
from fastcore_services.common.control.guard import bearer_header
from fastcore_services.common.runtime.exits import FAILED, NO_INPUT, UNAVAILABLE, CommandError
from fastcore_services.kv.cluster.view import ClusterView

TIMEOUT = 15.0
"""The HTTP request timeout in seconds. It is longer than the node's internal timeout, so that the node's error arrives
first.
"""


def add_node_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags that select a node's control plane to a subcommand's parser.

    --config and --control have no default, so that they do not overwrite values given before the subcommand's name.
    """
    parser.add_argument(
        "-c", "--config", metavar="FILE", default=argparse.SUPPRESS, help="config file of any node in the cluster"
    )
    parser.add_argument(
        "--control",
        metavar="ADDRESS",
        default=argparse.SUPPRESS,
        help="address of a node's control plane (127.0.0.1:6381)",
    )
    parser.add_argument("--tls", action="store_true", help="use HTTPS (the default if the settings have control_tls)")
    parser.add_argument(
        "--ca", metavar="FILE", help="PEM file of trusted CAs (the certificate in the settings, or the system's CAs)"
    )
    parser.add_argument("--cert", metavar="FILE", help="PEM file with a client certificate and its key")


class ControlClient:
    """An HTTP client for a KV node's admin API. The node's address comes from the flags or the config file."""

    def __init__(self, arguments: argparse.Namespace):
        settings = read_settings(arguments.config, flags(arguments))
        self._address = settings.control
        self._token = settings.control_token or settings.password
        try:
            self._tls = _tls_context(arguments, settings.control_tls)
        except (OSError, ValueError) as error:
            raise CommandError(f"cannot load the TLS certificates: {describe_error(error)}", NO_INPUT) from None

    def cluster(self) -> ClusterView:
        """Fetch the node's view of the cluster."""
        try:
            return msgspec.convert(self.request("GET", "/cluster"), ClusterView, str_keys=True)
        except msgspec.ValidationError as error:
            raise CommandError(
                f"cannot read the node's status ({error}); use the same version of fastcore as the node"
            ) from None

    def request(self, method: str, path: str, payload: Any = None) -> Any:
        """Send a request to the node's admin API, and return the decoded JSON response.

        Raises CommandError if the node is unreachable or responds with an error.
        """
        headers = {"Content-Type": "application/json", "Host": "localhost"}
        if self._token:
            headers["Authorization"] = bearer_header(self._token.get_secret_value())
        try:
            with closing(connect(self._address, TIMEOUT, self._tls)) as connection:
                connection.request(method, path, json.dumps(payload or {}) if method == "POST" else None, headers)
                response = connection.getresponse()
                body = response.read()
        except (OSError, http.client.HTTPException) as error:
            reason = getattr(error, "strerror", None) or error
            raise CommandError(
                f"cannot reach the control plane at {self._address}: {reason}; select a running node with -c FILE "
                "or --control HOST:PORT",
                UNAVAILABLE,
            ) from None
        if response.status == 400 and b"HTTPS" in body and self._tls is None:
            raise CommandError(
                f"{self._address} requires HTTPS: pass --tls, --ca FILE, or the node's config file with -c", UNAVAILABLE
            )
        document = json.loads(body) if "json" in (response.getheader("Content-Type") or "") else {}
        if response.status == 404 and path in ("/cluster", "/cluster/bootstrap"):
            raise CommandError(f"{self._address}: this node is standalone, but the command requires a cluster", FAILED)
        if response.status >= 400:
            detail = document.get("detail") or f"{self._address}: {response.status} {response.reason}"
            raise CommandError(detail, UNAVAILABLE if response.status == 503 else FAILED)
        return document


def _tls_context(arguments: argparse.Namespace, server: Tls | None) -> ssl.SSLContext | None:
    """Return the TLS context for connecting to a node's control plane, or None for plain HTTP.

    `server` is the `control_tls` setting from the node's config file, if any. Its certificates are the default for --ca
    and, if the node requires a client certificate, for --cert.
    """
    if server is None and not (arguments.tls or arguments.ca or arguments.cert):
        return None
    context = pinned_context(server) if server and not arguments.ca else ssl.create_default_context(cafile=arguments.ca)
    if arguments.cert:
        context.load_cert_chain(arguments.cert)
    elif server and server.requires_client_certificate():
        own = server.all_certificates()[0]
        context.load_cert_chain(own.file, own.key)
    return context
