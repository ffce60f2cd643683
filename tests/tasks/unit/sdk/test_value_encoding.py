"""Encoding and validation of task arguments, and conversion of JSON from other clients."""

import base64
import dataclasses
import enum
import json
import pickle
import re
import sys
import tracemalloc
from collections import defaultdict, namedtuple
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, date, datetime, timedelta, tzinfo
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Literal, NewType
from uuid import UUID

import kombu.utils.json
import msgpack
import msgspec
import pytest
from django.db.models import IntegerChoices
from django.utils.datastructures import MultiValueDict
from django.utils.functional import lazy
from django.utils.safestring import SafeString
from hypothesis import given, settings
from pydantic import BaseModel, ConfigDict, EmailStr, Field, SecretStr, create_model

from fastcore_client import App, Codec, Job, JobFailedError, SerializationError, chain
from fastcore_client._internal.execution import execute
from fastcore_client.outcome import Done, Failed
from fastcore_client.received_job import ReceivedJob
from fastcore_services.tasks.testing import Broker
from tests.support.short_runs import runs
from tests.tasks.support import typed_jobs as jobs
from tests.tasks.support.typed_jobs import describe
from tests.tasks.support.value_strategies import VALUES

ID = UUID(int=5)
UserId = NewType("UserId", UUID)


class Receiver:
    """An App with one task, whose parameter `value` has the given annotation."""

    def __init__(self, annotation: Any = Any, app: App | None = None, **options: Any):
        self.app = app or App()
        self.received = []

        def take(value: Any) -> None:
            self.received.append(value)

        take.__annotations__["value"] = annotation
        self.task = self.app.task(**options)(take)

    def send(self, value: Any) -> Any:
        with self.app.eager():
            self.task.enqueue(value)
        return self.received.pop()

    def wire(self, value: Any) -> dict[str, Any]:
        return json.loads(msgspec.json.encode(self.task.build_job([value], {})))

    def run(self, job: dict[str, Any]) -> Any:
        """Return the argument that the task receives from `job`, or the failure."""
        outcome = execute(self.app, msgspec.convert({"jid": "a", "jobtype": self.task.name, **job}, ReceivedJob))
        return self.received.pop() if isinstance(outcome, Done) else outcome


@settings(max_examples=runs(100))
@given(VALUES)
def test_values_round_trip_in_eager_mode(value: Any) -> None:
    with jobs.app.eager():
        for codec in (None, "msgpack"):
            returned, _, received = jobs.echo.options(codec=codec).enqueue(value).get()
            assert (describe(returned), received) == (describe(value), describe([value, None]))


def test_values_round_trip_through_the_test_broker() -> None:
    value = {(1, 2): [Decimal("1.10"), float("inf"), b"\xff", 10**5000]}
    with Broker(jobs.app):
        assert describe(chain(jobs.identity.job(value), jobs.identity.job()).enqueue().get()) == describe(value)


def test_plain_json_is_sent_without_type_tags() -> None:
    value = {"a": [1, 1.0, -0.0, True, None, "é\0", 2**70], "$type": "x"}
    assert json.dumps(Receiver().wire(value)["args"]) == json.dumps([value])
    assert "custom" not in Receiver(dict[str, list[int]]).wire({"a": [1]})


def test_type_tags_have_the_documented_wire_format() -> None:
    job = Receiver().wire([1, Decimal("9.50")])
    assert (job["args"], job["custom"]) == ([[1, {"$fastcore": "Decimal", "value": "9.50"}]], {"typed": True})
    [text] = Receiver(codec="msgpack").wire([b"\0", ID])["args"]
    extension = msgpack.ExtType(1, msgpack.packb(["UUID", str(ID)]))
    assert msgpack.unpackb(base64.b64decode(text)) == [[[b"\0", extension]], {}]


def test_aliased_model_fields_keep_their_values() -> None:
    request = jobs.Request(userId=7, dryRun=True)
    received = Receiver(jobs.Request).send(request)
    assert received == request and received.dry_run is True


def test_datetime_parsed_from_a_string_keeps_its_utc_offset_when_passed_to_a_task() -> None:
    invoice = jobs.Invoice(kind=1, issued="2026-01-02T03:04:05+02:00")
    received = Receiver(jobs.Invoice).send(invoice)
    assert received == invoice and received.issued.utcoffset() == timedelta(hours=2)


