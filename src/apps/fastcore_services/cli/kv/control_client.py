"""The HTTP client with which `fastcore kv` subcommands call a node's control plane."""

import argparse
import json
from typing import Any

import msgspec

from fastcore_client._shared.exits import FAILED, CommandError
from fastcore_services.cli import control_client
from fastcore_services.cli.commands.common import add_control_flags, flags
from fastcore_services.cli.kv.node_directory import read_settings
from fastcore_services.common.clients.http import Response
from fastcore_services.kv.cluster.view import ClusterView


def add_node_flags(parser: argparse.ArgumentParser) -> None:
    """Add the flags that select a node's control plane to a subcommand's parser."""
    add_control_flags(
        parser, "config file of any node in the cluster", "address of a node's control plane (127.0.0.1:6381)"
    )


class ControlClient(control_client.ControlClient):
    """An HTTP client for a KV node's admin API. The node's address comes from the flags or the config file."""

    def __init__(self, arguments: argparse.Namespace):
        super().__init__(read_settings(arguments.config, flags(arguments)), arguments, "node")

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
        with self.open(method, path, payload) as stream, self._reaching():
            return json.loads(stream.read() or "{}")

    def _error(self, path: str, response: Response) -> CommandError:
        if response.status == 404 and path in ("/cluster", "/cluster/bootstrap"):
            return CommandError(f"{self._address}: this node is standalone, but the command requires a cluster", FAILED)
        return super()._error(path, response)
