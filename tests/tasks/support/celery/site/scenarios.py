"""Runs the scenarios that the arguments name, and writes what each has observed to observed.json."""

import copy
import enum
import json
import os
import sys
import time
import traceback
from collections import OrderedDict, namedtuple
from datetime import UTC, date, datetime, timedelta
from datetime import time as time_of_day
from decimal import Decimal
from pathlib import Path
from unittest import mock
from uuid import UUID, uuid4

import django
from celery import Task, chain, chord, current_task, group
from celery.exceptions import SoftTimeLimitExceeded
from celery.result import AsyncResult, GroupResult, result_from_tuple
from celery.schedules import crontab
from django.db import transaction
from django.test import override_settings
from django.utils.safestring import mark_safe
from django.utils.translation import gettext_lazy

import library
from proj.celery import app, whoami
from shop import journal, tasks
from shop.tasks import add, total

SECONDS = 30


def outcome(function, *args, **kwargs):
    """Return the function's result, or the class and arguments of its exception."""
    try:
        return function(*args, **kwargs)
    except Exception as error:
        return {"raised": type(error).__name__, "args": error.args}


def raised(function, *args, **kwargs):
    return outcome(function, *args, **kwargs)["raised"]


def get(result):
    return outcome(result.get, timeout=SECONDS, interval=0.02)


def events(result, attempts=1):
    # A retry is a new message on Celery, so it is published again, and may start before its predecessor has ended.
    found = journal.wait(result.id, "task_postrun", attempts)
    return found if attempts == 1 else sorted((event for event in found if "publish" not in event[0]), key=repr)


def scenario_names_and_defaults():
    app.loader.import_default_modules()
    return [
        sorted(name for name in app.tasks if not name.startswith(("celery.", "proj.urls"))),
        [add.name, add.__name__, add.max_retries, add.default_retry_delay, add.time_limit, add.ignore_result],
        [isinstance(add, Task), tasks.annotated.max_retries, bool(current_task), add.request.id, add(1, 2), add.run(3)],
        [app.conf.task_default_queue, app.conf.timezone, app.conf.get("absent", 1)],
    ]


def scenario_calls():
    results = [
        add.delay(1, y=2),
        add.apply_async((1,), {"y": 3}),
        app.send_task("shop.tasks.add", args=["a", "b"]),
        app.send_task("proj.urls.beside_views"),
        whoami.delay(),
        tasks.multiply.delay(2, 3),
        tasks.decorated.delay(7),
        tasks.describe.apply_async([1], {"a": 2}, headers={"locale": "de"}),
        tasks.routed_report.delay(),
        tasks.routed_report.apply_async(queue="celery"),
    ]
    return [[get(result) for result in results], UUID(results[0].id).version, raised(add.delay), raised(add.delay, z=1)]


def scenario_values():
    class Money:
        def __json__(self):
            return {"cents": Decimal(5)}

    values = [
        (1, (2, 3)),
        {1: "a", None: "b", 2.5: "c", False: "d"},
        datetime(2020, 1, 2, 3, 4, 5, 6, UTC),
        datetime(2020, 1, 2),
        date(2020, 1, 2),
        time_of_day(3, 4),
        Decimal("1.10"),
        UUID(int=7),
        b"text",
        b"\xff",
        gettext_lazy("lazy"),
        mark_safe("safe"),
        enum.IntEnum("Size", "SMALL").SMALL,
        OrderedDict(a=1),
        namedtuple("Point", "x y")(1, 2),
        Money(),
        float("inf"),
        2**70,
        {"$fastcore": "set", "value": [1]},
    ]
    refused = [isinstance(outcome(tasks.echo.delay, value), dict) for value in ({1}, object(), timedelta(1), Path())]
    return [repr(get(tasks.echo.delay(*values, named=values))), refused]


