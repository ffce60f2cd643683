"""Static files (G32): responses, path safety and changing files."""

import contextlib
import gzip
import hashlib
import itertools
import os
import random
import subprocess
import time
from collections.abc import Callable, Iterator
from email.utils import parsedate_to_datetime
from pathlib import Path

import pytest
import trustme

from tests.gateway.support.http2_frames import Client
from tests.gateway.support.nginx import Nginx, running_nginx
from tests.gateway.support.process import Gateway
from tests.support.http1 import EndOfStreamError, Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.seeds import SEED
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

LARGE = random.Random(SEED).randbytes(5_000_000)
TEXT = b"body { color: red }\n" * 100
SECRET = b"top secret"
OLD = "Sat, 01 Jan 2000 00:00:00 GMT"
FILES = {
    **{
        name: name.encode() for name in ("index.html", "sub/index.html", "a b%.txt", "é.PNG", ".well-known/a", "bare/x")
    },
    **dict.fromkeys((".env", "sub/.git/a", "private/a", "report", "report.gz", "staff/index.html", "../out"), SECRET),
    "\\evil.test/index.html": b"",
    "members/index.html": b"welcome",
    "sub/index.html.gz": b"gzip",
    "empty": b"",
    "large": LARGE,
    "long.css": TEXT * 200,
    "a.css": TEXT,
    "a.css.gz": gzip.compress(TEXT),
    "b.css": TEXT,
    "b.css.gz": b"gzip",
    "b.css.br": b"br",
}


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = tmp_path_factory.mktemp("static") / "site"
    for name, content in FILES.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content)
    links = {"inner": "a.css", "up": "..", "outer": "../out", "absolute": root.parent / "out", "loop": "loop"}
    for name, target in {**links, "a.css.br": "../out", "zero": "/dev/zero", "../current": "site"}.items():
        (root / name).symlink_to(str(target))
    os.mkfifo(root / "fifo")
    return root


def echo(wire: Wire) -> None:
    while True:
        request = wire.read_request()
        wire.send(build_response(request.target.encode() + request.body))


@pytest.fixture(scope="module")
def tls_port() -> int:
    return free_ports(1)[0]


@pytest.fixture(scope="module")
def gateway(start_shared_gateway: Callable[..., Gateway], root: Path, tls_port: int) -> Iterator[Gateway]:
    certificate = trustme.CA().issue_cert("a.test")
    certificate.cert_chain_pems[0].write_to_path(root.parent / "certificate")
    certificate.private_key_pem.write_to_path(root.parent / "key")
    key = hashlib.sha256(b"letmein").hexdigest()
    with contextlib.closing(RawUpstream().serve(echo)) as app:
        yield start_shared_gateway(f"""
tls: {{listen: ['127.0.0.1:{tls_port}'], certificate: {root.parent}/certificate, key: {root.parent}/key}}
auth: {{providers: {{keys: {{api_keys: {{header: X-Key, keys: [{{sha256: '{key}', subject: ann}}]}}}}}}}}
rate_limits: {{twice: {{rate: 2, period: 1h}}}}
upstreams: {{app: {{targets: ['{app.address}']}}}}
routes:
  - {{path: /, static: {root}}}
  - {{path: /private, static: {root}/private, auth: keys}}
  - {{regex: '/report|/staff/index.html', static: {root}, auth: keys}}
  - {{regex: '/guarded/(sub/|a.css|spa/)', respond: {{status: 403}}}}
  - {{path: /guarded, static: {{directory: {root}, fallback: /a.css}}}}
  - {{path: /guarded/spa, static: {{directory: {root}, fallback: /index.html}}}}
  - {{path: /members, static: {root}, auth: keys}}
  - {{exact: /members/, static: {{directory: {root}}}}}
  - {{path: /alias, static: {{directory: {root}, precompressed: true}}}}
  - {{path: /spa, static: {{directory: {root}, fallback: /index.html, cache_control: immutable}}}}
  - {{path: /current, static: {root.parent}/current}}
  - {{path: /both, static: {root}, upstream: app}}
  - {{path: /compress, static: {{directory: {root}, precompressed: true}}, compress: true}}
  - {{exact: /one.css, static: {root}/a.css, compress: true}}
  - path: /options
    static: {{directory: {root}, index: false, dotfiles: true, types: {{css: a/b}}}}
  - path: /policies
    static: {root}
    rate_limits: twice
    cors: {{origins: ['https://b.test']}}
    security_headers: true
    response_headers: {{set: {{Content-Type: text/plain}}, remove: [ETag]}}
""")


