"""Counts a member of a chord once, although its job may be delivered again after the member has finished.

Celery stores a member's result, and then counts the member in the result backend. A process can die between these
steps or after them. Running the member again would then count it twice, and the chord's body would start too early.
"""

from typing import Any

from celery import states
from celery.result import GroupResult

from fastcore_client.context import Snooze

POLL_SECONDS = 2.0


def stored_outcome(request: Any) -> dict[str, Any] | None:
    """Return a task's `status` and `result` if the result backend says that it has succeeded or failed."""
    if request.ignore_result:
        return None
    try:
        meta: dict[str, Any] = request.task.backend.get_task_meta(request.id, cache=False)
    except (AttributeError, NotImplementedError):  # There is no result backend.
        return None
    return meta if meta["status"] in (states.SUCCESS, states.FAILURE) else None


def count_again(request: Any, context: Any, outcome: dict[str, Any]) -> None:
    """Count a finished member that may have been counted already. Raises Snooze while that could do harm.

    Redis keeps a set of results, so the same result counts once. A backend with a plain counter cannot tell, but once
    all members have finished, an additional count only starts the body that is due anyway.
    """
    backend = request.task.backend
    if _has_plain_counter(backend):
        members = _members(backend, request.group)
        if members is None:  # The body has been started.
            return
        if not members.ready():
            raise Snooze(POLL_SECONDS)
    backend.on_chord_part_return(context, outcome["status"], outcome["result"])


def _is_django_database(backend: Any) -> bool:
    return any(kind.__module__ == "django_celery_results.backends.database" for kind in type(backend).__mro__)


def _has_plain_counter(backend: Any) -> bool:
    return _is_django_database(backend) or getattr(backend, "implements_incr", False)


def _members(backend: Any, group_id: str) -> Any:
    """Return the results of a chord's members, or None if the backend no longer counts them."""
    if not _is_django_database(backend):
        return GroupResult.restore(group_id, backend=backend)
    from django_celery_results.models import ChordCounter

    counter = ChordCounter.objects.filter(group_id=group_id).first()
    return None if counter is None else counter.group_result(app=backend.app)
