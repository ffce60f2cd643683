"""Automatic certificates (G32), ordered from Pebble."""

import contextlib
import datetime
import json
import os
import signal
import socket
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import trustme

from fastcore_services.gateway.acme.storage import Storage
from fastcore_services.gateway.config.acme import Acme
from tests.gateway.support.pebble import Pebble
from tests.gateway.support.process import FAST_ACME, Gateway
from tests.support.http1 import Wire, get
from tests.support.ports import free_ports
from tests.support.stock_gunicorn import StockGunicorn
from tests.support.waiting import SECONDS, eventually

Start = Callable[..., Gateway]
X509_V_FLAG_NO_CHECK_TIME = 0x200000


@pytest.fixture(scope="module")
def pebble(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pebble]:
    with contextlib.closing(Pebble(tmp_path_factory.mktemp("pebble"))) as server:
        yield server


def start_site(
    start: Start, acme: object, http_port: int | None, workers: int = 1, more: str = "", **tls: str
) -> tuple[Gateway, int]:
    """Return a gateway whose only route denies everything, and its TLS port."""
    (port,) = free_ports(1)
    section = json.dumps({"listen": f"127.0.0.1:{port}", "acme": acme, **tls})
    text = f"{FAST_ACME}tls: {section}\nhttps_redirect: true\nroutes: [{{path: /, respond: {{status: 403}}}}]\n{more}"
    return start(text, workers=workers, listeners=(f"'127.0.0.1:{http_port}'",) if http_port else ()), port


def connect(port: int, name: str, context: ssl.SSLContext) -> ssl.SSLSocket:
    return context.wrap_socket(socket.create_connection(("127.0.0.1", port), SECONDS), server_hostname=name)


def served(port: int, name: str, context: ssl.SSLContext) -> bytes | None:
    """Return the certificate for `name`, or None if `context` does not accept it."""
    with contextlib.suppress(ssl.SSLCertVerificationError), connect(port, name, context) as client:
        return client.getpeercert(binary_form=True)
    return None


def write_certificate(file: Path, name: str, **validity: Any) -> ssl.SSLContext:
    """Write a certificate of another CA, and return a context that trusts it."""
    authority = trustme.CA()
    file.parent.mkdir(parents=True, exist_ok=True)
    authority.issue_cert(name, **validity).private_key_and_cert_chain_pem.write_to_path(file)
    return ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())


def test_first_start_orders_once_despite_a_failing_domain_and_a_restart_reuses_it(
    start_gateway: Start, pebble: Pebble, tmp_path: Path
) -> None:
    pebble.set_reachable("bad.test", False)
    storage = tmp_path / "acme"
    gateway, port = start_site(
        start_gateway,
        pebble.settings(storage, "bad.test", "a.test"),
        pebble.http_port,
        2,
        "ip_filter: {deny: [0.0.0.0/0]}",
    )
    certificate = eventually(lambda: served(port, "a.test", pebble.client), "the certificate")
    gateway.wait_log("cannot obtain a certificate for bad.test: urn:ietf:params:acme:error:connection")
    eventually(lambda: gateway.metrics()["acme_certificate_due"] == 1, "only one domain is due")
    assert gateway.metrics()['acme_orders_total{result="issued"}'] == 1
    assert gateway.request(get("/.well-known/acme-challenge/token", "Host: other.test")).status == 403
    assert gateway.request(get("/.well-known/acme-challenge/token", "Host: A.test.:80")).body.startswith(b"token.")
    assert gateway.request(get("/.well-known/acme-challenge/%3Cb%3E")).status in (308, 403)
    gateway.stop()
    assert {path.stat().st_mode & 0o777 for path in (storage, *storage.rglob("*"))} == {0o700, 0o600}
    gateway, port = start_site(start_gateway, pebble.settings(storage, "a.test"), None)
    assert served(port, "a.test", pebble.client) == certificate
    assert "ordering" not in gateway.log_text()


