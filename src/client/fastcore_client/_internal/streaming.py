"""Connects the attempts of jobs to their streams. The stream code is imported only when a job needs it."""

import sys

from fastcore_client._internal.failures import is_last_attempt
from fastcore_client.context import streaming_contexts
from fastcore_client.outcome import Done, Failed, Outcome


def end_stream(outcome: Outcome, *, is_accepted: bool = True) -> None:
    """End an attempt's stream if the job has ended too. Call this when the broker has stored the outcome.

    A page that learns of the end can thus fetch the job's result at once.

    Args:
        is_accepted: False if the attempt had lost its lease, so that its outcome does not count.
    """
    context = streaming_contexts.pop((outcome.jid, outcome.token), None)
    if context is None:
        return
    stream = context.open_stream()
    stream.release()
    if not is_accepted:
        return
    if context.cancelled:
        stream.end("cancelled")
    elif isinstance(outcome, Done):
        stream.end("success")
    elif isinstance(outcome, Failed) and is_last_attempt(context.job, outcome):
        stream.end("failed")


def flush_streams() -> None:
    """Send the remaining events of a process that exits without `atexit` handlers."""
    if sender := sys.modules.get("fastcore_client.realtime.sender"):
        sender.flush()