def scenario_failures():
    failed = tasks.fail.delay("sku", {"left": Decimal(0)})
    unserializable = tasks.unserializable.delay()
    ignored = tasks.unserializable_but_ignored.delay()
    unserializable.get(SECONDS, propagate=False)
    return [
        [get(failed), get(tasks.fail.delay()), get(tasks.fail.delay("x" * 3000)), get(tasks.fail_lookup.delay())],
        [failed.state, failed.failed(), failed.successful(), isinstance(failed.result, tasks.OutOfStockError)],
        ["raise OutOfStockError" in failed.traceback, repr(AsyncResult(failed.id).get(SECONDS, propagate=False))],
        [unserializable.state, events(ignored)[-1][1], ignored.get(), AsyncResult(ignored.id).state],
    ]


def scenario_hooks_and_signals():
    results = {name: tasks.audited.delay(name) for name in ("succeed", "fail", "ignore", "retry")}
    seen = {name: events(result, 2 if name == "retry" else 1) for name, result in results.items()}
    journal.until(lambda: results["retry"].ready() and results["ignore"].state == "SKIPPED")
    return [seen, results["ignore"].info, get(results["retry"])]


def scenario_rejected_task_fails():
    return journal.until(tasks.audited.delay("reject").failed)


def scenario_worker_signals():
    journal.wait("worker", "worker_ready")
    return sorted({name for (name,) in journal.wait("worker", "worker_process_init")})


def scenario_retries():
    results = [tasks.swallow_retry.delay(), *map(tasks.flaky.delay, ("key", "index", "value"))]
    return [[get(result) for result in results], raised(tasks.audited, "retry")]


def scenario_retries_with_other_arguments():
    return [get(tasks.count_down.delay(2)), get(tasks.count_down.delay(4))["raised"]]


def scenario_retries_take_over_changes_to_the_request():
    return get(tasks.resume.delay([1, 2, 3, 4]))


def scenario_attempt_sends_several_tasks_with_its_id():
    tasks.retry_each.delay([1, 2, 3]), tasks.send_again.delay(2)
    journal.until(lambda: len(journal.read("retry_each")) == len(journal.read("send_again")) == 3)
    return [sorted(journal.read(name)) for name in ("retry_each", "send_again")]


def scenario_task_ends_its_chain():
    first = (tasks.end_chain.s() | tasks.note.si("ended chain", "ran"))().parent
    return [get(first), first.state, get((add.s(1, 1) | add.s(1))()), journal.read("ended chain")]


def scenario_large_state():
    return get(tasks.large_state.delay())


def scenario_states():
    held = tasks.hold.delay("states")
    started = tasks.hold_started.delay("states")
    journal.until(lambda: held.state == "PROGRESS" and started.state == "STARTED")
    running = [held.info, held.ready(), raised(held.get, timeout=0.05)]
    Path("states").touch()
    unknown = AsyncResult(str(uuid4()))
    return [running, get(held), held.state, get(started), unknown.state, unknown.result, raised(unknown.get, 0.05)]


def scenario_id_of_a_failed_task_is_used_again():
    get(tasks.fail.apply_async(task_id="reused"))
    add.apply_async((1, 2), task_id="reused")
    get(tasks.fail.apply_async(task_id="reused step"))
    ids = "reused", (add.s(1, 1).set(task_id="reused step") | add.s(1))().id
    journal.until(lambda: all(AsyncResult(id).successful() for id in ids))
    return [AsyncResult(id).result for id in ids]


def scenario_canvas():
    steps = (add.s(1, 1) | add.s(10) | add.s(100))()
    members = group(add.s(number, 1) for number in range(3)).apply_async()
    members.save()
    workflows = [
        chain(add.s(2), add.si(5, 5), add.s(1)).delay(1),
        chord([add.s(1, 1), add.s(2, 2)])(total.s()),
        chord((add.s(number) for number in range(2)), total.s()).delay(10),
        chord([], total.s())(),
        (add.s(1, 1) | group(add.s(1), add.s(2) | add.s(3)) | total.s()).delay(),
        (add.s(1, 1) | group(add.s(1), add.s(2))).delay(),
        group([]).delay(),
        add.signature((1,), {"y": 2}, queue="reports").delay(),
    ]
    return [
        [get(steps), get(steps.parent), get(steps.parent.parent), get(AsyncResult(steps.id))],
        [get(members), members.completed_count(), members.successful()],
        [member.result for member in GroupResult.restore(members.id).results],
        [get(result) for result in workflows],
        [
            add.s(1, 2)(),
            repr(add.s(1, y=2)),
            get(result_from_tuple(get(tasks.call_back.delay(copy.deepcopy(add.s(1)))))),
        ],
    ]


