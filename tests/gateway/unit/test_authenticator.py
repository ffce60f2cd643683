"""Caching and revocation of auth results in AuthService, using real shared-memory tables and a real store.

A stub replaces the proxy engine: tests submit credentials directly and inspect the results.
"""

import hashlib
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from fastcore._internal.jwt import CredentialError
from fastcore._internal.proxy import REASONS
from fastcore.metrics import Metrics
from fastcore.shm import Region
from fastcore_services.gateway.auth.authenticator import AuthService
from fastcore_services.gateway.auth.revocation import revocation_of
from fastcore_services.gateway.auth.verification import KeysNeededError, subject_bytes, tag, token_tag
from fastcore_services.gateway.config import load_settings
from fastcore_services.gateway.config.auth import Provider
from fastcore_services.gateway.fleet import change_follower
from fastcore_services.gateway.fleet.change_follower import ChangeFollower
from fastcore_services.gateway.fleet.replica import Replica
from fastcore_services.gateway.reload.shared_directory import SharedDirectory
from fastcore_services.gateway.store import changes, consumers, revocations
from fastcore_services.gateway.store.records import Consumer, Key, Revocation
from fastcore_services.gateway.store.sqlite import SqliteDatabase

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
RENAMED = TEXT.replace("    p:", "    q:").replace("providers: p", "providers: q")


class StubEngine:
    """A stub for the engine's Authenticator that records auth results."""

    def __init__(self) -> None:
        self.settled: list[tuple[bytes, bytes]] = []

    def credential(self, key: bytes) -> bytes:
        return b"key" if key == KEY else key.hex().encode()

    def complete(self, key: bytes, result: bytes) -> bool:
        self.settled.append((key, result))
        return True


class Machine:
    """The state that the workers of one gateway share. Machines in one `directory` have the same store."""

    def __init__(self, directory: Path):
        self.directory = directory
        self.database = SqliteDatabase(directory / "gateway.db")
        self._region = Region()
        shared = SharedDirectory(Path(tempfile.mkdtemp(dir=directory)))
        self.replica = Replica(shared.path / "replica.db", self._region)
        self.catch_up = ChangeFollower(self.database, self.replica, shared, self._region).catch_up
        self.catch_up()

    def start_worker(self, text: str = TEXT) -> tuple[AuthService, StubEngine]:
        loaded = load_settings("g.yaml", text=text, environ={})
        assert loaded.settings is not None, loaded.problems
        worker = AuthService(loaded.settings, self._region, self.replica, Metrics(self._region), "test")
        engine = StubEngine()
        worker.authenticator = engine  # type: ignore[assignment]
        return worker, engine

    def verify_key(self, text: str = TEXT) -> str:
        worker, engine = self.start_worker(text)
        worker._dispatch(0, KEY, 0)
        return reason(engine.settled[0][1])

    def revoke(self, seconds: float | None = None, **selector: str) -> None:
        providers = {name: Provider.model_construct() for name in "pq"}
        self.store(revocation_of(providers, time.time(), seconds, **selector))

    def store(self, *added: Revocation) -> None:
        with self.database.writing() as session:
            revocations.add(session, added)
        self.catch_up()


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


def reason(result: bytes) -> str:
    return REASONS[result[36]]


def test_valid_and_invalid_credentials_are_cached_in_separate_tables(machine: Machine) -> None:
    worker, engine = machine.start_worker()
    worker._dispatch(0, KEY, 0)
    assert reason(engine.settled[0][1]) == "ok" and worker.verified.get(KEY) == engine.settled[0][1]
    worker._dispatch(0, b"o" * 32, 0)
    assert reason(engine.settled[1][1]) == "unknown" and worker.refused.get(b"o" * 32) == engine.settled[1][1]
    assert len(worker.verified) == 1 and len(worker.refused) == 1


def test_cached_invalid_credentials_do_not_evict_cached_valid_ones(machine: Machine) -> None:
    worker, _ = machine.start_worker()
    worker._dispatch(0, KEY, 0)
    for number in range(5000):
        worker._dispatch(0, number.to_bytes(32, "big"), 0)
    assert worker.refused.stats().evictions > 0
    assert worker.verified.get(KEY) is not None and worker.verified.stats().evictions == 0


def test_auth_cache_is_shared_by_workers(machine: Machine) -> None:
    one, _ = machine.start_worker()
    two, _ = machine.start_worker()
    one._dispatch(0, KEY, 0)
    assert two.verified.get(KEY) is not None
    machine.revoke(token="key")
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