def test_responses_equal_those_of_nginx(gateway: Gateway, root: Path, tmp_path: Path) -> None:
    server = f"""
        types {{ text/html html; text/css css; text/plain txt; image/png png; }} default_type application/octet-stream;
        root {root}; absolute_redirect off;
        location /alias {{ alias {root}; gzip_static on; }}
        location /spa/ {{ alias {root}/; try_files $uri /index.html; }}"""
    paths = "/ /sub /sub?a=b /sub/ //sub// /sub%2Findex.html /sub/../a.css /a.css/ /a.css?v=1 /a%20b%25.txt /%C3%A9.PNG"
    paths += f" /empty /inner /none /fifo /.well-known/a /alias /alias/ /alias/sub /spa/a.css /spa/x/y /{'a' * 300}"
    conditions = [
        *(f"Range: bytes={span}" for span in ("0-0", "5-", "-7", "10-99999999", "99999999-", "-0")),
        *(f"{name}: {tag}" for name in ("If-Match", "If-None-Match") for tag in ("*", '"x"', '"x", ETAG', "W/ETAG")),
        *(f"If-{name}-Since: {date}" for name in ("Modified", "Unmodified") for date in ("DATE", OLD)),
        *(f"Range: bytes=1-2\r\nIf-Range: {value}" for value in ("ETAG", "W/ETAG", '"x"', "DATE", OLD)),
        "Accept-Encoding: gzip",
        "Accept-Encoding: gzip;q=0",
    ]
    cases = [
        *itertools.product(("GET", "HEAD"), paths.split(), ["Accept: */*"]),
        *itertools.product(["GET"], ("/alias/a.css", "/alias/long.css"), conditions),
        *itertools.product(("POST", "DELETE", "OPTIONS"), ["/a.css"], ["Accept: */*"]),
    ]

    def outcome(server: Gateway | Nginx, method: str, path: str, line: str) -> list[object]:
        plain = server.request(get(path, method="HEAD"), "HEAD")
        line = line.replace("ETAG", plain["etag"] or "").replace("DATE", plain["last-modified"] or "")
        response = server.request(get(path, line, method=method), method)
        if response.status not in (200, 206, 304):
            return [response.status, response["location"], response["content-range"]]
        names = ("content-type", "content-length", "content-range", "content-encoding", "last-modified")
        return [response.status, response.body, *(response[name] for name in names)]

    with running_nginx(tmp_path, server) as nginx:
        for case in cases:
            assert outcome(gateway, *case) == outcome(nginx, *case), case


def test_no_spelling_reaches_a_hidden_or_protected_file(gateway: Gateway, root: Path) -> None:
    names = [".env", "sub/.git/a", "private/a", "report", "report.gz", "staff/", "staff/.", "../out", "up/out", "outer"]
    names += ["absolute", "zero", "loop", "bare/", ".well-known/../.env", f"{root.parent}/out", "report%00"]
    prefixes = ("", "/", "./", "sub/../", "alias../")
    with gateway.connect() as client:
        for name, prefix, slash, dot in itertools.product(names, prefixes, ("/", "//", "%2f", "%252f"), (".", "%2e")):
            path = "/" + (prefix + name).replace("/", slash).replace(".", dot)
            client.send(get(path))
            assert client.read_response().status in (400, 401, 404), path
    for path in ("/private/a", "/report", "/staff/index.html"):
        assert gateway.request(get(path, "X-Key: letmein")).body == SECRET


@pytest.mark.parametrize("name", ["sub/index.html", "sub/index.html.gz", "missing", "spa/index.html", "spa/missing"])
def test_index_or_fallback_does_not_reveal_a_protected_url(gateway: Gateway, name: str) -> None:
    assert gateway.request(get(f"/guarded/{name}")).status == (404 if name.startswith("spa/") else 403)
    assert gateway.request(get("/guarded/index.html")).status == 200


def test_open_route_serves_its_index_inside_a_protected_prefix(gateway: Gateway) -> None:
    assert gateway.request(get("/members/")).body == b"welcome"


def test_last_modified_is_never_in_the_future(gateway: Gateway, root: Path) -> None:
    (root / "future").touch()
    os.utime(root / "future", (0, 2**32))
    assert parsedate_to_datetime(gateway.request(get("/future"))["last-modified"] or "").timestamp() <= time.time()


def test_directory_redirect_cannot_name_another_host(gateway: Gateway) -> None:
    for path, location in {"//sub": "/sub/", "//evil.test/../sub": "/sub/", "/%5cevil.test": "/%5Cevil.test/"}.items():
        assert gateway.request(get(path))["location"] == location


def test_options_override_the_defaults(gateway: Gateway) -> None:
    assert gateway.request(get("/options/a.css"))["content-type"] == "a/b"
    assert gateway.request(get("/options/.env"))["content-type"] == "application/octet-stream"
    for path in ("/options/", "/options/sub", "/options/sub%2F..%2Fa.css"):
        assert gateway.request(get(path)).status == 404
    assert gateway.request(get("/spa/a.css"))["cache-control"] == "immutable"
    assert gateway.request(get("/spa/missing.css"))["cache-control"] == "no-cache"


def test_precompressed_file_follows_the_clients_preference(gateway: Gateway) -> None:
    etags = set()
    for accepted, coding in {"gzip, br": "br", "br;q=0.1, gzip": "gzip", "zstd": None}.items():
        response = gateway.request(get("/compress/b.css", f"Accept-Encoding: {accepted}"))
        assert (response["content-encoding"], response.body) == (coding, coding.encode() if coding else TEXT)
        assert (response["vary"], response["content-type"]) == ("Accept-Encoding", "text/css")
        etags.add(response["etag"])
    assert len(etags) == 3
    assert gateway.request(get("/alias/a.css", "Accept-Encoding: br, gzip")).body == FILES["a.css.gz"]


