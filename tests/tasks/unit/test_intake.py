"""The compiled fast path for plain jobs agrees with `read_job` and accepts only valid JSON."""

import json
from contextlib import closing
from typing import Any

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from fastcore.disk import SimDisk
from fastcore_client._shared.job_options import YEAR
from fastcore_client.job import LARGE_BYTES
from fastcore_services.tasks.core.job import RESERVED_OPTIONS, InvalidJobError, Job, read_job
from fastcore_services.tasks.store.embedded import EmbeddedStore
from fastcore_services.tasks.store.interface import StoreRules
from tests.support.short_runs import runs

NOW = 1_800_000_000_000

JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=3),
    max_leaves=8,
)
NAMES = st.sampled_from(["a", "mail", "x" * 255, "x" * 256, "", "é", 'q"q', "a b", "fastcore.dead_letter", 5, None])
JOBS = st.fixed_dictionaries(
    {"jid": NAMES, "jobtype": NAMES, "args": st.lists(JSON, max_size=3) | JSON},
    optional={
        "queue": NAMES,
        "retry": st.sampled_from([-2, -1, 0, 25, 1_000_000, 1_000_001, 1.0, "1", None]),
        "reserve_for": st.sampled_from([0, 1, 90, 90.5, 10**9, 10**10, -1, None]),
        "custom": st.dictionaries(st.sampled_from([*RESERVED_OPTIONS, "mine", "kwargs", "é"]), JSON, max_size=3)
        | st.fixed_dictionaries({"priority": st.integers(-1, 300)})
        | st.none(),
        "mine": JSON,
        "created_at": st.just("2027-01-01T00:00:00Z"),
    },
)


@pytest.fixture(scope="module")
def store() -> EmbeddedStore:
    return EmbeddedStore(SimDisk(1), None, NOW, segment_bytes=1 << 20)


def parse_with_fast_path(store: EmbeddedStore, text: bytes) -> Job | None:
    store.flush()
    result = store._intake.push([text], NOW)
    if result is None or result[1]:
        return None
    [(_, value)] = store._db.jobs.scan()
    return msgspec.msgpack.decode(value, type=Job)


def normalize(job: Job) -> dict[str, Any]:
    """Return a job's fields in a form that ignores JSON whitespace."""
    members = msgspec.structs.asdict(job)
    wire = json.loads(job.to_wire(1), parse_float=str, parse_int=str)
    return {**members, "members": None, "custom": None, "wire": wire}


@settings(max_examples=runs(1000))
@given(job=JOBS, ascii_only=st.booleans(), indent=st.sampled_from([None, 1]))
def test_fast_path_parser_and_full_parser_produce_the_same_job(
    store: EmbeddedStore, job: dict[str, Any], ascii_only: bool, indent: Any
) -> None:
    try:
        text = json.dumps(job, ensure_ascii=ascii_only, indent=indent).encode()
    except UnicodeEncodeError:
        return
    found = parse_with_fast_path(store, text)
    if found is not None:
        assert normalize(found) == normalize(read_job(text, NOW))


@pytest.mark.parametrize(
    ("name", "accepted", "others"),
    [
        ("notify", [True], [False, 1, "true", None]),
        ("enqueue_token", ["a", "~" * 64], ["", "x" * 65, "a b", "é", 'q"q', 5, None]),
        ("enqueue_token_ttl", [1, YEAR], [0, -1, YEAR + 1, 1.5, "1", None]),
    ],
)
def test_fast_path_takes_valid_tokens_and_requests_for_notices(
    store: EmbeddedStore, name: str, accepted: list[Any], others: list[Any]
) -> None:
    def job_with(value: Any) -> bytes:
        return json.dumps({"jid": "a", "jobtype": "t", "args": [], "custom": {name: value}}).encode()

    for text in map(job_with, accepted):
        found = parse_with_fast_path(store, text)
        assert found is not None
        assert normalize(found) == normalize(read_job(text, NOW))
    for text in map(job_with, others):
        assert parse_with_fast_path(store, text) is None


def job_with_token(jid: str) -> bytes:
    return json.dumps({"jid": jid, "jobtype": "t", "args": [], "custom": {"enqueue_token": "mine"}}).encode()