@pytest.mark.parametrize("step", ["verify", "stamp", "is_revoked", "set"])
@pytest.mark.parametrize("selector", [{"token": "key"}, {"sub": "alice"}, {"sub": "alice", "provider": "p"}])
def test_credential_revoked_during_verification_is_not_cached(
    machine: Machine, selector: dict[str, str], step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another worker revokes the credential between two steps of its verification."""
    verifying, engine = machine.start_worker()
    other, _ = machine.start_worker()

    def revoke() -> None:
        machine.revoke(None, **selector)

    if step == "verify":
        monkeypatch.setattr(
            verifying._by_number[0].verifier, "verify", call_then(verifying._by_number[0].verifier.verify, revoke)
        )
    elif step == "is_revoked":
        machine.revoke(jti="unrelated")  # Without any revocation, the lookup is skipped.
        monkeypatch.setattr(machine.replica, "is_revoked", call_then(machine.replica.is_revoked, revoke))
    else:
        verifying._by_number[0].results.verified = RacingTable(verifying.verified, step, revoke)  # type: ignore[assignment]
    verifying._dispatch(0, KEY, 0)
    assert len(engine.settled) == 1  # The in-flight request may still have been accepted.
    assert other.verified.get(KEY) is None
    later, engine = machine.start_worker()
    later._dispatch(0, KEY, 0)
    assert reason(engine.settled[0][1]) == "revoked"


@pytest.mark.parametrize(("exists", "expected"), [(True, "unknown"), (False, "ok")])
def test_consumer_changed_during_verification_is_not_cached(
    machine: Machine, exists: bool, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker, engine = machine.start_worker(
        text=TEXT.replace(DIGEST, "0" * 64).replace("X-K,", "X-K, consumers: true,") + "plans: {a: {}}"
    )
    verifier = worker._by_number[0].verifier
    consumer = Consumer("ann", "a", 0.0, keys=(Key("id", DIGEST, 0.0, 0),))

    def toggle() -> None:
        with machine.database.writing() as session:
            changes.lock(session)
            if consumers.find(session, ["ann"]):
                consumers.save(session, [], ["ann"], {})
            else:
                consumers.save(session, [consumer], [], {})
        machine.catch_up()

    if exists:
        toggle()
    with monkeypatch.context() as patch:
        patch.setattr(verifier, "_find_key", call_then(machine.replica.find_key, toggle))
        worker._resolve(worker._by_number[0], KEY, 0)
    assert (worker.verified.get(KEY), worker.refused.get(KEY)) == (None, None)
    worker._resolve(worker._by_number[0], KEY, 0)
    worker.stop()
    assert reason(engine.settled[1][1]) == expected


def test_exception_during_credential_verification_reports_auth_as_unavailable_and_is_not_cached(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    worker, engine = machine.start_worker()

    def fails(*_: object) -> None:
        raise RuntimeError("odd")

    monkeypatch.setattr(worker._by_number[0].verifier, "verify", fails)
    worker._dispatch(0, KEY, 0)
    assert reason(engine.settled[0][1]) == "unavailable" and worker.refused.get(KEY) is None
    assert "unexpected error verifying a credential" in caplog.text and "b'key'" not in caplog.text


@pytest.mark.parametrize(("keys_arrived", "expected"), [(True, "ok"), (False, "unknown_key")])
def test_token_is_verified_again_if_signing_keys_are_fetched_during_verification(
    machine: Machine, keys_arrived: bool, expected: str
) -> None:
    """The token is queued for lack of a key. By the time it is dequeued, the fetch is over and no other is due."""
    worker, engine = machine.start_worker()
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


def test_credential_is_accepted_even_if_caching_it_fails(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    worker, engine = machine.start_worker()

    class Busy:
        stamp = worker.verified.stamp

        def set(self, *_: object, **__: object) -> None:
            raise TimeoutError("busy")

    worker._by_number[0].results.verified = Busy()  # type: ignore[assignment]
    worker._dispatch(0, KEY, 0)
    assert reason(engine.settled[0][1]) == "ok"


def test_reload_that_changes_the_auth_cache_size_keeps_the_existing_cache(
    machine: Machine, caplog: pytest.LogCaptureFixture
) -> None:
    machine.start_worker()[0]._dispatch(0, KEY, 0)
    worker, _ = machine.start_worker(TEXT.replace("memory: 1MB", "memory: 2MB"))
    assert worker.verified.get(KEY) is not None
    assert "keep their size" in caplog.text


def test_long_token_is_hashed_to_a_short_cache_tag_and_overlong_subject_is_rejected() -> None:
    assert len(tag("token", "p", b"x" * 10_000)) < 64
    with pytest.raises(CredentialError):
        subject_bytes("x" * 1000)


def test_second_revocation_of_a_subject_survives_a_restart(machine: Machine) -> None:
    machine.revoke(sub="alice", seconds=600)
    issued = time.time()
    machine.revoke(sub="alice", seconds=6000)
    assert Machine(machine.directory).replica.is_revoked([], [tag("sub", "", "alice")], issued)
    assert revocations.page(machine.database, "", 1)[0].expires >= issued + 6000


def test_second_revocation_of_a_subject_does_not_shorten_the_first(machine: Machine) -> None:
    machine.revoke(sub="alice", seconds=6000)
    machine.revoke(sub="alice", seconds=-1)
    assert machine.verify_key() == Machine(machine.directory).verify_key() == "revoked"


@pytest.mark.parametrize("mark", [token_tag(b"key"), tag("sub", "p", "alice")], ids=["token", "sub"])
def test_revocations_are_enforced_even_if_they_fill_several_pages(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, mark: bytes
) -> None:
    monkeypatch.setattr(change_follower, "PAGE", 10)
    assert machine.verify_key() == "ok"
    marks = [*(tag("jti", "p", str(number)) for number in range(300)), mark]
    machine.store(*(Revocation(each.hex(), time.time(), time.time() + 600) for each in marks))
    for each in (machine, Machine(machine.directory)):
        assert each.start_worker()[0].verified.get(KEY) is None and each.verify_key() == "revoked"


def test_revocation_for_all_providers_survives_renaming_a_provider(machine: Machine) -> None:
    machine.revoke(sub="alice")
    assert Machine(machine.directory).verify_key(RENAMED) == "revoked"


def test_revocation_for_one_provider_does_not_affect_another(machine: Machine) -> None:
    machine.revoke(sub="alice", provider="q")
    assert (machine.verify_key(), machine.verify_key(RENAMED)) == ("ok", "revoked")
