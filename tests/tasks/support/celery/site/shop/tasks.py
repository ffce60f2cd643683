import contextlib
import functools
import os
import signal
import time
from pathlib import Path

from celery import Task, current_app, current_task, shared_task, signals, signature
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded
from celery.utils.log import get_task_logger
from celery.worker.request import Request

from shop.bases import Audited
from shop.journal import record, until, wait

log = get_task_logger(__name__)


class OutOfStockError(Exception):
    pass


@signals.before_task_publish.connect
def add_header(sender, headers, body, routing_key, **_):
    headers["tenant"] = "acme"
    if sender.endswith("periodic"):
        record("periodic", "before_task_publish")
    if sender.endswith("audited"):
        record(headers["id"], "before_task_publish", sender, headers["task"], body[:2], routing_key)


@signals.task_prerun.connect
def on_prerun(task_id, task, args, **_):
    record(task_id, "task_prerun", task.name, args)


@signals.task_postrun.connect()
def on_postrun(task_id, state, retval, **_):
    record(task_id, "task_postrun", state, retval if state == "SUCCESS" else type(retval).__name__)


@signals.task_success.connect
def on_success(sender, result, **_):
    record(sender.request.id, "task_success", result)


@signals.task_retry.connect
def on_retry(request, reason, **_):
    record(request.id, "task_retry", reason.exc)


@signals.task_failure.connect
def on_failure(task_id, exception, **_):
    record(task_id, "task_failure", exception)


@signals.task_revoked.connect
def on_revoked(sender, request, terminated, expired, **_):
    record(request.id, "task_revoked", sender.name, terminated, expired)


START_SIGNALS = ("celeryd_init", "worker_init", "after_setup_logger", "worker_process_init", "worker_ready")
for name in (*START_SIGNALS, "worker_process_shutdown", "worker_shutdown"):
    getattr(signals, name).connect(functools.partial(lambda name, **_: record("worker", name), name), weak=False)


@shared_task
def add(x: str, y: str = 0) -> None:
    log.info("adding")
    return x + y


@shared_task(name="shop.echo", compression="zlib", acks_late=True)
def echo(*args, **kwargs):
    return [repr(args), repr(kwargs), args]


@shared_task
def total(numbers):
    return sum(numbers)


@shared_task
def note(subject, event):
    record(subject, event)


@shared_task
def note_result(result, subject):
    record(subject, "called", result)


@shared_task
def note_error(request, exc, traceback, subject):
    record(subject, "errback", request.id, type(exc).__name__)


@shared_task
def note_failed_id(task_id):
    record(task_id, "errback with the id")


@shared_task
def fail(*args):
    raise OutOfStockError(*args)


@shared_task
def fail_lookup():
    return {}["sku"]


@shared_task
def unserializable():
    return object()


@shared_task(ignore_result=True)
def unserializable_but_ignored():
    return object()


@shared_task(bind=True)
def describe(self, *_, **__):
    names = ("args", "kwargs", "retries", "called_directly", "is_eager", "task")
    request = self.request
    return {
        **{name: getattr(request, name, None) for name in names},
        "headers": {name: value for name, value in (request.headers or {}).items() if name in ("tenant", "locale")},
        "is_root": request.root_id == request.id,
        "is_current": current_task.request.id == request.id,
        "flavour": self.flavour,
    }


@shared_task(bind=True)
def routed_report(self):
    return self.request.delivery_info["routing_key"]


@shared_task
def unserved():
    pass


@shared_task
def annotated():
    pass


@shared_task(bind=True, base=Audited)
def audited(self, outcome):
    if outcome == "retry":
        if self.request.retries and not self.request.is_eager:
            # Celery stores RETRY after it has sent the next attempt, and could overwrite that attempt's FAILURE.
            wait(self.request.id, "on_retry")
        raise self.retry(exc=OutOfStockError("again"))
    if outcome == "fail":
        raise OutOfStockError("sku", 7)
    if outcome == "ignore":
        self.update_state(state="SKIPPED", meta={"why": "duplicate"})
        raise Ignore
    if outcome == "reject":
        raise Reject("no", requeue=False)
    return {"ok": (1, 2)}


@shared_task(bind=True)
def count_down(self, left, seen=()):
    if left:
        self.retry(args=[left - 1], kwargs={"seen": [*seen, self.request.retries]}, countdown=0)
    return seen


@shared_task(bind=True)
def swallow_retry(self):
    if not self.request.retries:
        try:
            self.retry(countdown=0)
        except Exception:
            raise Ignore from None
    return self.request.retries


