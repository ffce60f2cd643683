"""Requests that are parked during credential verification, and expiry and revocation of cached auth results."""

import contextlib
import signal
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from fastcore_services.gateway.auth.verification import tag
from fastcore_services.gateway.store import revocations
from fastcore_services.gateway.store.records import Revocation
from fastcore_services.gateway.store.sqlite import SqliteDatabase
from tests.gateway.support.process import Gateway
from tests.support.http1 import get
from tests.support.issuers import (
    DIGEST,
    KEY,
    Issuer,
    auth_metrics,
    bearer,
    make_token,
    revoke,
    send_tagged,
    settings,
    wait_for_keys,
)
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway]) -> Iterator[Gateway]:
    """Start the shared gateway. Revocations persist, so a test must revoke only credentials that no other test uses."""
    with contextlib.closing(Issuer()) as issuer, contextlib.closing(RawUpstream().serve()) as upstream:
        gateway = start_shared_gateway(settings(issuer, upstream, log="off"), workers=2)
        wait_for_keys(gateway)
        yield gateway


@pytest.fixture
def stalled_gateway(start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream) -> Gateway:
    issuer.mode = "hang"
    return start_gateway(
        "# constant: auth.Auth.PENDING_MAX = 1\n" + settings(issuer, upstream, route="timeouts: {total: 10s}")
    )


def wait_until_parked(gateway: Gateway, times: int) -> None:
    eventually(lambda: gateway.metrics()["auth_parked_total"] == times, f"{times} requests are parked")


def test_concurrent_requests_with_same_token_share_one_verification(stalled_gateway: Gateway, issuer: Issuer) -> None:
    credential = bearer(make_token())
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(stalled_gateway.connect()) for _ in range(20)]
        for client in clients:
            client.send(get("/token", credential) * 2)  # The second, pipelined request hits the auth cache.
        wait_until_parked(stalled_gateway, 20)
        issuer.release()
        for client in clients:
            assert [client.read_response().status for _ in range(2)] == [200, 200]
    metrics = auth_metrics(stalled_gateway)
    assert metrics["auth_verified_total"] == 1 and metrics["auth_cache_hits_total"] == 20


def test_many_pipelined_uncached_tokens_are_each_verified_once(gateway: Gateway) -> None:
    """There are more tokens than one loop iteration verifies, and other requests are served meanwhile."""
    before = auth_metrics(gateway)
    credentials = [bearer(make_token(jti=f"pipelined-{number}")) for number in range(400)]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(gateway.connect()) for _ in range(8)]
        for index, client in enumerate(clients):
            client.send(b"".join(get("/token", credential) for credential in credentials[index::8]))
        for _ in range(10):
            assert send_tagged(gateway, "/open").status == 200
        for client in clients:
            assert [client.read_response().status for _ in range(50)] == [200] * 50
    metrics = auth_metrics(gateway)
    assert metrics["auth_verified_total"] - before["auth_verified_total"] == 400
    assert metrics["auth_parked_total"] == before["auth_parked_total"]


def test_uncached_tokens_from_many_clients_are_each_verified_once(gateway: Gateway) -> None:
    before = auth_metrics(gateway)
    credentials = [bearer(make_token(jti=f"concurrent-{number}")) for number in range(200)]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(gateway.connect()) for _ in credentials]
        for client, credential in zip(clients, credentials, strict=True):
            client.send(get("/token", credential))
        assert [client.read_response().status for client in clients] == [200] * 200
    assert auth_metrics(gateway)["auth_verified_total"] - before["auth_verified_total"] == 200


def test_request_gets_503_when_pending_verification_limit_is_reached(stalled_gateway: Gateway, issuer: Issuer) -> None:
    with stalled_gateway.connect() as client:
        client.send(get("/token", bearer(make_token())))
        wait_until_parked(stalled_gateway, 1)
        response = send_tagged(stalled_gateway, "/token", bearer(make_token(jti="another")))
        assert response.status == 503 and response["retry-after"] == "1"
        assert stalled_gateway.access_of("/token")["error"] == "auth_busy"
        issuer.release()
        assert client.read_response().status == 200


@pytest.mark.parametrize("how", ["reset", "close"])
def test_client_disconnect_during_token_verification_does_not_block_later_requests(
    stalled_gateway: Gateway, issuer: Issuer, upstream: RawUpstream, how: str
) -> None:
    client = stalled_gateway.connect()
    # The body is still outstanding, so a plain FIN also aborts the request.
    client.send(get("/token", bearer(make_token()), "Content-Length: 5", method="POST"))
    wait_until_parked(stalled_gateway, 1)
    client.reset() if how == "reset" else client.close()
    if how == "reset":
        assert stalled_gateway.access_of("/token")["error"] == "client_closed"
        stalled_gateway.wait_idle()
    issuer.release()
    eventually(lambda: send_tagged(stalled_gateway, "/token", bearer(make_token(jti="next"))).status == 200)
    stalled_gateway.wait_idle()
    assert b"POST" not in upstream.received or how == "close"


