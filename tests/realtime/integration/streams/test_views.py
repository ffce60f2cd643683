"""A view hands its connection to the real-time server, in each framework, behind the gateway and behind nginx."""

import re
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from tests.gateway.support.process import Gateway
from tests.realtime.support.event_reader import COMPLETE, EventReader, signed_path
from tests.realtime.support.stream_system import StreamSystem, is_listening, tokens
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.waiting import eventually

ANN = {"Cookie": "user=ann", "Accept-Encoding": "gzip"}
SITES = ["django_app", "django_asgi_app", "falcon_app", "falcon_asgi_app", "fastapi_app"]


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StreamSystem]:
    with StreamSystem(tmp_path_factory.mktemp("system")) as system:
        system.start_worker()
        yield system


@pytest.fixture(scope="module")
def site(system: StreamSystem) -> int:
    return system.start_site()


@pytest.fixture(scope="module")
def gateway(system: StreamSystem, site: int) -> Gateway:
    return system.start_gateway(site, "cache: {default_ttl: 1m}, compress: true")


@pytest.fixture(scope="module")
def nginx(system: StreamSystem, site: int) -> int:
    """Start nginx with the guide's locations, and return its port."""
    [locations] = re.findall(r"```nginx\n(.*?)```", (ROOT / "docs/realtime/streams.md").read_text(), re.DOTALL)
    [port] = free_ports(1)
    paths = "".join(f"{kind}_temp_path temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (system.directory / "nginx.conf").write_text(f"""
        daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
        http {{
            access_log off; {paths}
            upstream realtime {{ server 127.0.0.1:{system.nodes[0].port}; }}
            server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://127.0.0.1:{site}; }} {locations} }}
        }}""")
    program = shutil.which("nginx") or "/usr/sbin/nginx"
    process = system.enter_context(
        subprocess.Popen([program, "-p", system.directory, "-c", "nginx.conf", "-e", "stderr"])
    )
    system.callback(process.kill)
    eventually(lambda: is_listening(port), "nginx listens")
    return port


@pytest.fixture(params=["gateway", "nginx"])
def proxy(request: pytest.FixtureRequest) -> int:
    found = request.getfixturevalue(request.param)
    return found.port if isinstance(found, Gateway) else int(found)


def check_view(system: StreamSystem, port: int) -> None:
    """Check that several readers follow a job live and resume, and that another user gets nothing."""
    jid = system.enqueue("answer", 200, [100])
    readers = [system.enter_context(EventReader(port, f"/events/{jid}", headers=ANN)) for _ in range(3)]
    for reader in readers:
        assert reader.response.getheader("X-Accel-Redirect") is None
        reader.await_text(tokens(100))
    readers[0].reconnect()
    system.open_gate(jid, 100)
    for reader in readers:
        assert (reader.read_to_end(), reader.names, reader.text) == (COMPLETE, ["end"], tokens(200))
    readers[0].reconnect()
    assert readers[0].response.status == 204
    with EventReader(port, f"/events/{jid}", headers={"Cookie": "user=eve"}) as stranger:
        assert stranger.response.status == 403
    with EventReader(port, signed_path("job", jid)) as direct:  # Even a leaked signature is useless from outside.
        assert direct.response.status == 404


def test_flask_streams_behind_each_proxy(system: StreamSystem, proxy: int) -> None:
    check_view(system, proxy)


@pytest.mark.parametrize("factory", SITES)
def test_each_other_framework_streams(system: StreamSystem, factory: str) -> None:
    check_view(system, system.start_gateway(system.start_site(factory)).port)


def test_channel_is_read_through_a_view(system: StreamSystem, proxy: int) -> None:
    with EventReader(proxy, "/news") as reader:
        reader.await_position()
        system.nodes[0].api("publish", channel="news", data="<p>Hello</p>")
        assert reader.next().data == "<p>Hello</p>"


def test_gateway_keeps_the_views_cors_decision(gateway: Gateway) -> None:
    with EventReader(gateway.port, "/events/any", headers=ANN | {"Origin": "https://app.example"}) as reader:
        assert reader.response.getheader("Access-Control-Allow-Origin") == "https://app.example"


def test_client_that_bypasses_the_proxy_is_told_so(site: int) -> None:
    with EventReader(site, "/events/any", headers=ANN) as reader:
        assert "must pass through fastcore's gateway or nginx" in reader.next().data


def test_client_cannot_turn_the_gateways_error_into_success(system: StreamSystem) -> None:
    [closed] = free_ports(1)
    with EventReader(system.start_gateway(closed).port, "/verify", last_id="1") as reader:
        assert reader.response.status == 502  # As the answer to a forward authentication, 200 would grant access.


def test_proxy_asks_the_client_to_come_back_while_the_server_is_away(system: StreamSystem, proxy: int) -> None:
    jid = system.enqueue("answer", 2, [1])
    system.nodes[0].kill()
    with EventReader(proxy, f"/events/{jid}", headers=ANN) as reader:
        # An EventSource gives up for good after any other status or type.
        assert reader.response.status == 200
        assert reader.response.headers["Content-Type"].startswith("text/event-stream")
        assert list(reader) == []
        system.nodes[0].start()
        system.open_gate(jid, 1)

        def has_ended() -> bool:
            reader.reconnect()
            return any(event.name == "end" for event in reader)

        eventually(has_ended, "the stream ends")
        assert reader.text == tokens(2)