def test_str_subclass_reaches_the_task_as_plain_str_unless_the_parameter_is_annotated_with_it() -> None:
    received = Receiver().send({SafeString("key"): SafeString("<b>")})
    assert describe(received) == describe({"key": "<b>"})
    assert type(Receiver(SafeString).send(SafeString("<b>"))) is SafeString


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (float, 1),
        (int, True),
        (date, datetime(2026, 1, 2, tzinfo=UTC)),
        (UUID | str, str(ID)),
        (Sequence[int], (1, 2)),
        (UserId, ID),
        (EmailStr, "a@example.org"),
        (jobs.Box[jobs.Color], jobs.Box(jobs.Color.RED)),
        (Literal[jobs.Level.LOW], jobs.Level.LOW),
        ("Undefined", Decimal(1)),
    ],
    ids=range(10),
)
def test_value_that_already_matches_its_annotation_is_not_converted(annotation: Any, value: Any) -> None:
    assert describe(Receiver(annotation, strict=True).send(value)) == describe(value)


class Seasonal(tzinfo):
    def utcoffset(self, moment: datetime | None) -> timedelta | None:
        return None if moment is None else timedelta(hours=moment.month % 2)


class Numbers(list[int]):
    pass


def nested(depth: int) -> list[Any]:
    return [nested(depth - 1)] if depth > 1 else []


def cycle() -> Any:
    box = jobs.Box[Any](None)
    box.content = {"again": box}
    return box


REFUSED: dict[str, tuple[Any, Callable[[], Any], str]] = {
    "wrong type": (UUID, lambda: "nope", "must be uuid.UUID as annotated, not str"),
    "text of a uuid": (UUID, lambda: str(ID), "must be uuid.UUID"),
    "none": (int, lambda: None, "must be int"),
    "wrong item": (dict[str, list[int]], lambda: {"a b": [1, "2"]}, r"at value\['a b'\]\[1\]: must be int"),
    "wrong item of a sequence": (Sequence[int | None], lambda: [None, 1.5], r"at value\[1\]: must be int"),
    "wrong value": (Mapping[str, float], lambda: {"a": 1, "b": "2"}, r"at value\.b: must be float"),
    "key that is not a string": (dict[str, int], lambda: {1: 1}, "annotated key type: must be str"),
    "wrong key": (dict[int, int], lambda: {"1": 1}, "annotated key type: must be int"),
    "tuple for list": (list[int], lambda: (1,), r"must be list\[int\] as annotated, not tuple"),
    "short tuple": (tuple[int, int], lambda: (1,), "must have 2 items"),
    "inside a union": (list[int] | None, lambda: ["1"], r"at value\[0\]: must be int"),
    "literal": (Literal[1], lambda: True, "must be one of 1"),
    "typed dict": (jobs.Line, lambda: {"price": 1.5}, r"at value\.price: must be decimal.Decimal"),
    "missing key": (jobs.Line, dict, "must have the key 'price'"),
    "dict for model": (jobs.Request, lambda: {"userId": 1}, "must be .*Request"),
    "unknown subclass": (jobs.Request, lambda: jobs.UrgentRequest(userId=1), "UrgentRequest is not supported"),
    "unknown enum": (Any, lambda: enum.Enum("Kind", "A").A, "Kind is not supported"),
    "object": (jobs.Box, lambda: jobs.Box([1, {"f": print}]), r"at value\.content\[1\]\.f: the type builtin_"),
    "cycle": (jobs.Box, cycle, r"at value\.content\.again.*must not contain itself"),
    "depth": (Any, lambda: nested(201), "more than 200 levels"),
}


@pytest.mark.parametrize("codec", [None, "msgpack"])
@pytest.mark.parametrize("case", REFUSED)
def test_strict_task_names_an_argument_that_has_the_wrong_type_or_cannot_be_sent(case: str, codec: str | None) -> None:
    annotation, make, message = REFUSED[case]
    receiver = Receiver(annotation, codec=codec, strict=True)
    with receiver.app.eager() as broker:
        for _ in range(2):  # The first call of a task resolves its annotations, and later ones take a shortcut.
            with pytest.raises(SerializationError, match=f"^take: argument 'value': .*{message}"):
                receiver.task.enqueue(make())
    assert broker.jobs == []


@pytest.mark.parametrize("case", [case for case in REFUSED if re.search("must (be|have)", REFUSED[case][2])])
def test_value_that_contradicts_its_annotation_arrives_unchanged(case: str) -> None:
    annotation, make, _ = REFUSED[case]
    receiver = Receiver(annotation)
    for _ in range(2):
        assert describe(receiver.send(make())) == describe(make())


class Status(IntegerChoices):
    OPEN = 1


class SerializerData(dict[str, Any]):
    """Like the `data` of a Django REST framework serializer, this cannot be created from its items alone."""

    def __init__(self, serializer: object, **items: Any):
        super().__init__(items)