def test_total_timeout_applies_while_waiting_for_verification(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream
) -> None:
    issuer.mode = "hang"
    gateway = start_gateway(settings(issuer, upstream, route="timeouts: {total: 300ms}"))
    response = send_tagged(gateway, "/token", bearer(make_token()))
    assert response.status == 503 and "verification timed out" in response.problem["detail"]
    issuer.release()
    eventually(lambda: send_tagged(gateway, "/token", bearer(make_token())).status == 200)


@pytest.mark.parametrize("chunked", [False, True])
def test_request_body_is_not_forwarded_until_token_is_verified(
    stalled_gateway: Gateway, issuer: Issuer, upstream: RawUpstream, chunked: bool
) -> None:
    body = bytes(range(256)) * 8192
    framing = "Transfer-Encoding: chunked" if chunked else f"Content-Length: {len(body)}"
    sent = b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body) if chunked else body
    with stalled_gateway.connect() as client:
        sender = threading.Thread(
            target=client.send, args=(get("/token", bearer(make_token()), framing, method="POST") + sent,)
        )
        sender.start()
        wait_until_parked(stalled_gateway, 1)
        assert upstream.received == b""
        issuer.release()
        assert client.read_response().status == 200
        sender.join(SECONDS)
    assert len(upstream.received) > len(body)


def test_immediate_shutdown_closes_requests_waiting_for_verification(stalled_gateway: Gateway) -> None:
    with stalled_gateway.connect() as client:
        client.send(get("/token", bearer(make_token())))
        wait_until_parked(stalled_gateway, 1)
        assert stalled_gateway.stop(signal.SIGQUIT) == 0
        assert client.was_reset() or client.received == b""


# --- Expiry and revocation --------------------------------------------------------------------------------------------


def test_cached_token_is_rejected_after_it_expires(gateway: Gateway) -> None:
    before = auth_metrics(gateway)
    expires = int(time.time() + 2.5)
    credential = bearer(make_token(exp=expires))
    seen = []
    sent = time.time()
    while (response := send_tagged(gateway, "/token", credential)).status == 200:
        seen.append(sent)
        sent = time.time()
    assert response.status == 401 and "expired" in response.problem["detail"]
    assert len(seen) > 2 and seen[-1] < expires + 0.1 and time.time() >= expires
    assert auth_metrics(gateway)["auth_cache_hits_total"] - before["auth_cache_hits_total"] >= len(seen) - 1


@pytest.mark.parametrize("kind", ["token", "jti", "sub"])
def test_revoked_token_is_immediately_rejected_by_all_workers(gateway: Gateway, kind: str) -> None:
    jti = f"id-{kind}"
    subject = f"user-{kind}"
    credential = make_token(jti=jti, sub=subject, iat=time.time() - 5)
    other = make_token(jti="2", sub="bob")
    for known in (credential, other):
        assert send_tagged(gateway, "/token", bearer(known)).status == 200
    status, response = revoke(gateway, **{kind: {"token": credential, "jti": jti, "sub": subject}[kind]})
    assert status == 200 and response["revoked"] == kind
    for _ in range(20):
        response = send_tagged(gateway, "/token", bearer(credential))
        assert response.status == 401 and "revoked" in response.problem["detail"]
        assert send_tagged(gateway, "/token", bearer(other)).status == 200
    if kind == "sub":  # A token that is issued after the revocation may be accepted.
        assert send_tagged(
            gateway, "/token", bearer(make_token(sub=subject, iat=time.time() + 1, nbf=None, jti="3"))
        ).status in (
            200,
            401,
        )


def test_revoked_api_key_is_rejected(gateway: Gateway) -> None:
    assert send_tagged(gateway, "/either", f"X-API-Key: {KEY}").status == 200
    assert revoke(gateway, token=KEY)[0] == 200
    assert send_tagged(gateway, "/either", f"X-API-Key: {KEY}").status == 401
    assert send_tagged(gateway, f"/link?key={KEY}").status == 401


def test_invalid_revocation_request_gets_400(gateway: Gateway) -> None:
    assert revoke(gateway)[0] == 400
    assert revoke(gateway, jti="1", sub="2")[0] == 400
    assert revoke(gateway, jti="1", provider="nobody")[0] == 400
    assert revoke(gateway, jti="1", what="x")[0] == 400
    assert revoke(gateway, jti="1", **{"for": "soon"})[0] == 400
    assert revoke(gateway, jti="1", provider="main", **{"for": "1h"})[0] == 200


