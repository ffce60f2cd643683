"""Declaring and enqueuing tasks: wire format, validation, workflows, middleware and eager mode."""

import asyncio
import dataclasses
import json
import subprocess
import sys
import uuid
from collections.abc import Iterator
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any

import pytest
from pydantic import BaseModel

from fastcore_client import (
    App,
    Codec,
    Context,
    Discard,
    Exponential,
    Job,
    JobFailedError,
    RejectedError,
    Retry,
    Snooze,
    UnavailableError,
    chain,
    chord,
    current,
    group,
)
from fastcore_client.errors import SerializationError
from fastcore_services.tasks.testing import Broker

NOW = 1_800_000_000.0


class RecordingTransport:
    """A fake transport that records requests and returns canned replies."""

    def __init__(self, **replies: bytes):
        self.requests: list[tuple[str, bytes]] = []
        self.replies = replies

    def call(self, command: str, argument: bytes = b"") -> bytes | None:
        self.requests.append((command, argument))
        return self.replies.get(command, b"{}" if command == "PUSHB" else b"OK")

    @property
    def job(self) -> dict[str, Any]:
        """The most recently pushed job."""
        command, argument = self.requests[-1]
        assert command == "PUSH"
        return dict(json.loads(argument))


@pytest.fixture
def app() -> App:
    return App()


@pytest.fixture
def transport(app: App) -> Iterator[RecordingTransport]:
    recorder = RecordingTransport()
    with app.using(recorder, clock=lambda: NOW):
        yield recorder


# --- wire format ---


def test_job_ids_are_uuids_that_cannot_be_guessed_from_earlier_ones(app: App, transport: RecordingTransport) -> None:
    @app.task
    def mail() -> None: ...

    ids = [mail.enqueue().id for _ in range(200)]
    # A counter, a timestamp or a per-process prefix would keep some digits constant.
    variety = [len(set(digits)) for digits in zip(*ids, strict=False)]
    assert sum(count > 8 for count in variety) == 30
    assert all(str(uuid.UUID(id, version=4)) == id for id in ids)


def test_simple_call_is_sent_as_minimal_faktory_job(app: App, transport: RecordingTransport) -> None:
    @app.task
    def mail(to: str, body: str = "", *, cc: str = "") -> None: ...

    handle = mail.enqueue("a@b", "hello")
    assert transport.job == {"jid": handle.id, "jobtype": mail.name, "args": ["a@b", "hello"]}
    assert handle.id != mail.enqueue("a@b").id
    mail.enqueue(body="hello", to="a@b")
    assert transport.job["args"] == [] and transport.job["custom"] == {"kwargs": {"body": "hello", "to": "a@b"}}
    mail.enqueue("a@b", cc="c@d")
    assert transport.job["args"] == ["a@b"] and transport.job["custom"] == {"kwargs": {"cc": "c@d"}}


def test_task_options_are_encoded_and_can_be_overridden_per_call(app: App, transport: RecordingTransport) -> None:
    @app.task(
        name="images.resize",
        queue="images",
        priority=200,
        retry=3,
        backoff=Exponential(cap=60, max_age=3600),
        timeout=90,
        expires=30,
        unique_for=10.5,
        unique_until="start",
        rate="100/m",
        concurrency=2,
        track=True,
        custom={"tenant": 5},
    )
    def resize(path: str) -> None: ...

    resize.enqueue("a.png")
    job = transport.job
    assert {name: job[name] for name in ("jobtype", "queue", "retry", "reserve_for")} == {
        "jobtype": "images.resize",
        "queue": "images",
        "retry": 3,
        "reserve_for": 90,
    }
    assert job["custom"] == {
        "priority": 200,
        "backoff": {"kind": "exponential", "cap": 60, "max_age": 3600},
        "unique_for": 11,
        "arg_names": ["path"],
        "unique_until": "start",
        "limit": {"key": "images.resize", "concurrency": 2, "rate": 100, "per": 60},
        "track": 1,
        "tenant": 5,
        "expires_at": "2027-01-15T08:00:30.000+00:00",
    }
    resize.options(queue="slow", priority=None, backoff=[1, 5], rate=5, concurrency=None).enqueue("a.png")
    assert transport.job["queue"] == "slow" and "priority" not in transport.job["custom"]
    assert transport.job["custom"]["backoff"] == {"kind": "list", "delays": [1, 5]}
    assert transport.job["custom"]["limit"] == {"key": "images.resize", "rate": 5, "per": 1}
    resize.enqueue("a.png")
    assert transport.job["queue"] == "images"
    assert resize.options(id="a").enqueue("a.png").id == transport.job["jid"] == "a"


