"""No client of ours sends anything to a TLS server that it cannot verify."""

import argparse
import contextlib
import socket
import ssl
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import pytest
import trustme

from fastcore_client._shared.broker_address import read_addresses
from fastcore_client._shared.units import Address
from fastcore_client._worker.supervisor import Supervisor
from fastcore_client.django.settings import Tls as DjangoTls
from fastcore_services.cli.control_client import ControlClient
from fastcore_services.cli.kv.backup import load_tls
from fastcore_services.common.clients import redis
from fastcore_services.common.config.redis import RedisConnection
from fastcore_services.common.config.tls import ClientTls, Tls
from fastcore_services.common.jwt import issuer_http
from fastcore_services.gateway.acme.order import order_certificate
from fastcore_services.gateway.config.acme import Acme
from fastcore_services.gateway.data.tls import HealthCheckTls
from fastcore_services.kv.transfer.client import Connection
from tests.support.waiting import SECONDS

Client = Callable[[int, str], object]
"""Sends a request to a port of 127.0.0.1, and trusts the CA in the given file."""


def send_with(context: ssl.SSLContext | None, port: int) -> None:
    assert context is not None
    with (
        socket.create_connection(("127.0.0.1", port), SECONDS) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as secure,
    ):
        secure.sendall(b"request")
        secure.recv(1)


def fetch_keys(port: int, ca: str) -> None:
    issuer_http.fetcher(f"https://127.0.0.1:{port}/keys", SECONDS, ca)()


def discover_keys(port: int, ca: str) -> None:
    issuer_http.discovering_fetcher(f"https://127.0.0.1:{port}", SECONDS, ca, allow_http=False)()


def introspect(port: int, ca: str) -> None:
    issuer_http.form_poster(f"https://127.0.0.1:{port}/", SECONDS, "Basic secret", ca)(b"token=secret")


def check_health(port: int, ca: str) -> None:
    tls = HealthCheckTls(ClientTls(ca_file=ca))
    with socket.create_connection(("127.0.0.1", port), SECONDS) as plain, tls.wrap(plain, "127.0.0.1") as secure:
        secure.sendall(b"request")
        secure.recv(1)


def order_from_acme(port: int, ca: str) -> None:
    storage = str(Path(ca).with_name("acme"))
    url = f"https://127.0.0.1:{port}/directory"
    settings = Acme(domains=("a.example.com",), storage=storage, directory_url=url, ca_file=ca)
    order_certificate(settings, "a.example.com")


def ask_redis(port: int, ca: str) -> None:
    settings = RedisConnection.model_validate({"url": f"rediss://127.0.0.1:{port}/0", "ca_file": ca})
    redis.Client(redis.Deployment(settings), SECONDS).execute(["PING"])


def call_control_plane(port: int, ca: str | None, own: Tls | None = None) -> None:
    settings = SimpleNamespace(control=Address("127.0.0.1", port), control_token=None, control_tls=own)
    client = ControlClient(settings, argparse.Namespace(tls=True, ca=ca, cert=None), "service")
    with client.open("GET", "/status"):
        pass


def back_up_keys(port: int, ca: str) -> None:
    Connection(("127.0.0.1", port), "secret", load_tls(ca, None))


def reach_broker_from_a_worker(port: int, ca: str) -> None:
    supervisor = SimpleNamespace(settings=SimpleNamespace(ca=ca, certificate=None))
    send_with(Supervisor._tls.func(supervisor), port)


def reach_broker_from_django(port: int, ca: str) -> None:
    send_with(DjangoTls(ca=ca).context(), port)


def reach_broker_with_the_system_cas(port: int, ca: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", ca)
        [address] = read_addresses(f"tls://127.0.0.1:{port}")
    send_with(address.tls, port)


def receives_a_request(certificate: trustme.LeafCert, client: Callable[[int], object]) -> bool:
    """Return whether a server with `certificate` receives any data from `client`. The server never responds."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    certificate.configure_cert(context)

    def serve(listener: socket.socket) -> bool:
        with listener:
            plain = listener.accept()[0]
        plain.settimeout(SECONDS)
        try:
            with plain, context.wrap_socket(plain, server_side=True) as secure:
                return bool(secure.recv(1))
        except OSError:
            return False

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        listener.settimeout(SECONDS)
        port = listener.getsockname()[1]
        received = pool.submit(serve, listener)
        with contextlib.suppress(Exception):  # Each client has its own error for a missing response.
            client(port)
        return received.result()


# A client without verification may warn about that, and must then go on to send its request.
@pytest.mark.filterwarnings("ignore::urllib3.exceptions.InsecureRequestWarning")
@pytest.mark.parametrize(
    "client",
    [
        fetch_keys,
        discover_keys,
        introspect,
        check_health,
        order_from_acme,
        ask_redis,
        call_control_plane,
        back_up_keys,
        reach_broker_from_a_worker,
        reach_broker_from_django,
        reach_broker_with_the_system_cas,
    ],
)
def test_client_sends_only_to_a_server_with_a_trusted_certificate_for_its_name(client: Client, tmp_path: Path) -> None:
    authority = trustme.CA()
    ca = str(tmp_path / "ca.pem")
    authority.cert_pem.write_to_path(ca)

    assert receives_a_request(authority.issue_cert("127.0.0.1"), lambda port: client(port, ca))
    assert not receives_a_request(authority.issue_cert("other.example"), lambda port: client(port, ca))
    assert not receives_a_request(trustme.CA().issue_cert("127.0.0.1"), lambda port: client(port, ca))


def test_command_trusts_only_the_certificate_in_the_settings_of_the_control_plane(tmp_path: Path) -> None:
    authority = trustme.CA()
    own = authority.issue_cert("public.example")
    pem = str(tmp_path / "own.pem")
    own.private_key_and_cert_chain_pem.write_to_path(pem)
    settings = Tls.model_validate({"certificate": pem, "key": pem})

    def call(port: int) -> None:
        call_control_plane(port, None, settings)

    assert receives_a_request(own, call)
    assert not receives_a_request(authority.issue_cert("127.0.0.1"), call)
