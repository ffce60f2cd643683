"""One worker's authentication over a real table: what is remembered, and that a revocation is never overtaken.

The engine's line is the test's: credentials go in by hand, and verdicts are read from the tables.
"""

import hashlib
import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import gevent
import pytest

from fastcore.metrics import Metrics
from fastcore.proxy import REASONS
from fastcore.shm import Region
from fastcore_services.common.jwt.jws import CredentialError
from fastcore_services.gateway.auth import authenticator
from fastcore_services.gateway.auth.authenticator import AuthService
from fastcore_services.gateway.auth.revocations import TableFullError, tag, token_tag
from fastcore_services.gateway.auth.verifiers import KeysNeededError, subject_bytes
from fastcore_services.gateway.config import load_settings
from tests.support.gateway.locked_table import LockedTable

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


class Line:
    """In the place of the engine's Authenticator."""

    def __init__(self) -> None:
        self.settled: list[tuple[bytes, bytes]] = []

    def settle(self, key: bytes, verdict: bytes) -> bool:
        self.settled.append((key, verdict))
        return True


def service(region: Region | None = None, text: str = TEXT) -> tuple[AuthService, Line]:
    loaded = load_settings("g.yaml", text=text, environ={})
    assert loaded.settings is not None, loaded.problems
    region = region or Region()
    made = AuthService(loaded.settings, region, Metrics(region), "test")
    made.authenticator = line = Line()  # type: ignore[assignment]
    return made, line


def reason(verdict: bytes) -> str:
    return REASONS[verdict[20]]


def test_a_good_credential_is_remembered_and_a_bad_one_elsewhere() -> None:
    made, line = service()
    made._dispatch(0, KEY, b"key")
    assert reason(line.settled[0][1]) == "ok" and made.verified.get(KEY) == line.settled[0][1]
    made._dispatch(0, b"o" * 32, b"other")
    assert reason(line.settled[1][1]) == "unknown" and made.refused.get(b"o" * 32) == line.settled[1][1]
    assert len(made.verified) == 1 and len(made.refused) == 1


def test_many_bad_credentials_do_not_push_out_good_ones() -> None:
    made, _ = service()
    made._dispatch(0, KEY, b"key")
    for number in range(5000):
        made._dispatch(0, number.to_bytes(32, "big"), b"%d" % number)
    assert made.refused.stats().evictions > 0
    assert made.verified.get(KEY) is not None and made.verified.stats().evictions == 0


def test_tables_are_shared_by_workers() -> None:
    region = Region()
    one, _ = service(region)
    two, _ = service(region)
    one._dispatch(0, KEY, b"key")
    assert two.verified.get(KEY) is not None
    two.revoke(token="key")
    assert one.verified.get(KEY) is None


class Interrupted:
    """The table of one worker, in which another revokes just after one of its calls."""

    def __init__(self, table: Any, step: str, revoke: Callable[[], object]):
        self.stamp, self.set = table.stamp, table.set
        setattr(self, step, followed(getattr(table, step), revoke))


def followed(call: Callable[..., Any], then: Callable[[], object]) -> Callable[..., Any]:
    def wrapped(*arguments: Any, **options: Any) -> Any:
        found = call(*arguments, **options)
        then()
        return found

    return wrapped