class Money:
    def __json__(self) -> Any:
        return {"amount": Decimal(5)}


def subclass(base: Any, *args: Any) -> Any:
    return type("Subclass", (base,), {})(*args)


@pytest.mark.parametrize("codec", [None, "msgpack"])
@pytest.mark.parametrize(
    ("value", "expected"),
    [
        (SerializerData(None, status=Status.OPEN, ids=Numbers([1])), {"status": 1, "ids": [1]}),
        ({Status.OPEN: lazy(lambda: "open", str)()}, {1: "open"}),
        (MultiValueDict({"a": [1, 2]}), {"a": 2}),
        (defaultdict(lambda: 1, a=2), {"a": 2}),
        (namedtuple("Pair", "a b")(1, 2), (1, 2)),
        (subclass(float, 1.5), 1.5),
        (subclass(bytes, b"a"), b"a"),
        (subclass(UUID, str(ID)), ID),
        (subclass(datetime, 2026, 1, 2), datetime(2026, 1, 2)),
        (datetime(2026, 1, 1, tzinfo=Seasonal()), datetime.fromisoformat("2026-01-01T00:00+01:00")),
        (Money(), {"amount": Decimal(5)}),
    ],
    ids=range(11),
)
def test_value_that_celery_can_send_arrives_as_the_type_that_it_extends_or_stands_for(
    value: Any, expected: Any, codec: str | None
) -> None:
    kombu.utils.json.dumps(value)
    assert describe(Receiver(codec=codec).send(value)) == describe(expected)


def test_uuid_serves_as_the_id_of_a_job_or_workflow() -> None:
    with jobs.app.eager():
        assert jobs.identity.options(id=ID).enqueue(1).id == str(ID)
        assert jobs.app.handle(ID).get() == jobs.identity.handle(ID).get() == 1
        chain(jobs.identity.job(2)).options(id=UUID(int=6)).enqueue()
        assert jobs.app.workflow(UUID(int=6)).get() == 2


def test_values_at_the_maximum_nesting_depth_survive_serialization() -> None:
    assert Receiver().send(nested(200)) == nested(200)
    value: Any = ()
    for _ in range(99):
        value = (value,)
    assert Receiver().send(value) == Receiver(codec="msgpack").send(value) == value


def test_unsupported_type_is_accepted_after_registration() -> None:
    receiver = Receiver(jobs.Request)
    receiver.app.register_type(jobs.UrgentRequest)
    assert type(receiver.send(jobs.UrgentRequest(userId=1))) is jobs.UrgentRequest
    with pytest.raises(TypeError, match="needs encode and decode"):
        receiver.app.register_type(Numbers)


def test_value_is_refused_rather_than_decoded_as_another_class_with_the_same_name() -> None:
    first, second = (create_model("Twin", number=(int, ...)) for _ in range(2))
    receiver = Receiver(first | second)
    outcomes = set()
    for cls in (first, second):
        try:
            outcomes.add(type(receiver.send(cls(number=1))) is cls)
        except SerializationError:
            outcomes.add("refused")
    assert outcomes == {True, "refused"}


def test_result_that_contradicts_its_annotation_fails_only_a_strict_job() -> None:
    app = App()

    @app.task(track=True, strict=True)
    def lookup() -> list[UUID]:
        return [str(ID)]  # type: ignore[list-item]

    message = r"lookup: result: at result\[0\]: must be uuid.UUID"
    with app.eager(raises=False), pytest.raises(JobFailedError, match=message):
        lookup.enqueue().get()
    with app.eager(), pytest.raises(SerializationError, match=message):
        lookup.enqueue()
    with app.eager():
        assert app.task(name="lenient", track=True)(lookup.function).enqueue().get() == [str(ID)]


def test_task_result_is_not_coerced_to_the_parameter_type_of_the_next_chain_step() -> None:
    app = App()

    @app.task
    def first() -> tuple[jobs.Point]:
        return (jobs.Point(1.0),)

    wants_list = Receiver(list[jobs.Point], app, strict=True)
    unannotated = Receiver(Any, app, name="unannotated")
    with app.eager():
        chain(first.job(), unannotated.task.job()).enqueue()
        with pytest.raises(TypeError, match="take: argument 'value': must be list"):
            chain(first.job(), wants_list.task.job()).enqueue()
    assert unannotated.received == [(jobs.Point(1.0),)]


def test_msgpack_result_is_decoded_when_the_job_is_looked_up_by_id_alone() -> None:
    with jobs.app.eager():
        jid = jobs.identity.options(codec="msgpack").enqueue(b"\0").id
        assert jobs.identity.handle(jid).get() == b"\0"


