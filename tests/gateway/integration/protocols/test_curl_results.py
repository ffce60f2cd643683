"""What curl reports when the gateway ends an exchange early."""

import os
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
import trustme

from tests.gateway.support.process import Gateway
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS

CURL = ["curl", "-s", "--insecure", "--noproxy", "*", "--max-time", str(SECONDS)]
RECEIVE_FAILED = 56


def settings(directory: Path, upstream: RawUpstream, tls_port: int, more: str) -> str:
    pem = directory / "site.pem"
    trustme.CA().issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(pem)
    return (
        f"tls: {{listen: '127.0.0.1:{tls_port}', certificate: {pem}, key: {pem}}}\n"
        f"upstreams: {{u: {{targets: ['{upstream.address}']}}}}\nroutes: [{{path: /, upstream: u}}]\n{more}\n"
    )


@pytest.mark.parametrize(("secure", "number"), [(True, signal.SIGTERM), (False, signal.SIGKILL)])
def test_close_delimited_response_is_reset_when_the_worker_stops_before_its_end(
    start_gateway: Callable[..., Gateway],
    make_upstream: Callable[..., RawUpstream],
    tmp_path: Path,
    secure: bool,
    number: int,
) -> None:
    """See RFC 9112, section 9.8."""
    upstream = make_upstream()
    [port] = free_ports(1)
    gateway = start_gateway(settings(tmp_path, upstream, port, "timeouts: {drain: 100ms}"), workers=1)
    url = f"https://127.0.0.1:{port}/" if secure else f"http://127.0.0.1:{gateway.port}/"
    with subprocess.Popen([*CURL, "--http1.0", "--no-alpn", "--no-buffer", url], stdout=subprocess.PIPE) as curl:
        target = upstream.accept()
        target.read_request()
        target.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\npart1\r\n")
        assert curl.stdout is not None and curl.stdout.read(5) == b"part1"
        os.kill(gateway.worker, number)
        assert curl.wait() == RECEIVE_FAILED


def test_http2_upload_receives_an_early_error_response(
    start_gateway: Callable[..., Gateway], make_upstream: Callable[..., RawUpstream], tmp_path: Path
) -> None:
    [port] = free_ports(1)
    body = tmp_path / "body"
    start_gateway(settings(tmp_path, make_upstream(), port, "defaults: {limits: {body_bytes: 1KB}}"))
    body.write_bytes(bytes(2_000_000))
    command = [*CURL, "--http2", "-o", "/dev/null", "-w", "%{http_code}", "--data-binary", f"@{body}"]
    statuses = [subprocess.run([*command, f"https://127.0.0.1:{port}/"], capture_output=True).stdout for _ in range(10)]
    # curl loses the response if it is not scheduled until the stream is reset, which can happen on a busy machine.
    assert statuses.count(b"413") >= 7, statuses