def scenario_callbacks():
    add.apply_async((1, 2), link=tasks.note_result.s("link"))
    failed = tasks.fail.apply_async(link_error=[tasks.note_error.s("link_error"), tasks.note_failed_id.s()])
    broken = (add.s(1, 1) | tasks.fail.s() | tasks.note.si("skipped", "ran")).on_error(tasks.note_error.s("chain"))()
    body = chord([add.s(1, 1), tasks.fail.s("member")], total.s().on_error(tasks.note_error.s("chord")))()
    journal.wait(failed.id, "errback with the id")
    return [
        journal.wait("link", "called"),
        journal.wait("link_error", "errback") == [["errback", failed.id, "OutOfStockError"]],
        [get(broken), journal.wait("chain", "errback")[0][2], journal.read("skipped")],
        [get(AsyncResult(body.id))["raised"], journal.wait("chord", "errback") == [["errback", body.id, "ChordError"]]],
    ]


def scenario_task_of_a_library():
    return get(library.send.delay("reader@shop.test"))


def scenario_expected_exception():
    result = tasks.sold_out.delay()
    return [get(result), result.state, events(result)]


def scenario_large_attachment():
    return [get(tasks.measure.delay(attachment)) for attachment in (os.urandom(900_000), "x" * 3_000_000)]


def scenario_messages_that_are_not_plain_json():
    calls = [
        {"args": [{1, 2}], "serializer": "pickle"},
        {"args": ["text"], "compression": "gzip"},
        {"args": ["secret"], "argsrepr": "(hidden)"},
        {"args": ["\ud800"]},
        {"args": [10**400]},
        {"args": [1], "task_id": "line\nbreak " + "x" * 300},
        {"args": [1], "headers": {"locale": date(2020, 1, 2)}},
    ]
    results = [tasks.inspect_call.apply_async(**call) for call in calls]
    return [get(result) for result in results]


def scenario_error_callback_in_the_group_that_follows_a_chord():
    body = group(total.s().on_error(tasks.note_error.s("group body")), total.s())
    chord([tasks.fail.si(), add.si(1, 1)], body)()
    return journal.wait("group body", "errback")[0][2]


def scenario_rest_of_the_canvas():
    results = [tasks.replaced.delay(1), add.starmap([(1, 2), (3, 4)]).delay(), add.chunks([(1, 1)] * 3, 2)()]
    return [get(result) for result in results]


def scenario_exchange():
    return get(tasks.describe_route.apply_async(exchange="documents", routing_key="report.monthly"))


def scenario_rejected_task_is_redelivered():
    return get(tasks.reject_once.delay())


def scenario_health_checks():
    held = [tasks.hold.delay("health") for _ in range(2)]
    journal.until(lambda: all(result.state == "PROGRESS" for result in held))
    later = add.apply_async((1, 2), countdown=600, queue="reports")
    next_in_line = add.delay(3, y=4)
    inspect = app.control.inspect(timeout=SECONDS, limit=1)
    fields = ("name", "args", "kwargs")

    def only(reply):
        (value,) = reply.values()
        return value

    (reserved,) = journal.until(lambda: only(inspect.reserved()))
    (scheduled,) = journal.until(lambda: only(inspect.scheduled()))
    active = only(inspect.active())
    with app.connection() as connection:
        connection.ensure_connection(max_retries=1)
    observed = [
        app.control.ping(timeout=SECONDS, limit=1),
        app.control.ping(["celery@absent"], timeout=0.05),
        only(inspect.stats())["pool"]["max-concurrency"],
        sorted(queue["name"] for queue in only(inspect.active_queues())),
        "shop.tasks.add" in only(inspect.registered()),
        sorted(request["id"] for request in active) == sorted(result.id for result in held),
        [[request[name] for name in fields] for request in (*active, reserved, scheduled["request"])],
        [reserved["id"] == next_in_line.id, scheduled["request"]["id"] == later.id, sorted(active[0])],
        datetime.fromisoformat(scheduled["eta"]) > datetime.now(UTC),
        only(inspect.query_task(held[0].id))[held[0].id][0],
    ]
    Path("health").touch()
    return [observed, get(next_in_line)]


