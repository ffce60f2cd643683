"""Executes the commands of `app.control` and `celery inspect` in the calling process, because no worker listens."""

import time
from collections.abc import Callable
from typing import Any

from kombu.matcher import match
from kombu.utils.functional import maybe_list

from fastcore_client.celery import revocation
from fastcore_client.celery.errors import USE_OUR_WORKER, UnsupportedError
from fastcore_client.celery.nodes import Node, list_nodes
from fastcore_client.client import Client

POLL_SECONDS = 0.05

INSPECTIONS: dict[str, Callable[[Node, dict[str, Any]], Any]] = {
    "ping": lambda node, arguments: node.ping(),
    "stats": lambda node, arguments: node.stats(),
    "active": lambda node, arguments: node.active(bool(arguments.get("safe"))),
    "reserved": lambda node, arguments: node.reserved(),
    "scheduled": lambda node, arguments: node.scheduled(),
    "active_queues": lambda node, arguments: node.active_queues(),
    "registered": lambda node, arguments: node.registered(),
    "query_task": lambda node, arguments: node.query_task(maybe_list(arguments["ids"])),
    # Applications call this to skip revoked tasks among the scheduled ones. Here, those are deleted.
    "revoked": lambda node, arguments: [],
}

_RESIZE = "start the worker with --autoscale or another --concurrency"
_SELECT_QUEUES = "pause or resume the queue in the web console, or start the worker with --queue"
_WATCH = "watch tasks in the web console or through its metrics"
ALTERNATIVES = {
    "add_consumer": _SELECT_QUEUES,
    "autoscale": _RESIZE,
    "cancel_consumer": _SELECT_QUEUES,
    "disable_events": _WATCH,
    "enable_events": _WATCH,
    "pool_grow": _RESIZE,
    "pool_restart": "send SIGHUP to the worker",
    "pool_shrink": _RESIZE,
    "rate_limit": "set the task's rate_limit, or limit its queue in the web console",
    "revoke_by_stamped_headers": "revoke the tasks by their ids",
    "shutdown": "send SIGTERM to the worker",
    "time_limit": "set the task's time_limit and soft_time_limit",
}


def execute(client: Client, request: dict[str, Any], deadline: float) -> list[dict[str, Any]]:
    """Execute the body of a broadcast, and return the reply of each node, as `{name: reply}`.

    Args:
        deadline: The Unix time until which the caller waits for replies.

    Raises:
        UnsupportedError: The command has no equivalent.
        TasksError: The broker has not answered.
    """
    command = request["method"]
    arguments = request.get("arguments") or {}
    if command in ("revoke", "terminate"):
        task_ids = list(maybe_list(arguments["task_id"]) or ())
        revocation.revoke(client, task_ids, terminate=command == "terminate" or bool(arguments.get("terminate")))
        reply = {"ok": f"tasks {task_ids} flagged as revoked"}
        nodes = _addressed_nodes(client, request) if request.get("reply_to") else []
        return [{node.name: reply} for node in nodes]
    if command in INSPECTIONS:
        # A node whose only process is being replaced is absent for a moment.
        while not (nodes := _addressed_nodes(client, request)) and time.time() < deadline:
            time.sleep(POLL_SECONDS)
        return [{node.name: INSPECTIONS[command](node, arguments)} for node in nodes]
    if command == "hello":  # Celery's worker sends this when it starts.
        raise UnsupportedError(USE_OUR_WORKER)
    alternative = ALTERNATIVES.get(command, f"it supports revoke, terminate, {', '.join(INSPECTIONS)}")
    raise UnsupportedError(f"a fastcore:// broker does not support the remote command {command!r}; {alternative}")


def _addressed_nodes(client: Client, request: dict[str, Any]) -> list[Node]:
    nodes = list_nodes(client)
    if request.get("destination"):
        return [node for node in nodes if node.name in request["destination"]]
    if request.get("pattern") and request.get("matcher"):
        return [node for node in nodes if match(node.name, request["pattern"], request["matcher"])]
    return nodes