def test_custom_codec_preserves_argument_types_and_rejects_unsupported_ones() -> None:
    codecs = {
        "json": Codec(lambda value: json.dumps(value).encode(), json.loads),
        "lossy": Codec(msgspec.json.encode, msgspec.json.decode),
        "pickle": Codec(pickle.dumps, pickle.loads),
    }
    value = {1: (ID, b"")}
    assert describe(Receiver(app=App(codecs=codecs), codec="json").send(value)) == describe(value)
    assert Receiver(app=App(codecs=codecs), codec="pickle").send((jobs.Point(1.0),)) == (jobs.Point(1.0),)
    with pytest.raises(SerializationError, match="Point is not supported"):
        Receiver(app=App(codecs=codecs), codec="lossy").send(jobs.Point(1.0))


def test_middleware_cannot_add_non_json_argument() -> None:
    receiver = Receiver()

    @receiver.app.around_enqueue
    def replace(job: Job) -> Any:
        job.args = [ID]
        yield

    with pytest.raises(SerializationError, match="middleware"):
        receiver.send(1)


def test_equal_sets_are_encoded_equally() -> None:
    assert list({0, 8}) != list({8, 0})
    assert Receiver().wire({0, 8})["args"] == Receiver().wire({8, 0})["args"]


# --- other clients, and other versions of a class ---


class Strict(BaseModel):
    model_config = ConfigDict(strict=True)
    day: date
    dry_run: bool = Field(False, alias="dryRun")


@pytest.mark.parametrize(
    ("annotation", "sent", "expected"),
    [
        (UUID, str(ID), ID),
        (dict[int, Decimal | None], {"1": "9.50"}, {1: Decimal("9.50")}),
        (bytes, "AP8=", b"\0\xff"),
        (jobs.Point, {"x": 1.5}, jobs.Point(1.5)),
        (list[Path], ["/a"], [Path("/a")]),
        (SecretStr, "hunter2", SecretStr("hunter2")),
        (Strict, {"day": "2026-01-02", "dryRun": True}, Strict(day=date(2026, 1, 2), dryRun=True)),
        (Strict, {"day": "2026-01-02", "dry_run": True}, Strict(day=date(2026, 1, 2), dryRun=True)),
        (Strict | jobs.Request, {"userId": 1, "cents": 2}, jobs.Request(userId=1, cents=2)),
        (Any, {"$fastcore": "Decimal", "value": "1"}, {"$fastcore": "Decimal", "value": "1"}),
    ],
    ids=range(10),
)
def test_untyped_json_arguments_from_other_clients_are_converted_to_the_annotated_types(
    annotation: Any, sent: Any, expected: Any
) -> None:
    assert describe(Receiver(annotation).run({"args": [sent]})) == describe(expected)


def test_conversion_error_names_the_argument_and_quotes_no_secret() -> None:
    failure = Receiver(jobs.Request).run({"args": [{"password": "hunter2"}]})
    assert "take: argument 'value'" in failure.message and "userId" in failure.message
    assert "hunter2" not in repr(failure)


@pytest.mark.parametrize("name", ["this:s", "os:system", "builtins:eval", "eval", "subprocess:Popen"])
def test_class_name_in_a_payload_is_never_imported(name: str) -> None:
    failure = Receiver().run({"args": [{"$fastcore": name, "value": "1"}], "custom": {"typed": True}})
    assert isinstance(failure, Failed) and "does not know" in failure.message
    assert "this" not in sys.modules


@pytest.mark.parametrize(
    "tag",
    [{"$fastcore": "UUID"}, {"$fastcore": [], "value": 1}, {"$fastcore": "date", "value": 5}],
    ids=["no value", "no name", "wrong state"],
)
def test_malformed_type_tag_fails_the_job(tag: Any) -> None:
    failure = Receiver().run({"args": [[tag]], "custom": {"typed": True}})
    assert "take: argument 'value': at value[0]: " in failure.message


@pytest.mark.parametrize("kind", ["dataclass", "model"])
def test_queued_argument_decodes_after_a_class_change_unless_a_field_was_removed_or_a_required_one_added(
    kind: str,
) -> None:
    def version(**fields: Any) -> Any:
        if kind == "model":
            return create_model("Order", **{name: (int, default) for name, default in fields.items()})
        specs = [(name, int) if default is ... else (name, int, default) for name, default in fields.items()]
        return dataclasses.make_dataclass("Order", specs)

    old = version(a=...)
    extended = version(a=..., b=2)
    job = Receiver(old).wire(old(a=1))
    assert Receiver(extended).run(job) == extended(a=1)
    assert "the required field 'b' is missing" in Receiver(version(a=..., b=...)).run(job).message
    assert "has no field 'a'" in Receiver(version(b=2)).run(job).message


