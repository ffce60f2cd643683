"""Parsing, validation and wire encoding of jobs in the broker."""

import json
import re
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from fastcore_client._shared import retry_backoff
from fastcore_client._shared.job_options import Custom
from fastcore_services.tasks.config import load_settings
from fastcore_services.tasks.core.job import Failure, InvalidJobError, Job, read_job, retry_policy, unique_key
from fastcore_services.tasks.core.nesting import NESTING_MAX
from fastcore_services.tasks.core.timestamps import format_time

NOW = 1_800_000_000_000


def read(**members: Any) -> Job:
    return read_job(json.dumps({"jid": "j1", "jobtype": "mail", "args": [], **members}).encode(), NOW)


def test_omitted_job_fields_get_defaults() -> None:
    job = read()
    assert (job.queue, job.priority, job.retry, job.reserve) == ("default", 128, 25, 1800)
    assert (job.run_at, job.created, job.enqueued, job.expires, job.unique) == (NOW, NOW, NOW, None, b"")
    assert not job.linked and job.options == Custom()


def test_job_fields_are_parsed_and_sent_to_worker() -> None:
    custom = {
        "priority": 0,
        "expires_at": "2027-02-01T00:00:00+01:00",
        "unique_for": 60,
        "unique_until": "start",
        "mine": 1,
    }
    sent = {"queue": "q", "at": "2027-01-15T08:00:05.1239Z", "reserve_for": 90.0, "retry": -1}
    job = read(**sent, created_at="2027-01-01T00:00:00", custom=custom, failure={"old": 1}, state="x")
    assert (job.queue, job.priority, job.reserve, job.retry) == ("q", 0, 90, -1)
    assert format_time(job.run_at) == "2027-01-15T08:00:05.124Z"
    assert format_time(job.created) == "2027-01-01T00:00:00.000Z"
    assert format_time(job.expires or 0) == "2027-01-31T23:00:00.000Z"
    assert len(job.unique) == 16 and job.linked and job.options.unique_until == "start"
    job.failure = Failure(NOW, "E", "it broke", ["line"])
    job.failures = 1
    got = json.loads(job.to_wire(7))
    assert got["custom"] == {**custom, "fencing_token": 7}
    assert got["failure"] == {
        "retry_count": 0,
        "remaining": 0,
        "failed_at": format_time(NOW),
        "next_at": format_time(job.run_at),
        "message": "it broke",
        "errtype": "E",
        "backtrace": ["line"],
    }
    assert {name: got[name] for name in sent} == sent and "state" not in got


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ({"jid": ""}, r"length >= 1.*\$\.jid"),
        ({"jid": 5}, r"Expected `str`.*\$\.jid"),
        ({"jid": "x" * 256}, r"\$\.jid"),
        ({"jid": "é" * 200}, "at most 255 bytes"),
        ({"jid": "a\nb"}, "printable"),
        ({"jid": "\ud800"}, "surrogate"),
        ({"jobtype": None}, r"\$\.jobtype"),
        ({"args": {}}, r"\$\.args.*must be a JSON array"),
        ({"args": None}, r"\$\.args"),
        ({"queue": []}, r"\$\.queue"),
        ({"at": "tomorrow"}, r"RFC 3339 time.*\$\.at"),
        ({"at": 5}, r"\$\.at"),
        ({"at": "1969-12-31T23:59:59Z"}, "not before 1970"),
        ({"retry": "5"}, r"\$\.retry"),
        ({"retry": -2}, r"\$\.retry"),
        ({"retry": True}, r"\$\.retry"),
        ({"retry": 1.5}, r"\$\.retry"),
        ({"reserve_for": -1}, r"\$\.reserve_for"),
        ({"custom": []}, r"Expected `object`.*\$\.custom"),
        ({"custom": {"priority": 256}}, r"\$\.custom\.priority"),
        ({"custom": {"unique_for": 0}}, r"\$\.custom\.unique_for"),
        ({"custom": {"unique_until": "never"}}, r"\$\.custom\.unique_until"),
        ({"custom": {"backoff": {"kind": "slow"}}}, r"\$\.custom\.backoff\.kind"),
        ({"custom": {"limit": {"concurrency": 1}}}, r"`key`.*\$\.custom\.limit"),
    ],
)
def test_invalid_job_field_is_rejected_with_an_error_that_names_the_field(
    members: dict[str, Any], message: str
) -> None:
    with pytest.raises(InvalidJobError, match=message):
        read(**members)


@pytest.mark.parametrize(
    ("members", "path"),
    [(b'"args":[1,[1e999]]', "args[1][0]"), (b'"args":[],"custom":{"limit":null,"mine":-1E400}', "custom[...]")],
)
def test_number_beyond_double_range_is_rejected(members: bytes, path: str) -> None:
    with pytest.raises(InvalidJobError, match=re.escape(f"Number out of range - at `$.{path}`")):
        read_job(b'{"jid":"a","jobtype":"t",%b}' % members, NOW)


@pytest.mark.parametrize("text", [b"null", b"[]", b'"job"', b"{", b'{"jid":"a"}'])
def test_malformed_job_is_rejected(text: bytes) -> None:
    with pytest.raises(InvalidJobError):
        read_job(text, NOW)


@pytest.mark.parametrize(
    ("requested", "seconds"), [(0, 1800), (1, 60), (60, 60), (200_000, 200_000), (10**9, 366 * 86_400)]
)
def test_requested_job_lease_duration_is_clamped_between_one_minute_and_one_day(requested: int, seconds: int) -> None:
    assert read(reserve_for=requested).reserve == seconds


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=12,
)


