"""Keeps a chord correct although its members run at least once.

Celery counts each finished member in the result backend, and the member that completes the count sends the body. A
process can die anywhere in between, and its job then runs again. So a second count of a member must add nothing, or the
body would start without some results, but it must still send the body if that is due, or the body would be lost.
"""

import functools
import uuid
from collections.abc import Callable
from typing import Any

from celery import signature
from celery.result import GroupResult

from fastcore_client._compat import celery as internals
from fastcore_client.celery.successors import sending_body_of

Count = Callable[[], None]
"""Counts a member as the backend does."""


def guard(backend: Any) -> None:
    """Make it safe to start a chord, or to count a member, twice through this instance of a result backend."""
    if "on_chord_part_return" in vars(backend):
        return
    count_once = _way_of_counting(backend)
    own_count = backend.on_chord_part_return

    def on_chord_part_return(request: Any, state: str, result: Any, **options: Any) -> None:
        count = functools.partial(own_count, request, state, result, **options)
        if count_once is None or not request.group:
            count()
        else:
            count_once(backend, request, state, result, count)

    backend.on_chord_part_return = on_chord_part_return
    if count_once in (_count_in_django, _count_in_counter):
        backend.apply_chord = functools.partial(_create_counter_once, backend, backend.apply_chord)


def _way_of_counting(backend: Any) -> Callable[[Any, Any, str, Any, Count], None] | None:
    """Return None for a backend that counts nothing, because a task polls it for the members' results."""
    if _is_from(backend, "celery.backends.redis"):
        return _count_in_redis
    if _is_django_database(backend):
        return _count_in_django
    return _count_in_counter if getattr(backend, "implements_incr", False) else None


def _is_from(backend: Any, module: str) -> bool:
    return any(kind.__module__ == module for kind in type(backend).__mro__)


def _is_django_database(backend: Any) -> bool:
    return _is_from(backend, "django_celery_results.backends.database")


def _count_in_redis(backend: Any, member: Any, state: str, result: Any, count: Count) -> None:
    """Redis collects the results, so a later one can take the place of the earlier.

    Until the body has been sent, a hash has the members that have begun to count, and an id for this run of the chord.
    """
    if getattr(member, "subtask_type", None) == "group":
        # Celery counts a group behind a failed step as one member. That cannot complete the chord, and after a retry of
        # the step, it would be one too many.
        return
    key = backend.get_key_for_group(member.group, ".fastcore")
    with backend.client.pipeline() as transaction:
        transaction.hsetnx(key, _name_of(member), 1)
        transaction.hsetnx(key, "run", uuid.uuid4().hex)
        transaction.hget(key, "run")
        if seconds := getattr(backend, "chord_expires", backend.expires):
            transaction.expire(key, seconds)
        is_first, _, run, *_ = transaction.execute()
    if not is_first:
        internals.prepare_recount_in_redis(backend, member, state, result)
    with sending_body_of(f"{member.group}.{run!r}"):
        count()
    if not internals.has_chord_in_redis(backend, member.group):
        backend.delete(key)


def _count_in_counter(backend: Any, member: Any, _state: str, _result: Any, count: Count) -> None:
    """A plain counter cannot tell whether an earlier attempt has reached it, so Celery's polling task takes over."""
    key = backend.get_key_for_group(member.group, f".{_name_of(member)}")
    if not backend.get(key):
        backend.set(key, "1")  # It expires with the results.
        with sending_body_of(member.group):
            count()
    elif (members := GroupResult.restore(member.group, backend=backend)) is not None:
        backend.fallback_chord_unlock(members, signature(member.chord, app=backend.app))


def _name_of(member: Any) -> str:
    """Return what identifies a member in its chord. A frozen signature can be in it twice, with one task id."""
    return f"{member.id}.{member.group_index}"


def _count_in_django(backend: Any, member: Any, _state: str, _result: Any, count: Count) -> None:
    """The counter runs down to zero. Extra counts are harmless if its last step waits until all members have finished.

    The backend's own last step would delete the counter before it sends the body.
    """
    from django.db import router, transaction
    from django_celery_results.backends.database import trigger_callback
    from django_celery_results.models import ChordCounter

    with transaction.atomic(using=router.db_for_write(ChordCounter)):
        counter = ChordCounter.objects.select_for_update().filter(group_id=member.group).first()
        if counter is None:
            return
        if counter.count > 1:
            count()
            return
    # The application's error callbacks must not run in that transaction.
    members = counter.group_result(app=backend.app)
    if members.ready():
        with sending_body_of(f"{member.group}.{counter.pk}"):
            trigger_callback(backend.app, signature(member.chord, app=backend.app), members)
        counter.delete()


def _create_counter_once(backend: Any, create: Callable[..., None], header: Any, body: Any, **options: Any) -> None:
    """A second counter would be refused, or would forget the members that have finished."""
    group_id, _ = header
    if not _has_counter(backend, group_id):
        create(header, body, **options)


def _has_counter(backend: Any, group_id: str) -> bool:
    if not _is_django_database(backend):
        return GroupResult.restore(group_id, backend=backend) is not None
    from django_celery_results.models import ChordCounter

    return bool(ChordCounter.objects.filter(group_id=group_id).exists())
