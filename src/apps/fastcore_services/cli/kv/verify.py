"""`fastcore kv verify`: compare the checksums of all replicas now."""

import argparse
import time
from collections.abc import Callable
from typing import Any

import msgspec

from fastcore_client._shared.exits import FAILED, OK, UNAVAILABLE, CommandError
from fastcore_services.cli.commands.common import command
from fastcore_services.cli.kv.control_client import ControlClient, add_node_flags
from fastcore_services.kv.cluster.checksums import ADVICE, Mismatch
from fastcore_services.kv.cluster.view import ClusterView

POLL_SECONDS = 0.1
RETRY_SECONDS = 3.0
"""Seconds before a checksum request is first retried.

Retries are needed because a replica ignores the request while it writes a snapshot. The delay doubles each time, so
that replicas with many keys have time to compute their checksums.
"""
EXAMPLES = """\
  fastcore kv verify                     the cluster of the node on this machine
  fastcore kv verify -c kv.yaml --json   print every replica's checksum

The replicas of a group compute a checksum of their keys at the same log index, while they serve clients.
Exit status: 0 if all replicas match, 1 if some differ, 69 if some did not report in time."""

Results = dict[int, tuple[int, dict[int, str]]]
"""The replicas' checksums, as {Raft group number: (log index at which they were computed, {node ID: checksum})}."""


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `verify` subcommand."""
    parser = command(subparsers, "verify", "Check that all replicas hold the same data.", EXAMPLES)
    add_node_flags(parser)
    parser.add_argument("--timeout", type=float, default=60.0, metavar="SECONDS", help="how long to wait (60)")
    parser.add_argument("--json", action="store_true", help="print the checksums as JSON")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Run `fastcore kv verify` and return its exit status."""
    control = ControlClient(arguments)
    control.cluster()  # Called only for its error: it fails with a clear message if the node is not part of a cluster.
    results, missing = collect_checksums(control.request, arguments.timeout)
    mismatches = []
    for number, (index, checksums) in results.items():
        if len(set(checksums.values())) > 1:
            mismatches.append(Mismatch(number, index, checksums))
    if arguments.json:
        groups = [{"group": i, "index": index, "checksums": values} for i, (index, values) in sorted(results.items())]
        print(msgspec.json.encode(groups).decode())
    elif mismatches:
        print(*(f"Replicas differ in {mismatch.describe()}" for mismatch in mismatches), ADVICE, sep="\n")
    elif not missing:
        print(f"All replicas of {len(results)} groups match.")
    if missing and not mismatches:
        message = f"not all replicas of {len(missing)} group(s) reported a checksum in time: see `fastcore kv status`"
        raise CommandError(message, UNAVAILABLE)
    return FAILED if mismatches else OK


def collect_checksums(call: Callable[..., Any], timeout: float) -> tuple[Results, list[int]]:
    """Request new checksums from all replicas, and wait up to `timeout` seconds for them.

    Args:
        call: Sends a request to the control plane, like `ControlClient.request`.

    Returns:
        The checksums of the Raft groups whose replicas have all reported, and the numbers of the remaining groups.
    """
    applied = call("POST", "/cluster/checksums", {})["applied"]
    # `pending` has the log index that each group had applied at the request. Only a checksum at a later index is new.
    pending = {int(number): index for number, index in applied.items()}
    results: Results = {}
    # Checksums are accumulated across polls by (group, log index), because the nodes report them at different times.
    seen: dict[tuple[int, int], dict[int, str]] = {}
    started = time.monotonic()
    retry_after = RETRY_SECONDS
    while pending:
        elapsed = time.monotonic() - started
        if elapsed >= timeout:
            break
        time.sleep(POLL_SECONDS)
        cluster = msgspec.convert(call("GET", "/cluster"), ClusterView, str_keys=True)
        for group in cluster.groups:
            replicas = {*group.voters, *group.learners}
            for node, (index, checksum) in group.checksums.items():
                checksum_by_node = seen.setdefault((group.number, index), {})
                checksum_by_node[node] = checksum
                is_requested = group.number in pending and index > pending[group.number]
                if is_requested and checksum_by_node.keys() >= replicas:
                    results[group.number] = index, checksum_by_node
                    del pending[group.number]
        # Ask again with backoff, because a replica ignores the request while it writes a snapshot.
        if pending and elapsed > retry_after:
            retry_after *= 2
            call("POST", "/cluster/checksums", {"groups": list(pending)})
    return results, sorted(pending)