@shared_task(autoretry_for=(LookupError,), dont_autoretry_for=(IndexError,), retry_kwargs={"countdown": 0})
def flaky(kind):
    raise {"key": KeyError, "index": IndexError, "value": ValueError}[kind](current_task.request.retries)


@shared_task(bind=True, autoretry_for=(OSError,), retry_backoff=1, retry_jitter=False, max_retries=1)
def backs_off(self):
    record(self.request.id, "attempt", time.time())
    raise OSError("down")


@shared_task(bind=True)
def hold(self, gate):
    """Report progress, and run until the file `gate` exists."""
    self.update_state(state="PROGRESS", meta={"done": 1, "text": "x" * 2000})
    until(Path(gate).exists)
    record(self.request.id, "finished")
    return "released"


@shared_task(track_started=True)
def hold_started(gate):
    until(Path(gate).exists)


@shared_task(soft_time_limit=0.3, time_limit=30)
def overrun(handles):
    try:
        time.sleep(30)
    except SoftTimeLimitExceeded:
        if not handles:
            raise
        time.sleep(2)  # Longer than the --cleanup-timeout of fastcore's worker.
        return "cleaned up"


@shared_task(soft_time_limit=0.3, time_limit=1)
def stubborn():
    while True:
        try:
            time.sleep(30)
        except SoftTimeLimitExceeded:
            record("stubborn", "soft")


@shared_task
def call_back(callback):
    return signature(callback).delay(5)


@shared_task
def now(*_):
    return time.time()


def with_user(function):
    @functools.wraps(function)
    def wrapper(user_id):
        return function(f"user {user_id}", "supplied")

    return wrapper


@shared_task
@with_user
def decorated(user, extra):
    return [user, extra]


class Multiply(Task):
    name = "shop.multiply"

    def run(self, x, y):
        return x * y


multiply = current_app.register_task(Multiply())


@shared_task(bind=True)
def retry_each(self, items):
    if self.request.retries:
        record("retry_each", *items)
    for item in () if self.request.retries else items:
        self.retry([[item]], countdown=0, throw=False)


@shared_task(bind=True, max_retries=1)
def resume(self, todo, done=()):
    """Change the request in every way that a retry takes over."""
    done = [*done, [todo.pop(0), self.request.retries, self.request.get("page")]]
    self.request.kwargs["done"] = done
    if todo:
        self.request.retries = 0
        raise self.retry(countdown=0, headers={"page": len(todo)})
    return done


@shared_task(bind=True)
def send_again(self, count):
    record("send_again", count)
    if count:
        self.apply_async((count - 1,), task_id=self.request.id)


@shared_task(bind=True)
def end_chain(self):
    self.request.chain = None


@shared_task(bind=True)
def large_state(self):
    self.update_state(state="PROGRESS", meta="x" * 100_000)


@shared_task(time_limit=1)
def swallow_time_limit():
    for _ in range(3):
        with contextlib.suppress(Exception):
            time.sleep(0.6)


@shared_task(bind=True)
def retry_when_told(self, name):
    record(name, "ran")
    until(Path(name).exists)
    raise self.retry(countdown=0)


@shared_task
def periodic():
    record("periodic", "ran")


@shared_task(throws=(LookupError,))
def sold_out():
    raise LookupError("sold out")


@shared_task
def measure(attachment):
    return len(attachment)


class WatchedRequest(Request):
    def on_timeout(self, soft, timeout):
        super().on_timeout(soft, timeout)
        record(self.id, "Request.on_timeout", soft, timeout)

    def on_failure(self, exc_info, *args, **kwargs):
        super().on_failure(exc_info, *args, **kwargs)
        record(self.id, "Request.on_failure", exc_info.type.__name__)


@shared_task(Request=WatchedRequest)
def die(how):
    if how == "exit":
        os._exit(3)
    os.kill(os.getpid(), signal.SIGKILL)


@shared_task(Request=WatchedRequest, time_limit=0.5)
def overstay():
    time.sleep(30)


@shared_task(rate_limit="5/s")
def throttled():
    return time.time()


@shared_task(bind=True, acks_late=True)
def reject_once(self):
    if not self.request.delivery_info["redelivered"]:
        raise Reject("again", requeue=True)
    return "redelivered"


@shared_task(bind=True)
def replaced(self, number):
    return self.replace(add.s(number, 1) | add.s(10))


@shared_task(bind=True)
def inspect_call(self, value):
    return [ascii(value), repr(self.request.get("locale")), len(self.request.id)]


@shared_task(bind=True)
def describe_route(self):
    return [self.request.delivery_info[name] for name in ("exchange", "routing_key")]
