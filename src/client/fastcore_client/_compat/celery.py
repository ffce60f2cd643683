"""Uses of the internals of Celery and kombu. The tests run them on Celery 5.3 and on the newest release.

kombu imports this module while it is being imported itself, so each function imports what it needs.
"""

import multiprocessing.util
from collections.abc import Callable, Iterator
from typing import Any


def register_transport(scheme: str, path: str) -> None:
    """Make kombu use the class at `path` for URLs with this scheme. It refuses a class's path in the URL itself."""
    from kombu.transport import TRANSPORT_ALIASES

    TRANSPORT_ALIASES[scheme] = path


def applications() -> Iterator[Any]:
    """Yield this thread's current application, and then the others of this process."""
    from celery import _state

    yield _state.get_current_app()
    yield from list(_state._get_active_apps())


def find_task(app: Any, name: str) -> Any:
    """Return the registered task of this name, or None. Unlike `app.tasks`, this does not finalize the application."""
    return app._tasks.get(name)


def set_up_worker(app: Any, hostname: str) -> None:
    """Make `app` the default application, and keep a task's own `__call__` from hiding its request."""
    from celery.app import trace

    trace.setup_worker_optimizations(app, hostname)


def set_up_process(blocks_on_results: bool) -> None:
    """Prepare a process that was forked to run tasks. If `blocks_on_results`, a task may not wait for another."""
    from celery import _state

    # Celery, kombu and some result backends drop their inherited connections through these callbacks.
    multiprocessing.util._run_after_forkers()  # type: ignore[attr-defined]
    _state._set_task_join_will_block(blocks_on_results)


def name_pool_process(index: int) -> None:
    """Give this process the name and index of a child of Celery's pool, by which applications choose a GPU."""
    from billiard import current_process

    process = current_process()
    process.name = f"ForkPoolWorker-{index + 1}"
    process.index = index


def current_task_stack() -> Any:
    """Return the stack whose top is `celery.current_task`. Each thread has its own content."""
    from celery import _state

    return _state._task_stack


def build_tracer(task: Any, app: Any, hostname: str) -> Callable[[Any], tuple[Any, Any, Any]]:
    """Return a function that runs a Request of `task`, with its signals, hooks, result and canvas.

    That function returns the task's result or ExceptionInfo, the run time, and the exception that ended it, if any.
    """
    from celery.app import trace

    # The function is looked up in its module now, because Sentry's integration replaces it there.
    trace_task = trace.build_tracer(task.name, task, app.loader, hostname, app=app)
    task.__trace__ = trace_task

    def run(request: Any) -> tuple[Any, Any, Any]:
        result, info, seconds, _ = trace_task(request.id, request.args, request.kwargs, _context_fields(request))
        return result, seconds, None if info is None else info.retval

    return run


def _context_fields(request: Any) -> dict[str, Any]:
    """Return the attributes of `task.request` for a worker's Request."""
    _, _, canvas = request.message.payload
    fields: dict[str, Any] = request.request_dict
    fields["is_eager"] = False
    fields.update(canvas or {})
    return fields


def context_of(request: Any) -> Any:
    """Return what `task.request` is while the tracer runs a worker's Request."""
    from celery.app.task import Context

    return Context(_context_fields(request), called_directly=False)


def report_failure(request: Any, error: Exception) -> Any:
    """Report a failure as the tracer does: to the backend, the error callbacks, the hooks and the signal.

    Call it while `error` is being handled. Returns its ExceptionInfo.
    """
    from celery import states
    from celery.app import trace

    task = request.task
    task.push_request(_context_fields(request), called_directly=False)
    try:
        exception_info = trace.TraceInfo(states.FAILURE, error).handle_error_state(task, task.request)
        task.after_return(states.FAILURE, error, request.id, request.args, request.kwargs, exception_info)
    finally:
        task.pop_request()
    return exception_info


def report_revocation(request: Any, is_terminated: bool, signal_number: int | None) -> None:
    """Store the state REVOKED, end the task's part in a chord, and send the signal `task_revoked`."""
    reason = "terminated" if is_terminated else "revoked"
    request._announce_revoked(reason, is_terminated, signal_number, False)


def wrap_body(task: Any, wrap: Callable[[Callable[..., Any]], Callable[..., Any]]) -> None:
    """Replace the task's own function with `wrap` of it. That happens inside `autoretry_for`, which thus sees it."""
    name = "_orig_run" if hasattr(task, "_orig_run") else "run"
    setattr(task, name, wrap(getattr(task, name)))


def allow_another_call(task: Any) -> None:
    """Let the next `Task.__call__` use the current request, as the first one in each attempt does."""
    task.request._protected = 0


def has_chord_in_redis(backend: Any, group_id: str) -> bool:
    """Return whether Redis has results of a chord's members. They are deleted when its body has been sent."""
    return bool(backend.client.exists(backend.get_key_for_group(group_id, ".j")))


def prepare_recount_in_redis(backend: Any, member: Any, state: str, result: Any) -> None:
    """Make the next count of a chord's member add no second result, and send the body if the chord is complete."""
    client = backend.client
    results, counted, claim = (backend.get_key_for_group(member.group, suffix) for suffix in (".j", ".d", ".c"))

    def is_earlier(entry: bytes) -> bool:
        return bool(backend.decode(entry)[1] == member.id)

    # One transaction, because another member may be reading the results.
    with client.pipeline() as transaction:
        if backend._chord_zset:
            index = "+inf" if member.group_index is None else member.group_index
            later = backend.encode([1, member.id, state, backend.encode_result(result, state)])
            for entry in filter(is_earlier, client.zrangebyscore(results, index, index)):
                transaction.zrem(results, entry)
                transaction.zadd(results, {later: index})
        elif not client.exists(counted):  # With that key, Celery skips a member that it has counted.
            for entry in filter(is_earlier, client.lrange(results, 0, -1)):
                transaction.lrem(results, 1, entry)
        transaction.delete(claim)  # The right to send the body may belong to a dead process.
        transaction.execute()