def test_reload_invalidates_cached_auth_results_of_changed_provider(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream
) -> None:
    text = settings(issuer, upstream)
    gateway = start_gateway(text, workers=2)
    assert send_tagged(gateway, "/either", f"X-API-Key: {KEY}").status == 200
    assert send_tagged(gateway, "/token", bearer(make_token())).status == 200
    gateway.write(text.replace(DIGEST, "0" * 64))
    gateway.process.send_signal(signal.SIGHUP)
    eventually(lambda: [send_tagged(gateway, "/either", f"X-API-Key: {KEY}").status for _ in range(8)] == [401] * 8)
    before = auth_metrics(gateway)["auth_verified_total"]
    assert send_tagged(gateway, "/token", bearer(make_token(exp=time.time() + 599))).status == 200
    assert auth_metrics(gateway)["auth_verified_total"] == before + 1


@pytest.mark.parametrize("is_default", [True, pytest.param(False, marks=pytest.mark.full)])
def test_revocations_survive_restart(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream, tmp_path: Path, is_default: bool
) -> None:
    state = tmp_path / "state"
    text = settings(issuer, upstream) + ("" if is_default else f"store: {tmp_path}/gateway.db\n")
    revoked = make_token(sub="gone", iat=time.time() - 10)
    kept = make_token(sub="kept", jti="7")
    gateway = start_gateway(text, workers=2, state=state)
    assert {send_tagged(gateway, "/token", bearer(each)).status for each in (revoked, kept)} == {200}
    assert not state.exists()
    assert revoke(gateway, sub="gone")[0] == 200
    assert revoke(gateway, jti="8")[0] == 200
    gateway.stop()
    restarted = start_gateway(text, workers=2, state=state)
    assert [send_tagged(restarted, "/token", bearer(each)).status for each in (revoked, kept)] == [401, 200]
    assert send_tagged(restarted, "/token", bearer(make_token(sub="other", jti="8"))).status == 401
    assert (
        send_tagged(restarted, "/token", bearer(make_token(sub="gone", iat=time.time()))).status == 200
    )  # Issued after the revocation.
    assert (state / ".gitignore").exists() == is_default


def store_revocations(file: Path, token_ids: list[str]) -> None:
    now = time.time()
    with SqliteDatabase(file).writing() as session:
        revocations.add(session, [Revocation(tag("jti", "main", each).hex(), now, now + 3600) for each in token_ids])


@pytest.mark.full
def test_gateway_accepts_no_credentials_until_it_can_read_the_revocations(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream, tmp_path: Path
) -> None:
    revoked = bearer(make_token(jti="revoked"))
    valid = bearer(make_token(jti="valid"))
    store_revocations(tmp_path / "saved.db", ["revoked"])
    (tmp_path / "damaged.db").write_text("not a database" * 100)  # Unlike missing permissions, this also stops root.
    (file := tmp_path / "gateway.db").symlink_to("damaged.db")
    gateway = start_gateway(settings(issuer, upstream) + f"store: {file}\n", ready=False)
    gateway.wait_log("all requests receive 503")
    assert [send_tagged(gateway, "/token", each).status for each in (revoked, valid)] == [503, 503]
    assert gateway.get("/readyz")[0] == 503
    (tmp_path / "link").symlink_to("saved.db")
    (tmp_path / "link").replace(file)
    eventually(lambda: gateway.get("/readyz")[0] == 200, "ready")
    assert [send_tagged(gateway, "/token", each).status for each in (revoked, valid)] == [401, 200]


@pytest.mark.full
def test_many_stored_revocations_are_enforced_and_more_can_be_added(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream, tmp_path: Path
) -> None:
    store_revocations(file := tmp_path / "gateway.db", [str(number) for number in range(25_000)])
    gateway = start_gateway(settings(issuer, upstream) + f"store: {file}\n", workers=2)
    tokens = [make_token(jti=str(number)) for number in range(0, 25_000, 500)]
    assert {send_tagged(gateway, "/token", bearer(each)).status for each in tokens} == {401}
    valid = bearer(make_token(jti="valid"))
    assert send_tagged(gateway, "/token", valid).status == 200
    assert revoke(gateway, jti="valid")[0] == 200
    assert send_tagged(gateway, "/token", valid).status == 401


@pytest.mark.full
def test_reload_that_would_lose_revocations_by_selecting_another_store_is_refused(
    start_gateway: Callable[..., Gateway], issuer: Issuer, upstream: RawUpstream, tmp_path: Path
) -> None:
    gateway = start_gateway(settings(issuer, upstream))
    assert revoke(gateway, jti="revoked")[0] == 200
    gateway.write(settings(issuer, upstream) + f"store: {tmp_path}/other.db\n")
    gateway.wait_log("changing store needs a restart")
    assert send_tagged(gateway, "/token", bearer(make_token(jti="revoked"))).status == 401