@pytest.mark.parametrize(("module", "name"), [("shop", "Kind"), ("old", "Sort")], ids=["moved", "renamed"])
def test_job_queued_before_a_class_rename_decodes_once_the_old_name_is_registered(module: str, name: str) -> None:
    old = enum.Enum("Kind", "A", module="old")  # type: ignore[misc]
    new = enum.Enum(name, "A", module=module)  # type: ignore[misc]
    job = Receiver(old).wire(old.A)
    receiver = Receiver(new)
    assert "does not know" in receiver.run(job).message
    receiver.app.register_type(new, name="old:Kind")
    assert receiver.run(job) is new.A


@pytest.mark.parametrize(
    ("path", "spec", "module"),
    [("jobs.py", None, "jobs"), ("shop/jobs.py", None, "shop.jobs"), ("x.py", "apps.shop.jobs", "apps.shop.jobs")],
    ids=["script", "script in a package", "python -m"],
)
def test_class_defined_in_the_main_script_is_serialized_under_its_module_name(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, path: str, spec: str | None, module: str
) -> None:
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()
    main = SimpleNamespace(__file__=str(tmp_path / path), __spec__=spec and SimpleNamespace(name=spec))
    monkeypatch.setitem(sys.modules, "__main__", main)
    in_main, imported, namesake = (enum.Enum("Kind", "A", module=name) for name in ("__main__", module, "other"))
    job = Receiver(in_main).wire(in_main.A)
    assert Receiver(imported).run(job) is imported.A
    assert Receiver(in_main).run(Receiver(imported).wire(imported.A)) is in_main.A
    assert "does not know" in Receiver(namesake).run(job).message


@pytest.mark.parametrize("codec", [None, "msgpack"])
def test_repr_of_a_job_masks_secrets(codec: str | None) -> None:
    receiver = Receiver(codec=codec)
    with receiver.app.eager() as broker:
        receiver.task.enqueue(SecretStr("hunter2"))
    for job in (broker.jobs[0], receiver.task.build_job([SecretStr("hunter2")], {})):
        assert "$fastcore-secret:**********'" in repr(job)


def test_decoding_fails_if_the_worker_only_knows_a_class_of_the_same_name_from_another_module() -> None:
    billing, shipping = (enum.Enum("Status", "OPEN", module=module) for module in ("billing", "shipping"))
    job = Receiver(billing).wire(billing.OPEN)
    assert "does not know" in Receiver(shipping | None).run(job).message


class Translation(str):
    language: str


class Account(BaseModel):
    name: str


def test_extra_attributes_of_str_subclasses_and_pydantic_models_survive_serialization() -> None:
    text = Translation("hallo")
    text.language = "de"
    assert Receiver(Translation).send(text).language == "de"
    account = Account(name="a").model_copy(update={"role": "admin"})
    assert Receiver(Account).send(account).role == "admin"


class Booking(msgspec.Struct):
    day: Any

    def __post_init__(self) -> None:
        self.day = date.fromisoformat(self.day)


def test_enqueue_rejects_a_struct_whose_post_init_would_prevent_decoding_it() -> None:
    with pytest.raises(SerializationError, match=r"argument 'value'.*__post_init__"):
        Receiver(Booking).wire(Booking("2026-01-31"))


LONG_RANGE = {"$fastcore": "range", "value": [0, 10**6, 1]}
NETWORK = {"$fastcore": "IPv4Network", "value": "10.0.0.0/15"}


@pytest.mark.parametrize(
    ("name", "state"),
    [
        ("bytearray", 10**8),
        ("Fraction", ["1e100000"]),
        *(
            (name, LONG_RANGE)
            for name in ("tuple", "set", "frozenset", "Counter", "complex", "range", "timedelta", "timezone", "deque")
        ),
        ("tuple", NETWORK),
        ("deque", [LONG_RANGE, None]),
        ("dict", [LONG_RANGE]),
        ("OrderedDict", [LONG_RANGE]),
        ("defaultdict", ["int", [LONG_RANGE]]),
    ],
)
def test_small_payload_that_would_decode_to_a_huge_value_fails_the_job(name: str, state: Any) -> None:
    receiver = Receiver()
    tracemalloc.start()
    try:
        failure = receiver.run({"args": [{"$fastcore": name, "value": state}], "custom": {"typed": True}})
        assert tracemalloc.get_traced_memory()[1] < 10 << 20
    finally:
        tracemalloc.stop()
    assert isinstance(failure, Failed) and f"{name} in a task argument" in failure.message
