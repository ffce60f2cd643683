"""Requests go to the address that a target's name has now, and never to one that it has left."""

import contextlib
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.gateway.support.http2_target import Session
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream
from tests.support.waiting import eventually

# The gateway imports this hook module, which replaces the DNS with a file. Without the file, the name does not exist.
FAKE_DNS = """
import socket
from pathlib import Path
from fastcore_services.gateway.upstreams import resolver

def resolve(address):
    try:
        return [(str(Path(__file__).with_name("address").readlink()), address.port)]
    except FileNotFoundError:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known") from None

resolver.resolve = resolve

def noop(request):
    return None
"""
OLD = "127.0.0.1"
NEW = "127.0.0.2"


def move(directory: Path, address: str) -> None:
    (directory / "next").symlink_to(address)
    (directory / "next").replace(directory / "address")


@pytest.fixture
def start(start_gateway: Callable[..., Gateway], tmp_path: Path) -> Callable[..., Gateway]:
    def start(port: int, http2: bool = False) -> Gateway:
        (tmp_path / "fake_dns.py").write_text(FAKE_DNS)
        move(tmp_path, OLD)
        return start_gateway(f"""
hooks: {{directory: {tmp_path}}}
timeouts: {{upstream_idle: 10m, connect: 10m}}
upstreams: {{u: {{targets: 'localhost:{port}', http2: {str(http2).lower()}, resolve_interval: 50ms}}}}
routes: [{{path: /, upstream: u}}, {{path: /hook, upstream: u, hooks: {{on_request: 'fake_dns:noop'}}}}]
""")

    return start


def wait_for_targets(gateway: Gateway, *addresses: str) -> None:
    eventually(lambda: [each["address"] for each in gateway.get("/upstreams")[1][0]["targets"]] == list(addresses))


def responder(host: str, http2: bool) -> Callable[[Wire], None]:
    """Return a connection handler that responds with `host`."""

    def respond(wire: Wire) -> None:
        while True:
            wire.read_request()
            wire.send(build_response(host.encode()))

    def respond_over_http2(wire: Wire) -> None:
        session = Session(wire, {})
        while True:
            session.receive()
            while session.complete:
                session.complete.pop(0).respond(host.encode())

    return respond_over_http2 if http2 else respond


def named_server(host: str, port: int, http2: bool) -> RawUpstream:
    return RawUpstream(host, port=port).serve(responder(host, http2))


@pytest.mark.parametrize("http2", [False, True])
def test_open_connection_is_not_reused_after_its_address_has_left_the_name(
    start: Callable[..., Gateway], tmp_path: Path, http2: bool
) -> None:
    with (
        contextlib.closing(named_server(OLD, free_ports(1)[0], http2)) as old,
        contextlib.closing(named_server(NEW, old.port, http2)) as new,
    ):
        gateway = start(old.port, http2)
        wait_for_targets(gateway, old.address)
        assert gateway.request(get("/")).body == OLD.encode()
        move(tmp_path, NEW)
        wait_for_targets(gateway, new.address)
        assert gateway.request(get("/")).body == NEW.encode()
        (tmp_path / "address").unlink()
        wait_for_targets(gateway)
        assert gateway.request(get("/")).status == 503


@pytest.mark.parametrize("http2", [False, True])
def test_connection_that_opens_after_its_address_has_left_the_name_gets_no_request(
    start: Callable[..., Gateway], tmp_path: Path, http2: bool
) -> None:
    with (
        contextlib.closing(RawUpstream(OLD, backlog=0, port=free_ports(1)[0])) as old,
        contextlib.closing(named_server(NEW, old.port, http2)) as new,
        socket.create_connection((OLD, old.port)),  # This fills the backlog, so further connects are left waiting.
    ):
        gateway = start(old.port, http2)
        wait_for_targets(gateway, old.address)
        with gateway.connect() as client:
            client.send(get("/"))
            eventually(lambda: gateway.get("/upstreams")[1][0]["targets"][0]["in_use"], "the gateway is connecting")
            move(tmp_path, NEW)
            wait_for_targets(gateway, new.address)
            old.accept()
            old.serve(responder(OLD, http2))
            assert client.read_response().body == NEW.encode()