def scenario_revoked_step_of_a_chain_never_runs():
    last = (tasks.hold.si("revoked step") | tasks.note.si("revoked step", "ran"))()
    app.control.revoke(last.id, reply=True, timeout=SECONDS, limit=1)
    Path("revoked step").touch()
    return [journal.wait(last.id, "task_revoked"), get(last)["raised"], journal.read("revoked step")]


def scenario_transactions():
    with transaction.atomic():
        at_once = get(add.delay(1, 2))
        tasks.note.delay_on_commit("rollback", "ran")
        transaction.set_rollback(True)
    with transaction.atomic():
        tasks.note.delay_on_commit("commit", "ran")
    return [at_once, journal.wait("commit", "ran"), journal.read("rollback")]


def scenario_eager():
    with override_settings(CELERY_TASK_ALWAYS_EAGER=True):
        results = [tasks.audited.delay(name) for name in ("succeed", "fail", "retry")]
        seen = [[result.state, get(result), journal.read(result.id)] for result in results]
        others = [
            tasks.echo.delay((1,), {2: Decimal(3)}),
            tasks.describe.delay(1),
            tasks.count_down.delay(2),
            tasks.flaky.delay("key"),
            (add.s(1, 1) | group(add.s(1), add.s(2)) | total.s()).delay(),
            group(add.s(1), add.s(2)).delay(),
        ]
        seen.append([get(result) for result in others])
        with override_settings(CELERY_TASK_EAGER_PROPAGATES=True):
            seen.append([raised(tasks.fail.delay), raised(tasks.audited.delay, "retry")])
    return [seen, repr(tasks.echo.apply([(1,)]).result), tasks.fail.apply().state, raised(tasks.fail.apply, throw=True)]


def scenario_mocks():
    with mock.patch("shop.tasks.add.delay") as delay, mock.patch.object(whoami, "apply_async") as apply_async:
        add.delay(1)
        whoami.delay()
        whoami.s().delay()
    with mock.patch("shop.tasks.audited.retry", side_effect=KeyError):
        retried = raised(tasks.audited, "retry")
    tasks.describe.push_request(id="pushed", retries=2)
    pushed = [tasks.describe.request.id, tasks.describe.request.retries]
    tasks.describe.pop_request()
    return [delay.call_args.args, apply_async.call_count, retried, pushed, get(add.delay(1))]


def scenario_crontab():
    schedules = [
        crontab(),
        crontab("*/15", "22-2,12", "mon-fri", "*/10", "*/3"),
        crontab(5, [1, 2], "sat,sunday", "2-30/7", "jan-mar"),
        crontab(minute="10-50/20", day_of_week="fri-mon"),
    ]
    fields = ("minute", "hour", "day_of_week", "day_of_month", "month_of_year")
    invalid = [raised(crontab, **{name: value}) for name, value in (("minute", 60), ("day_of_month", "0"))]
    return [[[sorted(getattr(each, field)) for field in fields] for each in schedules], invalid]


def slow_scenario_delays():
    start = time.time()
    delayed = [
        tasks.now.apply_async(countdown=1),
        tasks.now.apply_async(eta=datetime.now(UTC) + timedelta(seconds=1)),
        (tasks.now.s() | tasks.now.s().set(countdown=1)).delay(),
        (tasks.now.s() | tasks.now.s()).apply_async(countdown=1),
    ]
    member = group(tasks.now.s().set(countdown=1), tasks.now.s()).delay()[0]
    expired = add.apply_async((1,), countdown=1, expires=0.5)
    backed_off = tasks.backs_off.delay()
    failure = get(backed_off)
    first, second = (event[1] for event in journal.read(backed_off.id) if event[0] == "attempt")
    waited = [get(result) - start > 0.99 for result in (*delayed, member)]
    return [waited, failure, second - first > 0.99, get(expired)["raised"], expired.state]


