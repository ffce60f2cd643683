"""Caching and revocation of auth results in AuthService, using real shared-memory tables.

A stub replaces the proxy engine: tests submit credentials directly and inspect the results.
"""

import hashlib
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import gevent
import pytest

from fastcore._internal.jwt import CredentialError
from fastcore._internal.proxy import REASONS
from fastcore.metrics import Metrics
from fastcore.shm import Region
from fastcore_services.gateway.auth import authenticator
from fastcore_services.gateway.auth.authenticator import AuthService
from fastcore_services.gateway.auth.revocations import TableFullError
from fastcore_services.gateway.auth.verification import KeysNeededError, subject_bytes, tag, token_tag
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.consumers import operations
from tests.gateway.support.locked_table import LockedTable

DIGEST = hashlib.sha256(b"key").hexdigest()
TEXT = f"""
auth:
  memory: 1MB
  providers:
    p: {{api_keys: {{header: X-K, keys: [{{sha256: '{DIGEST}', subject: alice, scopes: [read]}}]}}}}
upstreams: {{u: {{targets: ['127.0.0.1:1']}}}}
routes: [{{path: /, upstream: u, auth: {{providers: p, scopes: [read]}}}}]
"""
KEY = b"k" * 32


@pytest.fixture(autouse=True)
def private_state_directory(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("STATE_DIRECTORY", raising=False)
    monkeypatch.chdir(tmp_path)


class StubEngine:
    """A stub for the engine's Authenticator that records auth results."""

    def __init__(self) -> None:
        self.settled: list[tuple[bytes, bytes]] = []

    def credential(self, key: bytes) -> bytes:
        return b"key" if key == KEY else key.hex().encode()

    def complete(self, key: bytes, result: bytes) -> bool:
        self.settled.append((key, result))
        return True


def service(region: Region | None = None, text: str = TEXT) -> tuple[AuthService, StubEngine]:
    loaded = load_settings("g.yaml", text=text, environ={})
    assert loaded.settings is not None, loaded.problems
    region = region or Region()
    worker = AuthService(loaded.settings, region, Metrics(region), "test")
    engine = StubEngine()
    worker.authenticator = engine  # type: ignore[assignment]
    return worker, engine


def reason(result: bytes) -> str:
    return REASONS[result[34]]


def test_valid_and_invalid_credentials_are_cached_in_separate_tables() -> None:
    worker, engine = service()
    worker._dispatch(0, KEY, 0)
    assert reason(engine.settled[0][1]) == "ok" and worker.verified.get(KEY) == engine.settled[0][1]
    worker._dispatch(0, b"o" * 32, 0)
    assert reason(engine.settled[1][1]) == "unknown" and worker.refused.get(b"o" * 32) == engine.settled[1][1]
    assert len(worker.verified) == 1 and len(worker.refused) == 1


def test_cached_invalid_credentials_do_not_evict_cached_valid_ones() -> None:
    worker, _ = service()
    worker._dispatch(0, KEY, 0)
    for number in range(5000):
        worker._dispatch(0, number.to_bytes(32, "big"), 0)
    assert worker.refused.stats().evictions > 0
    assert worker.verified.get(KEY) is not None and worker.verified.stats().evictions == 0


def test_auth_cache_is_shared_by_workers() -> None:
    region = Region()
    one, _ = service(region)
    two, _ = service(region)
    one._dispatch(0, KEY, 0)
    assert two.verified.get(KEY) is not None
    two.revoke(token="key")
    assert one.verified.get(KEY) is None


class RacingTable:
    """A table wrapper that calls `revoke` right after the method named by `step`."""

    def __init__(self, table: Any, step: str, revoke: Callable[[], object]):
        self.stamp = table.stamp
        self.set = table.set
        setattr(self, step, call_then(getattr(table, step), revoke))


def call_then(call: Callable[..., Any], then: Callable[[], object]) -> Callable[..., Any]:
    def wrapped(*arguments: Any, **options: Any) -> Any:
        found = call(*arguments, **options)
        then()
        return found

    return wrapped


@pytest.mark.parametrize("step", ["verify", "stamp", "covers", "set"])
@pytest.mark.parametrize("selector", [{"token": "key"}, {"sub": "alice"}, {"sub": "alice", "provider": "p"}])
def test_credential_revoked_during_verification_is_not_cached(
    selector: dict[str, str], step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another worker revokes the credential between two steps of its verification."""
    region = Region()
    verifying, engine = service(region)
    other, _ = service(region)

    def revoke() -> None:
        other.revoke(**selector)

    if step == "verify":
        monkeypatch.setattr(
            verifying._by_number[0].verifier, "verify", call_then(verifying._by_number[0].verifier.verify, revoke)
        )
    elif step == "covers":
        monkeypatch.setattr(verifying.revocations, "covers", call_then(verifying.revocations.covers, revoke))
    else:
        verifying._by_number[0].results.verified = RacingTable(verifying.verified, step, revoke)  # type: ignore[assignment]
    verifying._dispatch(0, KEY, 0)
    assert len(engine.settled) == 1  # The in-flight request may still have been accepted.
    assert other.verified.get(KEY) is None
    later, engine = service(region)
    later._dispatch(0, KEY, 0)
    assert reason(engine.settled[0][1]) == "revoked"


@pytest.mark.parametrize(("exists", "expected"), [(True, "unknown"), (False, "ok")])
def test_consumer_changed_during_verification_is_not_cached(
    exists: bool, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker, engine = service(
        text=TEXT.replace(DIGEST, "0" * 64).replace("X-K,", "X-K, consumers: true,") + "plans: {a: {}}"
    )
    store = worker.consumers
    verifier = worker._by_number[0].verifier
    assert store is not None
    consumer = operations.NewConsumer(name="ann", plan="a", keys=(operations.NewKey(sha256=DIGEST),))

    def toggle() -> None:
        def write(db: Any) -> None:
            with db.writing():
                operations.delete(db, "ann") if db.get("ann") else operations.save(db, consumer, "a", "$", merge=False)

        store.execute(write)
        store.refresh()

    if exists:
        toggle()
    with monkeypatch.context() as patch:
        patch.setattr(verifier, "_owner_of", call_then(store.owner_of, toggle))
        worker._resolve(worker._by_number[0], KEY, 0)
    assert (worker.verified.get(KEY), worker.refused.get(KEY)) == (None, None)
    worker._resolve(worker._by_number[0], KEY, 0)
    worker.stop()
    assert reason(engine.settled[1][1]) == expected


def test_exception_during_credential_verification_reports_auth_as_unavailable_and_is_not_cached(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    worker, engine = service()

    def fails(*_: object) -> None:
        raise RuntimeError("odd")

    monkeypatch.setattr(worker._by_number[0].verifier, "verify", fails)
    worker._dispatch(0, KEY, 0)
    assert reason(engine.settled[0][1]) == "unavailable" and worker.refused.get(KEY) is None
    assert "unexpected error verifying a credential" in caplog.text and "b'key'" not in caplog.text


@pytest.mark.parametrize(("keys_arrived", "expected"), [(True, "ok"), (False, "unknown_key")])
def test_token_is_verified_again_if_signing_keys_are_fetched_during_verification(
    keys_arrived: bool, expected: str
) -> None:
    """The token is queued for lack of a key. By the time it is dequeued, the fetch is over and no other is due."""
    worker, engine = service()
    provider = worker._by_number[0]
    verifier = provider.verifier

    class Fetched:
        error = ""

        def fetch(self) -> bool:
            if keys_arrived:
                provider.results.verifier = verifier
            return False

    class Keyless:
        def verify(self, *_: object) -> None:
            raise KeysNeededError

    provider.remote = Fetched()  # type: ignore[assignment]
    provider.results.verifier = Keyless()  # type: ignore[assignment]
    worker._resolve(provider, KEY, 0)
    assert [reason(result) for _, result in engine.settled] == [expected]


def test_credential_is_accepted_even_if_caching_it_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    worker, engine = service()

    class Busy:
        stamp = worker.verified.stamp

        def set(self, *_: object, **__: object) -> None:
            raise TimeoutError("busy")

    worker._by_number[0].results.verified = Busy()  # type: ignore[assignment]
    worker._dispatch(0, KEY, 0)
    assert reason(engine.settled[0][1]) == "ok"


def test_reload_that_changes_the_auth_cache_size_keeps_the_existing_cache(caplog: pytest.LogCaptureFixture) -> None:
    region = Region()
    service(region)[0]._dispatch(0, KEY, 0)
    worker, _ = service(region, TEXT.replace("memory: 1MB", "memory: 2MB"))
    assert worker.verified.get(KEY) is not None
    assert "keep their size" in caplog.text


def test_long_token_is_hashed_to_a_short_cache_tag_and_overlong_subject_is_rejected() -> None:
    assert len(tag("token", "p", b"x" * 10_000)) < 64
    with pytest.raises(CredentialError):
        subject_bytes("x" * 1000)


def with_revocation_file(path: Path, region: Region | None = None, text: str = TEXT) -> AuthService:
    return service(region, text.replace("  memory: 1MB\n", f"  memory: 1MB\n  revocations: {path}\n"))[0]


def save(path: Path, marks: list[bytes]) -> None:
    now = time.time()
    path.write_text("".join(json.dumps({"mark": mark.hex(), "at": now, "until": now + 600}) + "\n" for mark in marks))


def verify_key(worker: AuthService) -> str:
    engine = StubEngine()
    worker.authenticator = engine  # type: ignore[assignment]
    worker._dispatch(0, KEY, 0)
    return reason(engine.settled[0][1])


def test_second_revocation_of_a_subject_survives_a_restart(tmp_path: Path) -> None:
    first = with_revocation_file(tmp_path / "revoked")
    first.revoke(sub="alice", seconds=600)
    issued = time.time()
    first.revoke(sub="alice", seconds=6000)
    restarted = with_revocation_file(tmp_path / "revoked")
    mark = tag("sub", "", "alice")
    assert restarted.revocations.covers([], [mark], issued)
    assert restarted.revocations._table.find(mark).ttl > 600


def test_second_revocation_of_a_subject_does_not_shorten_the_first(tmp_path: Path) -> None:
    first = with_revocation_file(tmp_path / "revoked")
    first.revoke(sub="alice", seconds=6000)
    first.revoke(sub="alice", seconds=600)
    for each in (first, with_revocation_file(tmp_path / "revoked")):
        assert each.revocations._table.find(tag("sub", "", "alice")).ttl > 600


@pytest.mark.parametrize("mark", [token_tag(b"key"), tag("sub", "p", "alice")], ids=["token", "sub"])
def test_revocations_from_the_file_are_enforced_even_if_the_in_memory_table_is_too_small(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mark: bytes
) -> None:
    monkeypatch.setattr(authenticator, "MEMORY", 1 << 17)
    save(tmp_path / "revoked", [*(tag("jti", "p", str(number)) for number in range(300)), mark])
    region = Region()
    assert verify_key(service(region)[0]) == "ok"
    for _ in range(2):
        worker = with_revocation_file(tmp_path / "revoked", region)
        assert worker.verified.get(KEY) is None and verify_key(worker) == "revoked"


def test_revocation_from_the_file_overrides_an_older_in_memory_one_for_the_same_subject(tmp_path: Path) -> None:
    region = Region()
    mark = tag("sub", "p", "alice")
    service(region)[0].revocations.add(mark, 600, now=1000.0)
    save(tmp_path / "revoked", [mark])
    assert with_revocation_file(tmp_path / "revoked", region).revocations.covers([], [mark], 2000.0)


def test_revocation_waits_for_the_lock_of_the_revocation_table() -> None:
    worker, _ = service()
    table = LockedTable(worker.revocations._table)
    worker.revocations._table = table  # type: ignore[assignment]
    gevent.spawn(table.unlock)
    worker.revoke(token="key")
    assert verify_key(worker) == "revoked"


def test_revocation_for_all_providers_survives_renaming_a_provider(tmp_path: Path) -> None:
    with_revocation_file(tmp_path / "revoked").revoke(sub="alice")
    renamed = TEXT.replace("    p:", "    q:").replace("providers: p", "providers: q")
    assert verify_key(with_revocation_file(tmp_path / "revoked", text=renamed)) == "revoked"


def test_revocation_for_one_provider_does_not_affect_another() -> None:
    region = Region()
    service(region, TEXT.replace("    p:", "    q:").replace("providers: p", "providers: q"))[0].revoke(
        sub="alice", provider="q"
    )
    assert verify_key(service(region)[0]) == "ok"


def test_credentials_are_refused_if_the_directory_of_the_revocation_file_is_missing(tmp_path: Path) -> None:
    assert verify_key(with_revocation_file(tmp_path / "unmounted/revoked")) == "unavailable"


@pytest.mark.parametrize("had_file", [False, True], ids=["set", "changed"])
def test_existing_revocations_are_saved_without_duplicates_to_a_newly_configured_file(
    tmp_path: Path, had_file: bool
) -> None:
    region = Region()
    file = tmp_path / "new"
    first = with_revocation_file(tmp_path / "old", region) if had_file else service(region)[0]
    first.revoke(sub="alice", seconds=600)
    until = first.revoke(sub="alice", seconds=6000)
    issued_later = time.time()
    for _ in range(2):
        with_revocation_file(file, region)
    assert [json.loads(record)["until"] for record in file.read_text().splitlines()] == [pytest.approx(until, abs=60)]
    restarted = with_revocation_file(file)
    assert verify_key(restarted) == "revoked"
    assert not restarted.revocations.covers([], [tag("sub", "", "alice")], issued_later)


def test_full_revocation_table_is_saved_completely_to_a_newly_configured_file(tmp_path: Path) -> None:
    region = Region()
    count = 0
    first, _ = service(region, text=TEXT + "redis: redis://127.0.0.1:1")  # This has no file to sync 8,000 times.
    with pytest.raises(TableFullError):
        while True:
            first.revoke(jti=str(count))
            count += 1
    with_revocation_file(tmp_path / "new", region)
    saved = {json.loads(record)["mark"] for record in (tmp_path / "new").read_text().splitlines()}
    assert count >= 8000 and saved == {tag("jti", "", str(number)).hex() for number in range(count)}


@pytest.mark.parametrize("redis", ["", "redis: redis://127.0.0.1:1"])
def test_default_revocation_file_is_enforced_but_does_not_stand_in_for_redis(redis: str) -> None:
    service()[0].revoke(token="key")
    assert Path("var/gateway/revocations").exists()
    worker, engine = service(text=TEXT + redis)
    worker._dispatch(0, KEY, b"key")
    assert reason(engine.settled[0][1]) == "revoked"
    assert (worker.has_revocation_file or worker.revocations.is_table_complete()) == (not redis)