def test_delay_and_expiry_are_sent_as_timestamps(app: App, transport: RecordingTransport) -> None:
    @app.task(expires=60)
    def later() -> None: ...

    later.enqueue_in(1.5)
    assert transport.job["at"] == "2027-01-15T08:00:01.500+00:00"
    assert transport.job["custom"]["expires_at"] == "2027-01-15T08:01:01.500+00:00"  # Relative to the due time.
    later.enqueue_at(datetime(2030, 1, 1, tzinfo=UTC))
    assert transport.job["at"] == "2030-01-01T00:00:00.000+00:00"
    later.job().enqueue(in_=5)
    assert transport.job["at"] == "2027-01-15T08:00:05.000+00:00"


def test_limit_and_unique_keys_are_computed_from_arguments(app: App, transport: RecordingTransport) -> None:
    @app.task(
        concurrency=1, limit_key=lambda tenant, n: f"tenant-{tenant}", unique_for=5, unique_key=lambda tenant, n: str(n)
    )
    def work(tenant: int, n: int) -> None: ...

    work.enqueue(7, n=8)
    assert transport.job["custom"]["limit"] == {"key": "tenant-7", "concurrency": 1}
    assert transport.job["custom"]["unique_key"] == "8"


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"priority": 256}, "priority must be from 0 to 255"),
        ({"retry": -2}, "retry"),
        ({"timeout": 0}, "timeout"),
        ({"unique_for": 0}, "unique_for"),
        ({"unique_until": "now"}, "unique_until"),
        ({"rate": "5/fortnight"}, "fortnight"),
        ({"rate": 0}, "rate must be positive"),
        ({"rate": "5/s burst 9"}, "rate must be like '100/minute'"),
        ({"codec": "pickle"}, "codecs"),
        ({"codec": "msgpack", "unique_for": 5}, "unique_key"),
        ({"limit_key": "k"}, "rate or concurrency"),
    ],
)
def test_invalid_option_raises_value_error(app: App, options: Any, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        app.task(**options)(print)


def test_unknown_option_raises_type_error(app: App) -> None:
    with pytest.raises(TypeError, match="quee"):
        app.task(quee="a")(print)  # type: ignore[call-overload]


def test_duplicate_task_name_is_rejected(app: App) -> None:
    def task() -> None: ...

    app.task(task)
    assert app.task(task).name == f"{__name__}.task"  # Registering the same function again simulates a module reload.
    with pytest.raises(ValueError, match=f"duplicate task name '{__name__}.task'"):
        app.task(name=f"{__name__}.task")(print)


def test_external_task_can_be_enqueued_but_is_not_registered_to_run_locally(
    app: App, transport: RecordingTransport
) -> None:
    resize = app.external_task("Resize", queue="go")
    resize.enqueue("a.png", 5)
    assert (
        transport.job["jobtype"] == "Resize"
        and transport.job["args"] == ["a.png", 5]
        and transport.job["queue"] == "go"
    )
    assert app.tasks == {}


def test_enqueue_many_sends_jobs_in_ordered_batches(app: App, transport: RecordingTransport) -> None:
    @app.task
    def add(a: int, b: int) -> int:
        return a + b

    assert len(add.enqueue_many((n, 1) for n in range(2500))) == 2500
    frames = [json.loads(argument) for command, argument in transport.requests]
    assert [command for command, _ in transport.requests] == ["PUSHB"] * 3
    assert [job["args"] for frame in frames for job in frame] == [[n, 1] for n in range(2500)]
    with pytest.raises(TypeError, match="tuple"):
        add.enqueue_many(["ab"])


def test_enqueue_many_keeps_requests_below_broker_line_limit(app: App, transport: RecordingTransport) -> None:

    @app.task
    def keep(text: str) -> None: ...

    keep.enqueue_many([("x" * 200_000,)] * 20)
    assert all(len(argument) < 1_000_000 for _, argument in transport.requests)
    assert sum(len(json.loads(argument)) for _, argument in transport.requests) == 20


# --- argument validation ---


def test_enqueue_rejects_arguments_that_do_not_fit_signature(app: App, transport: RecordingTransport) -> None:
    @app.task
    def mail(to: str, body: str, *, cc: str = "") -> None: ...

    for args, kwargs, message in [
        (("a",), {}, "missing a required argument: 'body'"),
        (("a", "b", "c"), {}, "too many positional arguments"),
        (("a", "b"), {"bcc": "d"}, "unexpected keyword argument 'bcc'"),
        (("a", "b"), {"to": "d"}, "multiple values for argument 'to'"),
    ]:
        with pytest.raises(TypeError, match=message) as caught:
            mail.enqueue(*args, **kwargs)  # type: ignore[arg-type, call-arg]
        assert str(caught.value).startswith("mail(to: str")
    assert transport.requests == []


def test_serialization_error_names_unsupported_argument(app: App, transport: RecordingTransport) -> None:
    @app.task
    def mail(to: Any, *more: Any, **others: Any) -> None: ...

    cycle: list[Any] = []
    cycle.append(cycle)
    for args, kwargs, name in [
        ((object(),), {}, "to"),
        (("a", "b", {print: 3}), {}, "more"),
        (("a",), {"body": {"x": [print]}}, "body"),
        ((cycle,), {}, "to"),
    ]:
        for enqueue in (mail.enqueue, lambda *a, **k: app.enqueue_many([mail.job(1), mail.job(*a, **k)])):
            with pytest.raises(SerializationError, match=f"mail: argument '{name}': "):
                enqueue(*args, **kwargs)
    assert transport.requests == []


# --- non-JSON types ---


class Colour(Enum):
    RED = "red"


@dataclasses.dataclass
class Point:
    x: int
    y: int


class Order(BaseModel):
    id: int
    day: date


def test_annotated_arguments_keep_their_types(app: App) -> None:
    got: list[Any] = []

    @app.task(track=True)
    def take(
        when: datetime,
        delay: timedelta | None,
        price: Decimal,
        id: uuid.UUID,
        data: bytes,
        colour: Colour,
        point: Point,
        order: Order,
        days: dict[int, date],
        *pairs: tuple[int, str],
        tags: set[str] = None,  # type: ignore[assignment]  # noqa: RUF013 (implicit Optional is under test)
        **more: Decimal,
    ) -> tuple[date, ...]:
        got.append((when, delay, price, id, data, colour, point, order, days, *pairs, tags, more))
        return tuple(days.values())

    when = datetime(2026, 1, 2, 3, 4, 5, 678, UTC)
    day = date(2026, 1, 2)
    values = (
        when,
        None,
        Decimal("1.10"),
        uuid.uuid4(),
        b"\0\xff",
        Colour.RED,
        Point(1, 2),
        Order(id=1, day=day),
        {5: day},
    )
    with app.eager():
        handle = take.enqueue(*values, (1, "a"), (2, "b"), tags={"x"}, more=Decimal("0.5"))
        assert handle.get() == (day,)
        take.enqueue(*values, tags=None)
    assert got[0] == (*values, (1, "a"), (2, "b"), {"x"}, {"more": Decimal("0.5")})
    assert got[1] == (*values, None, {})


# --- codecs ---


def test_msgpack_codec_round_trips_arguments_and_result(app: App, transport: RecordingTransport) -> None:
    @app.task(codec="msgpack", track=True)
    def keep(data: Any, *, when: Any) -> Any:
        return data, when

    when = datetime(2026, 1, 2, tzinfo=UTC)
    keep.enqueue(b"\0\1", when=when)
    assert len(transport.job["args"]) == 1 and isinstance(transport.job["args"][0], str)
    assert transport.job["custom"] == {"track": 1, "codec": "msgpack"}
    with app.eager():
        assert keep.enqueue(b"\0\1", when=when).get() == (b"\0\1", when)


def test_custom_codec_encodes_arguments_and_workflow_results(transport: RecordingTransport) -> None:
    app = App(
        codecs={"reversed": Codec(lambda value: json.dumps(value).encode()[::-1], lambda data: json.loads(data[::-1]))}
    )

    @app.task(codec="reversed", track=True)
    def secret(n: int) -> str:
        return f"secret {n}"

    @app.task(track=True)
    def plain(text: Any, n: int) -> Any:
        return text, n

    with app.eager() as broker:
        assert secret.enqueue(5).get() == "secret 5"
        assert chain(secret.job(1), plain.job(2)).enqueue().get() == ("secret 1", 2)
        assert chord([secret.job(1), secret.job(2)], plain.job(3)).enqueue().get() == (["secret 1", "secret 2"], 3)
        assert "secret" not in str([job.args for job in broker.jobs])


# --- workflows ---


def test_nested_workflow_is_sent_as_one_graph_of_steps(app: App, transport: RecordingTransport) -> None:
    @app.task
    def load(path: str) -> None: ...

    @app.task(queue="b", track=60)
    def shrink(image: Any, factor: int) -> None: ...

    clean = app.task(name="clean", takes_result=False)(lambda: None)
    handle = chain(load.job("a"), chord([shrink.job(2), shrink.job(3)], clean.job(), complete=clean.job())).enqueue()
    [(command, request)] = transport.requests
    workflow = json.loads(request.removeprefix(b"PUSH "))
    assert (command, workflow["jid"], workflow["custom"]["result"]) == ("WORKFLOW", handle.id, 5)
    first, second, _, _, _, last = (step.pop("job", None) for step in workflow["args"])
    edges = [{}, {"after": 0}, {"after": 0}, {"join": [1, 2]}, {"after": 0, "on_end": 3}, {"after": 3}]
    assert workflow["args"] == edges
    assert first["args"] == ["a"] and "queue" not in first
    assert second["args"] == [2] and second["queue"] == "b" and second["custom"] == {"takes_result": True, "track": 60}
    assert last == {"jid": last["jid"], "jobtype": "clean", "args": []}
    with pytest.raises(TypeError, match="too many"):
        chain(load.job("a"), load.job("b")).enqueue()


def test_workflows_return_results_in_eager_mode(app: App) -> None:
    @app.task(track=True)
    def add(a: int, b: int) -> int:
        return a + b

    @app.task(track=True)
    def total(numbers: list[int]) -> int:
        return sum(numbers)

    with app.eager():
        assert chain(add.job(1, 2), add.job(3), add.job(b=4)).enqueue().get() == 10
        assert group(add.job(1, 2), add.job(3, 4)).enqueue().get() == [3, 7]
        assert group().enqueue().get() == []
        assert chord([add.job(n, n) for n in range(4)], chain(total.job(), add.job(1))).enqueue().get() == 13
        assert chord([], total.job()).enqueue().get() == 0
        assert chord([chain(add.job(1, 2), add.job(3)), add.job(4, 5)], total.job()).enqueue().get() == 15
    with pytest.raises(ValueError, match="at least one"):
        chain()


# --- schedules ---


def test_schedules_are_set_and_removed_on_broker(app: App) -> None:
    @app.task(cron="30 2 * * *", tz="Europe/Berlin")
    def report(day: str = "today") -> None: ...

    @app.task(expires=60)
    def short() -> None: ...

    with Broker(app):
        app.set_schedules()
        app.schedule("hourly", chain(report.job("now"), report.options(takes_result=False).job()), every=3600, missed=0)
        schedules = {schedule["name"]: schedule for schedule in app.broker.schedules()}
        assert schedules[report.name] == schedules[report.name] | {
            "name": report.name,
            "job": {"jobtype": report.name, "args": []},
            "cron": "30 2 * * *",
            "tz": "Europe/Berlin",
        }
        assert schedules[report.name].get("missed", 1) == 1 and not schedules[report.name].get("paused")
        hourly = schedules["hourly"]
        assert hourly["every"] == 3600 and hourly.get("cron") is None
        assert hourly["job"]["args"][1]["job"] == {"jobtype": report.name, "args": []}  # Each tick gets a new jid.
        app.unschedule("hourly")
        assert [schedule["name"] for schedule in app.broker.schedules()] == [report.name]
        app.schedule("short", short, every=60)
        assert {each["name"]: each["job"] for each in app.broker.schedules()}["short"]["custom"] == {"expires_in": 60}


# --- middleware ---


def test_enqueue_middleware_wraps_and_modifies_each_job(app: App, transport: RecordingTransport) -> None:
    seen: list[str] = []

    @app.around_enqueue
    def tenant(job: Job) -> Iterator[None]:
        seen.append(f"before {job.jobtype}")
        job.custom["tenant"] = len(seen)
        yield
        seen.append("after")

    @app.task(priority=5)
    def work() -> None: ...

    work.enqueue()
    assert transport.job["custom"] == {"priority": 5, "tenant": 1}
    work.enqueue_many([(), ()])
    assert [job["custom"]["tenant"] for job in json.loads(transport.requests[-1][1])] == [3, 4]
    assert seen == [f"before {work.name}", "after", f"before {work.name}", f"before {work.name}", "after", "after"]


def test_middleware_wraps_task_execution_in_registration_order_and_receives_its_exceptions(app: App) -> None:
    seen: list[Any] = []

    @app.around_run
    def outer(context: Context) -> Iterator[None]:
        seen.append(("outer", context.id == current().id, context.job.jobtype))
        try:
            yield
        except ZeroDivisionError as error:
            seen.append(error.args)
            raise

    @app.around_run
    def inner(context: Context) -> Iterator[None]:
        seen.append("inner")
        yield
        seen.append("done")

    @app.task
    async def divide(a: int, b: int) -> float:
        await asyncio.sleep(0)
        seen.append("runs")
        return a / b

    with app.eager():
        divide.enqueue(1, 1)
        with pytest.raises(ZeroDivisionError):
            divide.enqueue(1, 0)
    start = [("outer", True, divide.name), "inner", "runs"]
    assert seen == [*start, "done", *start, ("division by zero",)]


# --- eager mode ---


def test_eager_mode_options_control_whether_jobs_run_and_whether_their_errors_propagate(app: App) -> None:
    @app.task(track=True)
    def flaky(until: int) -> int:
        current().progress(50, "half")
        if current().attempt < until:
            raise Retry(in_=3600)
        if until == 0:
            raise Snooze(5) if current().job.custom.get("fencing_token", 0) < 0 else Discard("no use")
        return current().attempt

    with app.eager() as broker:
        assert flaky.enqueue_in(86_400, 3).get() == 3
        assert [job.jobtype for job in broker.jobs] == [flaky.name]
        with pytest.raises(Discard):
            flaky.enqueue(0)
    with app.eager(raises=False):
        handle = flaky.enqueue(0)
        assert handle.state == "dead" and handle.progress == (50, "half")
        with pytest.raises(JobFailedError, match="Discard: no use") as caught:
            handle.get()
        assert caught.value.state == "dead"
    with app.eager(run=False) as broker:
        handle = flaky.enqueue(1)
        assert handle.state == "enqueued" and broker.jobs[0].args == [1]
        with pytest.raises(TimeoutError, match="still enqueued"):
            handle.get(0.01)
        assert handle.cancel() == "cancelled"
        with pytest.raises(RejectedError, match="unknown command NOPE"):
            broker.call("NOPE")


def test_task_can_be_called_directly(app: App) -> None:
    @app.task
    def add(a: int, b: int = 2) -> int:
        """Adds."""
        current().progress(50)  # Outside a job, progress is ignored.
        return a + b + current().attempt

    assert add(1) == 4 and add.__doc__ == "Adds." and add.__name__ == "add"


def test_getting_a_result_raises_value_error_if_result_tracking_is_off(app: App) -> None:
    with app.eager(), pytest.raises(ValueError, match="track=True"):
        app.task(name="p")(lambda: None).enqueue().get()


def test_aenqueue_and_aget_return_result(app: App) -> None:
    @app.task(track=True)
    def add(a: int, b: int) -> int:
        return a + b

    async def program() -> int:
        return await (await add.aenqueue(1, b=2)).aget(5)

    with app.eager():
        assert asyncio.run(program()) == 3


# --- loading and configuration ---


def test_load_imports_app_from_working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "sdk_example_jobs.py").write_text("from fastcore_client import App\napp = App()\nother = 5\n")
    program = "from fastcore_client import App; print(App.load('sdk_example_jobs:app') is App.load('sdk_example_jobs'))"
    ran = subprocess.run([sys.executable, "-P", "-c", program], cwd=tmp_path, capture_output=True, text=True)
    assert ran.stdout == "True\n", ran.stderr
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(ValueError, match=r"sdk_example_jobs has no fastcore_client\.App called 'other'"):
        App.load("sdk_example_jobs:other")


def test_broker_url_defaults_to_environment_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FASTCORE_TASKS_URL", "tcp://127.0.0.1:1")  # A closed port.
    app = App(timeout=0.1)
    with pytest.raises(UnavailableError, match=r"tcp://127\.0\.0\.1:1: "):
        app.task(name="p")(lambda: None).enqueue()