def slow_scenario_time_limits():
    handled = tasks.overrun.delay(True)
    unhandled = tasks.overrun.delay(False)
    killed = tasks.stubborn.delay()
    error = unhandled.get(SECONDS, propagate=False)
    return [get(handled), isinstance(error, SoftTimeLimitExceeded), get(killed)["raised"], journal.read("stubborn")]


def reports_of(result):
    """Return the kinds of the events that report a task's failure, and the exceptions that they name."""
    journal.wait(result.id, "errback")
    found = journal.wait(result.id, "Request.on_failure")
    names = {str(event[-1]).partition("(")[0] for event in found if event[0] in ("task_failure", "errback")}
    return [sorted({event[0] for event in found} - {"task_prerun", "task_postrun"}), sorted(names)]


def slow_scenario_killed_task_is_reported():
    observed = []
    for how in ("kill", "exit"):
        task_id = str(uuid4())
        result = tasks.die.apply_async([how], task_id=task_id, link_error=tasks.note_error.s(task_id))
        observed.append([get(result)["raised"], reports_of(result)])
    return observed


def slow_scenario_hard_time_limit_is_reported():
    task_id = str(uuid4())
    # The worker applies the limit, also if the sender does not know it.
    options = {"task_id": task_id, "link_error": tasks.note_error.s(task_id), "time_limit": None}
    result = app.send_task("shop.tasks.overstay", **options)
    journal.wait(task_id, "Request.on_timeout")
    return [get(result), reports_of(result)]


def slow_scenario_rate_limit():
    starts = sorted(get(result) for result in [tasks.throttled.delay() for _ in range(11)])
    return starts[-1] - starts[0] > 1


def slow_scenario_time_limit_cannot_be_swallowed():
    return get(tasks.swallow_time_limit.delay())["raised"]


def slow_scenario_revoke_ends_retries_and_delayed_members():
    retrying = tasks.retry_when_told.delay("retrying")
    journal.wait("retrying", "ran")
    retrying.revoke()
    members = group(tasks.note.s("delayed member", "ran") for _ in range(20)).apply_async(countdown=3)
    members.revoke()
    journal.until(lambda: all(member.state == "REVOKED" for member in members))
    Path("retrying").touch()
    journal.wait(retrying.id, "task_revoked")
    return [journal.read("retrying"), journal.read("delayed member")]


def slow_scenario_revoke():
    waiting = tasks.note.apply_async(("revoked", "ran"), countdown=2)
    spared = tasks.hold.delay("spared")
    terminated = tasks.hold.delay("never")
    journal.until(lambda: spared.state == terminated.state == "PROGRESS")
    app.control.revoke([waiting.id, spared.id])
    terminated.revoke(terminate=True)
    revocations = [journal.wait(result.id, "task_revoked") for result in (waiting, terminated)]
    journal.until(lambda: AsyncResult(terminated.id).state == "REVOKED")
    Path("spared").touch()
    journal.wait(spared.id, "finished")
    return [
        [next(event for event in found if event[0] == "task_revoked") for found in revocations],
        [get(waiting)["raised"], journal.read("revoked"), get(terminated)["raised"]],
    ]


def slow_scenario_schedules():
    journal.wait("periodic", "added", 2)
    journal.wait("periodic", "ran", 2)
    return sorted({name for (name,) in journal.wait("periodic", "configured", 2)})


def main():
    django.setup()
    observed = {}
    for name in sys.argv[1:]:
        try:
            observed[name] = {"observed": globals()[name]()}
        except Exception:
            observed[name] = {"error": traceback.format_exc()}
    Path("observed.json").write_text(json.dumps(observed, default=repr))


main()
