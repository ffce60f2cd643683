"""The wheel that `make dist` makes runs in a root that has only Python and the libraries that Python needs."""

import contextlib
import os
import re
import ssl
import sys
import sysconfig
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis
import trustme
from websockets.sync.client import connect

from fastcore_client import App
from tests.support.container import CLIENT_ENVIRONMENT, Container
from tests.support.installation import BUILD_SECONDS, Installation, request, run_checked
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS

pytestmark = pytest.mark.timeout(BUILD_SECONDS)  # The first test waits for a complete build.

BUNDLED = re.compile(r"lib(ssl|crypto|nghttp2|brotli|re2|lua)")
MANYLINUX_LIBRARIES = "libdl.so.2", "libgcc_s.so.1", "libpthread.so.0", "librt.so.1", "libstdc++.so.6", "libz.so.1"
RHEL_CA_BUNDLE = "etc/pki/tls/certs/ca-bundle.crt"
AUTHORITY = trustme.CA()
Serve = Callable[..., int]


def find_libraries(*binaries: Path) -> set[Path]:
    """Return the shared libraries that the dynamic linker loads for `binaries`."""
    return {Path(os.path.normpath(path)) for path in re.findall(r"(/\S+) \(0x", run_checked("ldd", *binaries))}


@pytest.fixture(scope="module")
def image(installed: Installation) -> list[Path]:
    """Return the files of the root. Its OpenSSL is for Python's `ssl` module, and has no configuration or CAs."""
    python = Path(sys._base_executable)
    stdlib = Path(sysconfig.get_path("stdlib"))
    # DESTSHARED would name the directory in which Python was built, where a relative RPATH finds other libraries.
    modules = stdlib.glob("lib-dynload/*.so")
    libraries = find_libraries(python, *(one for one in modules if "tkinter" not in one.name))  # Tk loads Brotli.
    (libc,) = (library for library in libraries if library.name == "libc.so.6")
    libraries |= {libc.with_name(name) for name in MANYLINUX_LIBRARIES}
    assert {match[1] for library in libraries if (match := BUNDLED.match(library.name))} <= {"ssl", "crypto"}
    return [python, stdlib, installed.home, *libraries]


@pytest.fixture
def serve(installed: Installation, image: list[Path], tmp_path: Path) -> Iterator[Serve]:
    """Yield a function that starts a service in a container of its own, and returns its `listen` port."""
    with contextlib.ExitStack() as stack:
        containers = []

        def start(service: str, settings: str, **environment: str) -> int:
            port, control = free_ports(2)
            directory = tmp_path / str(port)
            root = directory / "root"
            (root / RHEL_CA_BUNDLE).parent.mkdir(parents=True)
            AUTHORITY.cert_pem.write_to_path(root / RHEL_CA_BUNDLE)
            trustme.CA().cert_pem.write_to_path(root / "other-ca.pem")
            AUTHORITY.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(root / "server.pem")
            (root / "www").mkdir()
            (root / "www/page.txt").write_text("a" * 5000)
            container = stack.enter_context(Container(directory, image=image))
            container.environment = {"PATH": os.environ["PATH"], **environment}
            settings = settings.replace("$LISTEN", f"['127.0.0.1:{port}']").replace("$DATA", str(container.volume))
            settings = settings.replace("$TLS", "certificate: /server.pem, key: /server.pem")
            (root / "settings.yaml").write_text(f"{{control: '127.0.0.1:{control}', {settings}}}")
            container.start(installed.command, service, "-c", "/settings.yaml")
            container.wait_until(lambda: request(control, "/readyz")[0] == 200, f"{service} to be ready")
            assert not Path(f"/proc/{container.init}/root/usr/bin/cc").exists()
            containers.append(container)
            return port

        yield start
        for container in reversed(containers):
            assert container.stop() == 0 and "Traceback" not in container.log, container.log


@pytest.fixture
def ca_file(tmp_path: Path) -> str:
    AUTHORITY.cert_pem.write_to_path(tmp_path / "ca.pem")
    return str(tmp_path / "ca.pem")


