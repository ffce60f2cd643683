"""HTTPS requests from hooks (G28) and to forward auth services, under each way of starting the gateway."""

import socket
import ssl
from collections.abc import Callable
from pathlib import Path

import pytest
import trustme

from fastcore.hooks import Request
from tests.gateway.support.process import Gateway
from tests.support.http1 import Wire, get
from tests.support.ports import free_ports
from tests.support.stock_gunicorn import StockGunicorn
from tests.support.upstream import RawUpstream

HOOK = """
import requests
from fastcore.hooks import DirectResponse

def fetch(request):
    return DirectResponse(201, requests.get({url!r}, verify={ca_file!r}, proxies={{"https": ""}}).text)
"""


@pytest.fixture
def settings(tmp_path: Path, make_upstream: Callable[..., RawUpstream]) -> str:
    ca = trustme.CA()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca_file = str(tmp_path / "ca.pem")
    ca.issue_cert("127.0.0.1").configure_cert(context)
    ca.cert_pem.write_to_path(ca_file)
    url = f"https://{make_upstream(tls=context).serve().address}/"
    (tmp_path / "calls.py").write_text(HOOK.format(url=url, ca_file=ca_file))
    return f"""
hooks: {{directory: {tmp_path}}}
auth:
  providers:
    trusted: {{forward_auth: {{url: '{url}', ca_file: {ca_file}}}}}
    untrusted: {{forward_auth: {{url: '{url}'}}}}
    staff: {{basic: {{users: {{a: '{{SHA}}GpHWL3ymc5liWkNopqtdSjuqYHM='}}}}}}
upstreams: {{u: {{targets: ['127.0.0.1:1']}}}}
routes:
- {{path: /hook, upstream: u, auth: staff, hooks: {{on_request: 'calls:fetch', timeout: 20s}}}}
- {{path: /trusted, respond: ok, auth: trusted}}
- {{path: /untrusted, respond: ok, auth: untrusted}}
"""


def check_routes(port: int) -> None:
    with Wire(socket.create_connection(("127.0.0.1", port))) as client:
        for path, status in ("/hook", 201), ("/trusted", 200), ("/trusted", 200), ("/untrusted", 503):
            client.send(get(path, "Authorization: Basic YTpwdw=="))
            assert client.read_response().status == status


def test_https_calls_work_in_gateway(start_gateway: Callable[..., Gateway], settings: str) -> None:
    check_routes(start_gateway(settings).port)


@pytest.mark.full
@pytest.mark.parametrize("options", [[], ["--preload"]])
def test_https_calls_work_under_stock_gunicorn(tmp_path: Path, settings: str, options: list[str]) -> None:
    port, control = free_ports(2)
    (tmp_path / "g.yaml").write_text(f"control: '127.0.0.1:{control}'\n{settings}")
    server = StockGunicorn("gateway", tmp_path / "g.yaml", control, ["-b", f"127.0.0.1:{port}", *options])
    try:
        check_routes(port)
    finally:
        server.stop()


@pytest.mark.parametrize("path", ["/a b", "a?t=hunter2"])
def test_error_for_invalid_hook_target_omits_query(path: str) -> None:
    request = Request(get("/?t=hunter2"))
    request.path = path
    with pytest.raises(ValueError, match="must be") as raised:
        request.text()
    assert "hunter2" not in str(raised.value)