@pytest.mark.full
def test_old_certificate_serves_until_renewal_succeeds_and_connections_stay_open(
    start_gateway: Start, pebble: Pebble, tmp_path: Path
) -> None:
    acme = pebble.settings(tmp_path, "old.test")
    file = tmp_path / "file.pem"
    stored = Acme.model_validate(acme).account_directory() / "old.test.pem"
    old = write_certificate(stored, "old.test", not_after=datetime.datetime.now(datetime.UTC) + datetime.timedelta(1))
    from_file = write_certificate(file, "file.test")
    pebble.set_reachable("old.test", False)
    gateway, port = start_site(start_gateway, acme, pebble.http_port, certificate=str(file), key=str(file))
    gateway.wait_log("cannot obtain a certificate for old.test")
    with Wire(connect(port, "old.test", old)) as client:
        pebble.set_reachable("old.test", True)

        def renewed() -> bytes | None:
            client.send(get())
            assert client.read_response().status == 403
            return served(port, "old.test", pebble.client)

        first = eventually(renewed, "the renewal")
        stored.write_text("damaged")
        assert eventually(lambda: {renewed()} - {first}, "the damaged file is replaced") != {None}
    assert served(port, "file.test", from_file)


@pytest.mark.full
def test_gateways_with_one_storage_share_the_order_even_if_a_worker_is_killed(
    start_gateway: Start, pebble: Pebble, tmp_path: Path
) -> None:
    acme = pebble.settings(tmp_path, "shared.test")
    ordering, first = start_site(start_gateway, acme, None)
    ordering.wait_log("ordering a certificate")
    os.kill(ordering.worker, signal.SIGKILL)
    challenged, second = start_site(start_gateway, acme, pebble.http_port)
    certificate = eventually(lambda: served(first, "shared.test", pebble.client), "the certificate")
    assert eventually(lambda: served(second, "shared.test", pebble.client)) == certificate
    challenge = get("/.well-known/acme-challenge/token", "Host: shared.test")
    assert ordering.request(challenge).body == challenged.request(challenge).body
    assert eventually(lambda: (ordering.log_text() + challenged.log_text()).count("obtained a certificate")) == 1


@pytest.mark.full
def test_short_lived_certificate_is_renewed_under_stock_gunicorn(tmp_path: Path) -> None:
    (port, control) = free_ports(2)
    file = tmp_path / "gateway.yaml"
    with contextlib.closing(Pebble(tmp_path, lifetime=6)) as pebble:
        pebble.client.verify_flags |= X509_V_FLAG_NO_CHECK_TIME  # On a slow machine, the certificates expire.
        tls = {"listen": f"127.0.0.1:{port}", "acme": pebble.settings(tmp_path, "a.test")}
        file.write_text(json.dumps({"control": f"127.0.0.1:{control}", "tls": tls}))
        server = StockGunicorn("gateway", file, control, ["--bind", f"127.0.0.1:{pebble.http_port}"])
        try:
            first = eventually(lambda: served(port, "a.test", pebble.client), "the certificate")
            assert eventually(lambda: {served(port, "a.test", pebble.client)} - {first}, "the renewal") != {None}
        finally:
            server.stop()


def test_backoff_grows_to_an_hour_survives_a_restart_and_ends_with_changed_settings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("time.time", lambda: 1000.0)
    settings = Acme(domains=("a.test",), storage=str(tmp_path))
    Storage(settings).account_key()
    for count, delay in ((1, 10), (2, 40), (10_000, 3600)):
        Storage(settings).record_attempts("a.test", count)
        assert Storage(settings).attempts("a.test") == (count, delay)
    assert Storage(settings.model_copy(update={"email": "x@a.test"})).attempts("a.test") == (0, 0)


def test_rsa_account_key_does_not_stop_the_gateway(start_gateway: Start, pebble: Pebble, tmp_path: Path) -> None:
    acme = pebble.settings(tmp_path, "a.test")
    directory = Acme.model_validate(acme).account_directory()
    context = write_certificate(directory / "a.test.pem", "a.test")
    trustme.CA(key_type=trustme.KeyType.RSA).private_key_pem.write_to_path(directory / "account.key")
    gateway, port = start_site(start_gateway, acme, None)
    gateway.wait_log("must contain an unencrypted P-256 key")
    assert served(port, "a.test", context)