def test_wheel_has_a_manylinux_tag_and_the_licence_of_each_bundled_library(wheel: Path) -> None:
    assert "manylinux" in wheel.name
    with zipfile.ZipFile(wheel) as archive:
        names = archive.namelist()
    libraries = {BUNDLED.search(name)[1] for name in names if re.search(r"\.libs/.", name)}
    assert libraries == {"ssl", "crypto", "nghttp2", "brotli", "re2", "lua"}
    licences = " ".join(name for name in names if "/licenses/bundled/" in name)
    for expected in ("libssl[^/]*/Apache-2.0", "nghttp2", "brotli", "libre2", "liblua5", "lua-bitop"):
        assert re.search(expected, licences), licences


def test_modules_load_only_the_bundled_copies_of_the_libraries(installed: Installation) -> None:
    libraries = find_libraries(*installed.site.glob("fastcore*/**/*.cpython-*.so"))
    assert all(library.is_relative_to(installed.site) for library in libraries if BUNDLED.match(library.name))


def test_modules_are_stripped(installed: Installation) -> None:
    assert ".symtab" not in run_checked("readelf", "--sections", *installed.site.glob("fastcore*/**/*.cpython-*.so"))


def test_up_serves_its_first_page_without_a_compiler(
    installed: Installation, image: list[Path], tmp_path: Path
) -> None:
    with Container(tmp_path, has_own_network=True, image=image) as container:
        container.start(installed.command, "up", "--var", container.volume)
        page = container.wait_until(lambda: container.run_client("curl -fL http://127.0.0.1:8080/"), "the first page")
        assert "<html" in page
        assert container.stop() == 0 and "Traceback" not in container.log, container.log


def test_kv_runs_lua_with_cjson_and_bit_over_tls(serve: Serve, ca_file: str) -> None:
    port = serve("kv", "listen: $LISTEN, tls: {$TLS}, data: $DATA, limits: {request: 1MB}")
    script = "return cjson.encode({bit.bxor(cjson.decode(ARGV[1]).n, 1)})"
    with redis.Redis("127.0.0.1", port, ssl=True, ssl_ca_certs=ca_file) as client:
        assert client.eval(script, 0, '{"n": 6}') == b"[7]"


def test_broker_accepts_a_job_over_tls(serve: Serve, ca_file: str) -> None:
    port = serve("tasks", "listen: $LISTEN, tls: {$TLS}, data: $DATA")
    with contextlib.closing(App(f"tls://127.0.0.1:{port}", tls=ssl.create_default_context(cafile=ca_file))) as app:
        assert app.task(name="noop")(lambda: None).enqueue().created


def test_gateway_serves_http2_and_brotli_and_verifies_upstreams_with_the_cas_of_another_distribution(
    serve: Serve, ca_file: str
) -> None:
    realtime = serve("realtime", "listen: $LISTEN, tls: {$TLS}, workers: 1, anonymous: true")
    settings = (
        "listen: [], tls: {listen: $LISTEN, $TLS}, workers: 1, defaults: {compress: true}, "
        f"upstreams: {{realtime: {{targets: ['127.0.0.1:{realtime}'], tls: true}}}}, "
        "routes: [{path: /connection/, upstream: realtime}, {path: /, static: {directory: /www}}]"
    )
    port = serve("gateway", settings)
    context = ssl.create_default_context(cafile=ca_file)
    # The threaded websockets client occasionally fails if a TLS 1.3 session ticket arrives while it sends its request.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with connect(f"wss://127.0.0.1:{port}/connection/websocket", ssl=context, proxy=None) as client:
        client.send('{"id": 1, "connect": {}}')
        assert '"client"' in client.recv(SECONDS)

    def fetch(port: int, path: str) -> str:
        command = "curl", "-si", "--http2", "--compressed", "-H", "Accept-Encoding: br", "--cacert", ca_file
        return run_checked(*command, f"https://127.0.0.1:{port}{path}", env=CLIENT_ENVIRONMENT)

    response = fetch(port, "/page.txt")
    assert response.startswith("HTTP/2 200") and "content-encoding: br" in response and response.endswith("a" * 5000)
    restricted = serve("gateway", settings, SSL_CERT_FILE="/other-ca.pem")
    assert fetch(restricted, "/connection/websocket").startswith("HTTP/2 502")