@given(
    args=st.lists(JSON, max_size=4),
    extra=st.dictionaries(st.sampled_from(["a", "é", "backtrace", ""]), JSON),
    custom=st.booleans(),
    token=st.integers(1, 9),
)
def test_arguments_and_unknown_fields_round_trip(
    args: list[Any], extra: dict[str, Any], custom: bool, token: int
) -> None:
    spec = {"custom": {"track": 1, **extra}} if custom else {}
    text = json.dumps({**extra, "jid": "j", "jobtype": "t", "args": args, **spec}, ensure_ascii=False)
    try:
        sent = f" {text}\n".encode()
    except UnicodeEncodeError:
        return
    job = msgspec.msgpack.decode(msgspec.msgpack.encode(read_job(sent, NOW)), type=Job)
    got = json.loads(job.to_wire(token))
    assert got["args"] == args
    assert got["custom"] == {**spec.get("custom", {}), "fencing_token": token}
    assert all(got[name] == value for name, value in extra.items())


def test_json_numbers_are_preserved_verbatim() -> None:
    job = read_job(b'{"jid":"a","jobtype":"t","args":[1e308,0.10,123456789012345678901234567890]}', NOW)
    assert b"[1e308,0.10,123456789012345678901234567890]" in job.to_wire(1)


def test_unique_key_depends_on_type_queue_and_arguments() -> None:
    assert unique_key("t", "q", [{"a": 1, "b": 2}]) == unique_key("t", "q", [{"b": 2, "a": 1}])
    different = [
        unique_key("t", "q", [1]),
        unique_key("t", "q", ["1"]),
        unique_key("t", "r", [1]),
        unique_key("u", "q", [1]),
    ]
    assert len(set(different)) == 4
    key = {"unique_for": 5, "unique_key": "k"}
    assert read(args=[1], custom=key).unique == read(args=[2], custom=key).unique != read(args=[1]).unique


# --- retry backoff ---


def policy_of(spec: Any) -> retry_backoff.Policy:
    return retry_policy(read(custom={"backoff": spec}))


@pytest.mark.parametrize(
    ("spec", "delays"),
    [
        (None, [15, 16, 31, 96]),
        ({"kind": "exponential", "jitter": False}, [1, 2, 4, 8]),
        ({"kind": "exponential", "first": 3, "base": 10, "cap": 100, "jitter": False}, [3, 30, 100, 100]),
        ({"kind": "exponential"}, [0, 0, 0, 0]),
        ({"kind": "linear", "step": 5, "cap": 12}, [5, 10, 12, 12]),
        ({"kind": "fixed", "delay": 7}, [7, 7, 7, 7]),
        ({"kind": "list", "delays": [1, 10, 60]}, [1, 10, 60, 60]),
    ],
)
def test_backoff_policy_yields_expected_delays(spec: Any, delays: list[float]) -> None:
    found = policy_of(spec)
    assert [found.wait(n, lambda: 0.0) for n in range(4)] == pytest.approx(delays)


def test_backoff_uses_full_jitter_and_is_bounded() -> None:
    curve = policy_of({"kind": "exponential"})
    assert curve.wait(3, lambda: 0.5) == pytest.approx(4)
    assert curve.wait(3, lambda: 0.999) == pytest.approx(8, rel=0.01)
    assert retry_backoff.DEFAULT.wait(2, lambda: 0.999) == 2**4 + 15 + 29 * 3
    for each in (retry_backoff.DEFAULT, curve, policy_of({"kind": "linear", "step": 1e7})):
        assert each.wait(1_000_000, lambda: 0.9) <= retry_backoff.SECONDS_MAX


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        ([], "object"),
        ({}, "kind"),
        ({"kind": "fixed", "delays": [1]}, "unknown field `delays`"),
        ({"kind": "fixed", "delay": "1"}, "delay"),
        ({"kind": "fixed", "delay": True}, "delay"),
        ({"kind": "list"}, "delays"),
        ({"kind": "list", "delays": []}, "delays"),
        ({"kind": "list", "delays": [-1]}, "delays"),
        ({"kind": "exponential", "base": 0.5}, "base"),
        ({"kind": "exponential", "jitter": 1}, "jitter"),
        ({"kind": "linear", "max_age": -1}, "max_age"),
    ],
)
def test_invalid_backoff_policy_is_rejected(spec: Any, message: str) -> None:
    with pytest.raises(InvalidJobError, match=message):
        policy_of(spec)


@pytest.mark.parametrize("text", ["", "[" * 600, "]" * 600, '\\"[' * 600, "[" * 600 + "\\"], ids=range(5))
def test_json_is_accepted_up_to_the_maximum_depth_and_brackets_in_strings_do_not_count(text: str) -> None:
    def job(depth: int) -> bytes:
        args = b"[" * (depth - 1) + b"]" * (depth - 1)
        return b'{"jid":"a","jobtype":"t","note":%b,"args":%b}' % (json.dumps(text).encode(), args)

    read_job(job(NESTING_MAX), 0)
    with pytest.raises(InvalidJobError, match="nested more than"):
        read_job(job(NESTING_MAX + 1), 0)


@pytest.mark.parametrize("name", [b"limit", rb"\u006cimit"])
def test_limit_is_found_under_any_spelling_of_its_name(name: bytes) -> None:
    job = read_job(b'{"jid":"a","jobtype":"t","args":[],"custom":{"%b":{"key":"k","concurrency":1}}}' % name, 0)
    assert job.limit is not None and job.limit.key == "k"


@pytest.mark.parametrize(("size", "is_valid"), [("999", False), ("1000", True), ("16MB", True), ("17MB", False)])
def test_size_limit_of_the_embedded_store_is_bounded(size: str, is_valid: bool) -> None:
    problems = load_settings(text=f"limits: {{line_bytes: {size}}}", environ={}).problems
    assert ["limits.line_bytes" in str(problem) for problem in problems] == ([] if is_valid else [True])