@pytest.mark.parametrize("step", ["verify", "stamp", "covers", "set"])
@pytest.mark.parametrize("what", [{"token": "key"}, {"sub": "alice"}, {"sub": "alice", "provider": "p"}])
def test_a_revocation_is_never_overtaken(what: dict[str, str], step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """It comes between two steps of a verdict in another worker, and nothing of that is remembered."""
    region = Region()
    judging, line = service(region)
    other, _ = service(region)

    def revoke() -> None:
        other.revoke(**what)

    if step == "verify":
        monkeypatch.setattr(
            judging._by_number[0].verifier, "verify", followed(judging._by_number[0].verifier.verify, revoke)
        )
    elif step == "covers":
        monkeypatch.setattr(judging.revocations, "covers", followed(judging.revocations.covers, revoke))
    else:
        judging.results.verified = Interrupted(judging.verified, step, revoke)  # type: ignore[assignment]
    judging._dispatch(0, KEY, b"key")
    assert len(line.settled) == 1  # it may have been good for the request that was under way
    assert other.verified.get(KEY) is None
    later, line = service(region)
    later._dispatch(0, KEY, b"key")
    assert reason(line.settled[0][1]) == "revoked"


def test_a_judge_that_fails_settles_all_the_same(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    made, line = service()

    def fails(*_: object) -> None:
        raise RuntimeError("odd")

    monkeypatch.setattr(made._by_number[0].verifier, "verify", fails)
    made._dispatch(0, KEY, b"key")
    assert reason(line.settled[0][1]) == "unavailable" and made.refused.get(KEY) is None
    assert "unexpected error during verification" in caplog.text and "b'key'" not in caplog.text


@pytest.mark.parametrize(("came", "said"), [(True, "ok"), (False, "unknown_key")])
def test_keys_that_come_while_a_token_is_judged(came: bool, said: str) -> None:
    """The thread found none; when the hub hears of it the fetch is over, and the next is not due."""
    made, line = service()
    known = made._by_number[0]
    judge = known.verifier

    class Fetched:
        error = ""

        def would_fetch(self) -> bool:
            return False

    class Keyless:
        def verify(self, *_: object) -> None:
            raise KeysNeededError

    known.remote = Fetched()  # type: ignore[assignment]
    known.verifier = Keyless()  # type: ignore[assignment]
    question = (known, KEY, b"key")
    verdict = made._verify(question)
    assert verdict is None
    if came:
        known.verifier = judge
    made._complete(question, verdict)
    assert [reason(verdict) for _, verdict in line.settled] == [said]


def test_a_full_table_costs_memory_and_not_the_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    made, line = service()

    class Busy:
        stamp = made.verified.stamp

        def set(self, *_: object, **__: object) -> None:
            raise TimeoutError("busy")

    made.results.verified = Busy()  # type: ignore[assignment]
    made._dispatch(0, KEY, b"key")
    assert reason(line.settled[0][1]) == "ok"


def test_other_memory_after_a_reload_keeps_the_table(caplog: pytest.LogCaptureFixture) -> None:
    region = Region()
    service(region)[0]._dispatch(0, KEY, b"key")
    made, _ = service(region, TEXT.replace("memory: 1MB", "memory: 2MB"))
    assert made.verified.get(KEY) is not None
    assert "keep their size" in caplog.text


def test_tags_of_a_verdict_fit() -> None:
    assert len(tag("token", "p", b"x" * 10_000)) < 64
    with pytest.raises(CredentialError):
        subject_bytes("x" * 1000)


def with_revocation_file(path: Path, region: Region | None = None, text: str = TEXT) -> AuthService:
    return service(region, text.replace("  memory: 1MB\n", f"  memory: 1MB\n  revocations: {path}\n"))[0]


def save(path: Path, marks: list[bytes]) -> None:
    now = time.time()
    path.write_text("".join(json.dumps({"mark": mark.hex(), "at": now, "until": now + 600}) + "\n" for mark in marks))


def verdict_on_key(worker: AuthService) -> str:
    worker.authenticator = line = Line()  # type: ignore[assignment]
    worker._dispatch(0, KEY, b"key")
    return reason(line.settled[0][1])


def test_second_revocation_of_a_subject_survives_a_restart(tmp_path: Path) -> None:
    first = with_revocation_file(tmp_path / "revoked")
    first.revoke(sub="alice", seconds=600)
    issued = time.time()
    first.revoke(sub="alice", seconds=6000)
    restarted, mark = with_revocation_file(tmp_path / "revoked"), tag("sub", "", "alice")
    assert restarted.revocations.covers([], mark, issued)
    assert restarted.revocations._table.find(mark).ttl > 600


def test_second_revocation_does_not_shorten_the_first(tmp_path: Path) -> None:
    first = with_revocation_file(tmp_path / "revoked")
    first.revoke(sub="alice", seconds=6000)
    first.revoke(sub="alice", seconds=600)
    for each in (first, with_revocation_file(tmp_path / "revoked")):
        assert each.revocations._table.find(tag("sub", "", "alice")).ttl > 600


@pytest.mark.parametrize("mark", [token_tag(b"key"), tag("sub", "p", "alice")], ids=["token", "sub"])
def test_saved_revocations_that_do_not_fit_the_table_are_enforced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mark: bytes
) -> None:
    monkeypatch.setattr(authenticator, "MEMORY", 1 << 16)
    save(tmp_path / "revoked", [*(tag("jti", "p", str(number)) for number in range(300)), mark])
    region = Region()
    assert verdict_on_key(service(region)[0]) == "ok"
    for _ in range(2):
        worker = with_revocation_file(tmp_path / "revoked", region)
        assert worker.verified.get(KEY) is None and verdict_on_key(worker) == "revoked"


def test_saved_revocation_is_enforced_although_the_table_has_an_older_one(tmp_path: Path) -> None:
    region, mark = Region(), tag("sub", "p", "alice")
    service(region)[0].revocations.add(mark, 600, now=1000.0)
    save(tmp_path / "revoked", [mark])
    assert with_revocation_file(tmp_path / "revoked", region).revocations.covers([], mark, 2000.0)


def test_revocation_waits_for_the_lock_of_the_table() -> None:
    worker, _ = service()
    worker.revocations._table = table = LockedTable(worker.revocations._table)  # type: ignore[assignment]
    gevent.spawn(table.unlock)
    worker.revoke(token="key")
    assert verdict_on_key(worker) == "revoked"


def test_revocation_for_all_providers_survives_renaming_a_provider(tmp_path: Path) -> None:
    with_revocation_file(tmp_path / "revoked").revoke(sub="alice")
    renamed = TEXT.replace("    p:", "    q:").replace("providers: p", "providers: q")
    assert verdict_on_key(with_revocation_file(tmp_path / "revoked", text=renamed)) == "revoked"


def test_revocation_for_one_provider_does_not_affect_another() -> None:
    region = Region()
    service(region, TEXT.replace("    p:", "    q:").replace("providers: p", "providers: q"))[0].revoke(
        sub="alice", provider="q"
    )
    assert verdict_on_key(service(region)[0]) == "ok"


def test_credentials_are_refused_if_the_directory_of_the_revocation_file_is_missing(tmp_path: Path) -> None:
    assert verdict_on_key(with_revocation_file(tmp_path / "unmounted/revoked")) == "unavailable"


@pytest.mark.parametrize("had_file", [False, True], ids=["set", "changed"])
def test_earlier_revocations_are_copied_once_to_a_new_file(tmp_path: Path, had_file: bool) -> None:
    region, file = Region(), tmp_path / "new"
    first = with_revocation_file(tmp_path / "old", region) if had_file else service(region)[0]
    first.revoke(sub="alice", seconds=600)
    until = first.revoke(sub="alice", seconds=6000)
    issued_later = time.time()
    for _ in range(2):
        with_revocation_file(file, region)
    assert [json.loads(line)["until"] for line in file.read_text().splitlines()] == [pytest.approx(until, abs=60)]
    restarted = with_revocation_file(file)
    assert verdict_on_key(restarted) == "revoked"
    assert not restarted.revocations.covers([], tag("sub", "", "alice"), issued_later)


def test_every_revocation_of_a_full_table_is_copied_to_a_new_file(tmp_path: Path) -> None:
    region, count = Region(), 0
    first, _ = service(region)
    with pytest.raises(TableFullError):
        while True:
            first.revoke(jti=str(count))
            count += 1
    with_revocation_file(tmp_path / "new", region)
    saved = {json.loads(line)["mark"] for line in (tmp_path / "new").read_text().splitlines()}
    assert count >= 8000 and saved == {tag("jti", "", str(number)).hex() for number in range(count)}