@pytest.mark.parametrize(("path", "name"), [("/one.css", "a.css"), ("/compress/long.css", "long.css")])
def test_compress_applies_to_whole_files(gateway: Gateway, path: str, name: str) -> None:
    response = gateway.request(get(path, "Accept-Encoding: gzip"))
    assert gzip.decompress(response.body) == FILES[name]
    again = gateway.request(get(path, "Accept-Encoding: gzip", f"If-None-Match: {response['etag']}"))
    assert (again.status, again["vary"]) == (304, "Accept-Encoding")
    assert gateway.request(get(path, "Accept-Encoding: gzip", "Range: bytes=0-3")).body == b"body"


def test_route_policies_apply_to_files(gateway: Gateway) -> None:
    first, _, third = (gateway.request(get("/policies/a.css", "Origin: https://b.test")) for _ in range(3))
    assert (first["content-type"], first["etag"], first["x-content-type-options"]) == ("text/plain", None, "nosniff")
    assert (first["access-control-allow-origin"], third.status) == ("https://b.test", 429)


def test_upstream_gets_everything_but_existing_files(gateway: Gateway) -> None:
    with Client(gateway.connect()) as client:
        assert client.get("/both/a.css").body == TEXT
        for path in ("/both/none?a=b", "/both/.env", "/both/sub", "/both/b%61re/", "/both/outer"):
            assert client.get(path).body == path.encode()
    assert gateway.request(get("/both/a.css", "Content-Length: 1", method="POST") + b"!").body == b"/both/a.css!"


def test_pipelined_responses_stay_in_order(gateway: Gateway) -> None:
    names = ["large", "a.css", "long.css", "empty", "long.css"] * 2
    with gateway.connect() as client:
        client.send(b"".join(get(f"/{name}") for name in names) + get("/large", "Content-Length: 2") + b"ab")
        assert all(client.read_response().body == FILES[name] for name in [*names, "large"])


@pytest.mark.parametrize("version", ["--http1.1", "--http2-prior-knowledge"])
@pytest.mark.parametrize("secure", [False, True])
def test_uncached_file_is_read_on_a_thread(
    gateway: Gateway, root: Path, tls_port: int, version: str, secure: bool
) -> None:
    name = f"cold{version}{secure}"
    with (root / name).open("wb", buffering=0) as file:
        file.write(LARGE)
        os.fsync(file)
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    before = gateway.metrics()["static_disk_waits_total"]
    origin = f"https://127.0.0.1:{tls_port}" if secure else f"http://127.0.0.1:{gateway.port}"
    body = subprocess.check_output(["curl", "-sSk", version, "-r", "3-", f"{origin}/{name}"], timeout=SECONDS)
    assert body == LARGE[3:]
    on_disk = subprocess.check_output(["stat", "-fc%T", root]).strip() != b"tmpfs"
    assert (gateway.metrics()["static_disk_waits_total"] > before) == on_disk


def test_changes_are_visible_to_the_next_request(gateway: Gateway, root: Path) -> None:
    for size in (1, 2, 16384, 16385, 3):
        (root / "edited").write_bytes(b"a" * size)
        assert gateway.request(get("/edited")).body == b"a" * size
        (root / "new").write_bytes(b"b" * size)
        (root / "new").rename(root / "edited")
        assert gateway.request(get("/edited")).body == b"b" * size
    (root / "edited").unlink()
    assert gateway.request(get("/edited")).status == 404


def test_swapped_root_link_is_followed(gateway: Gateway, root: Path) -> None:
    assert gateway.request(get("/current/")).body == b"index.html"
    (root.parent / "next").symlink_to(root / "sub")
    (root.parent / "next").rename(root.parent / "current")
    eventually(lambda: gateway.request(get("/current/")).body == b"sub/index.html")


@pytest.mark.parametrize("change", ["truncate", "overwrite", "lengthen", "append", "delete"])
def test_download_of_a_changing_file_is_correct_or_aborted(gateway: Gateway, root: Path, change: str) -> None:
    size = 24 << 20
    with (root / change).open("wb", buffering=0) as file, gateway.connect(receive_buffer=65536) as client:
        file.truncate(size)
        os.utime(root / change, (0, 0))
        client.send(get(f"/{change}"))
        client.read_head()
        if change == "delete":
            (root / change).unlink()
        elif change == "truncate":
            file.truncate(1000)
        elif change == "lengthen":
            os.pwrite(file.fileno(), b"xx", size - 1)
        else:
            os.pwrite(file.fileno(), b"x", size - (change == "overwrite"))
        if change in ("append", "delete"):
            assert client.read(size).count(0) == size
        else:
            with pytest.raises((EndOfStreamError, ConnectionResetError)):
                client.read(size)
    gateway.wait_idle()