@pytest.mark.parametrize("is_flushed", [False, True], ids=["in memory", "on disk"])
def test_fast_path_does_not_enqueue_a_resent_job_that_has_ended(is_flushed: bool) -> None:
    with closing(EmbeddedStore(SimDisk(1), None, NOW, segment_bytes=1 << 20)) as store:
        store.push_texts([job_with_token("a")], NOW)
        store.cancel(["a"], NOW)
        if is_flushed:
            store._db.flush()
        assert store.push_texts([job_with_token("a")], NOW) == [None]
        assert store.push_array(b"[%b]" % job_with_token("a"), NOW) == {}
        assert store.job("a") is None


def test_fast_path_obeys_the_limit_on_receipts() -> None:
    with closing(EmbeddedStore(SimDisk(1), StoreRules(receipts_max=1), NOW, segment_bytes=1 << 20)) as store:
        store.push_texts([job_with_token("a")], NOW)
        store.cancel(["a"], NOW)
        assert "deduplication records" in str(store.push_texts([job_with_token("b")], NOW))


@pytest.mark.parametrize("size", [LARGE_BYTES, LARGE_BYTES + 1])
def test_fast_path_leaves_a_large_job_to_the_full_parser(size: int) -> None:
    text = b'{"jid":"a","jobtype":"t","args":[]'.ljust(size - 1) + b"}"
    with closing(EmbeddedStore(SimDisk(1), ballast=False)) as store:
        _, slow_path = store._intake.push_array(b"[%b]" % text, NOW, 1) or ({}, [])
    assert bool(slow_path) == (size > LARGE_BYTES)


@pytest.mark.parametrize("push", ["push_text", "push_texts", "push_array"])
def test_every_push_method_rejects_number_beyond_double_range(store: EmbeddedStore, push: str) -> None:
    text = b'{"jid":"huge","jobtype":"t","args":[1e999]}'
    if push == "push_text":
        with pytest.raises(InvalidJobError, match="out of range"):
            store.push_text(text, NOW)
    elif push == "push_texts":
        assert "out of range" in str(store.push_texts([text], NOW))
    else:
        assert "out of range" in store.push_array(b"[%b]" % text, NOW)["huge"]
    assert store.job("huge") is None


PLAIN = (
    b'{"jid":"a","jobtype":"t","args":[1,-0.5e3,"x\\n",{"a":[true,null]}],"queue":"q","custom":{"priority":9,"m":{},'
    b'"notify":true,"enqueue_token":"e","enqueue_token_ttl":70}}'
)


@settings(max_examples=runs(2000))
@given(
    at=st.integers(0, len(PLAIN) - 1), cut=st.integers(0, 3), put=st.text(max_size=2).map(lambda text: text.encode())
)
@example(at=0, cut=0, put=b"")
def test_fast_path_parser_accepts_mutated_input_only_if_it_is_a_valid_job(
    store: EmbeddedStore, at: int, cut: int, put: bytes
) -> None:
    text = PLAIN[:at] + put + PLAIN[at + cut :]
    try:
        text.decode()
    except UnicodeDecodeError:
        return
    found = parse_with_fast_path(store, text)
    if found is not None:
        json.loads(text, parse_constant=pytest.fail)
        assert normalize(found) == normalize(read_job(text, NOW))
    elif text == PLAIN:
        pytest.fail("the fast path must accept the unmodified job")


@given(jobs=st.lists(JOBS, max_size=6))
def test_bulk_push_accepts_the_same_jobs_as_the_single_job_parser(
    store: EmbeddedStore, jobs: list[dict[str, Any]]
) -> None:
    try:
        text = json.dumps(jobs, ensure_ascii=False).encode()
    except UnicodeEncodeError:
        return
    store.flush()
    errors = store.push_array(text, NOW)
    stored = {key.decode() for key, _ in store._db.jobs.scan()}
    good = set()
    for index, job in enumerate(jobs):
        try:
            good.add(read_job(json.dumps(job).encode(), NOW).jid)
        except InvalidJobError:
            assert (job["jid"] if isinstance(job["jid"], str) and job["jid"] else str(index)) in errors
    assert stored == good and len(store._memory.waiting) == len(good)


@pytest.mark.parametrize("text", [b"", b"{}", b"[", b"[{}", b"[1,]", b"[,1]", b"[1 2]", b"[] x", b"null"])
def test_push_array_rejects_malformed_array(store: EmbeddedStore, text: bytes) -> None:
    with pytest.raises(InvalidJobError):
        store.push_array(text, NOW)
