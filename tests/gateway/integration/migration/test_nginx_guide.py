"""Sends the same requests to a Django site through both configurations of the nginx migration guide (G14, G17)."""

import contextlib
import hashlib
import random
import re
import socket
import ssl
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urljoin

import pytest
import requests
import trustme

from tests.gateway.support import django_site
from tests.gateway.support.nginx import running_nginx
from tests.support.http1 import Wire, get
from tests.support.logged_process import LoggedProcess
from tests.support.ports import free_ports
from tests.support.processes import ROOT
from tests.support.waiting import SECONDS

pytestmark = pytest.mark.full

CSS = "/static/admin/css/base.css"
PICTURE = random.Random(0).randbytes(3_000_000)
# The values of these headers change from one request to the next.
VOLATILE = {"date", "expires"}
DIFFERENCES = (ROOT / "docs/gateway/migration/nginx.md").read_text().partition("## Differences")[2]


@dataclass
class Server:
    """nginx or the gateway."""

    http: int
    https: int
    ca_file: Path

    def request(self, method, path, headers=(), session=requests, **options):
        headers = {"Accept-Encoding": "identity", **dict(headers)}
        options |= {"verify": self.ca_file, "timeout": SECONDS, "allow_redirects": False}
        return session.request(method, f"https://localhost:{self.https}{path}", headers=headers, **options)

    def connect(self, source="127.0.0.1"):
        sock = socket.create_connection(("127.0.0.1", self.https), SECONDS, (source, 0))
        return Wire(ssl.create_default_context(cafile=self.ca_file).wrap_socket(sock, server_hostname="localhost"))

    def status(self, target, source="127.0.0.1"):
        """Return the status of a GET request whose target is sent without normalization."""
        with self.connect(source) as client:
            client.send(get(target, "Host: localhost"))
            return client.read_response().status

    def normalize(self, text):
        """Remove this server's port, and Django's random tokens and cookie dates."""
        text = text.replace(f"localhost:{self.https}", "localhost")
        return re.sub(r'(csrftoken=|sessionid=|expires=|csrfmiddlewaretoken" value=")[^;"]+', r"\1", text)


@pytest.fixture(scope="module")
def site():
    # The path of a Unix socket must be short.
    with tempfile.TemporaryDirectory() as name:
        gunicorn = LoggedProcess()
        options = ["--preload", "--no-control-socket", "-w", "2", "-b", "unix:gunicorn.sock"]
        gunicorn.spawn([sys.executable, "-m", "gunicorn", *options, f"{django_site.__name__}:create()"], cwd=name)
        try:
            gunicorn.wait_log("Booting worker", 2)
            yield Path(name)
        finally:
            gunicorn.kill()


@pytest.fixture(scope="module")
def servers(site, start_guide):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(site / "ca.pem")
    certificate = authority.issue_cert("localhost")
    certificate.cert_chain_pems[0].write_to_path(site / "shop.pem")
    certificate.private_key_pem.write_to_path(site / "shop.key")
    (site / "static/robots.txt").write_text("User-agent: *\n")
    (site / "static/.env").write_text("secret")
    (site / "static/link").symlink_to(site / "shop.key")
    (site / "media").mkdir()
    nginx, gateway = (Server(*free_ports(2), site / "ca.pem") for _ in range(2))
    replacements = {
        "/srv/shop": str(site),
        "user: www-data": "",  # Changing the user needs root; test_user.py covers it.
        "listen 80": f"listen 127.0.0.1:{nginx.http}",
        "listen 443": f"listen 127.0.0.1:{nginx.https}",
        "https://$host": f"https://$host:{nginx.https}",
        '":80"': f'"127.0.0.1:{gateway.http}"',
        '":443"': f'"127.0.0.1:{gateway.https}"',
    }
    start_guide("nginx", site, replacements)
    with running_nginx(site, "", http="include /etc/nginx/mime.types; include site.conf;"):
        yield nginx, gateway


def assert_same(servers, responses, status, *, differing=(), same_body=True):
    """Compare the servers' responses, except for the `differing` headers, which the guide must mention."""
    differing = {"Server", "Via", "X-Request-Id", "Connection", "ETag", *differing}
    assert [name for name in differing if f"`{name}`" not in DIFFERENCES] == []
    ignored = VOLATILE | {name.lower() for name in differing}
    seen = []
    for server, response in zip(servers, responses, strict=True):
        assert response.status_code == status, (response.headers, response.text[:500])
        headers = {name: value for name, value in response.headers.lower_items() if name not in ignored}
        if "location" in headers:
            headers["location"] = urljoin(response.url, headers["location"])
        if "vary" in headers:
            headers["vary"] = ", ".join(sorted(headers["vary"].split(", ")))
        body = server.normalize(response.content.decode("latin-1")) if same_body else None
        seen.append(({name: server.normalize(value) for name, value in headers.items()}, body))
    assert seen[0][0] == seen[1][0]
    assert seen[0][1] == seen[1][1]


def generated(*differing):
    """Return the options of `assert_same` for an error or redirect that the servers generate themselves."""
    return {"differing": ["Content-Type", "Content-Length", "Cache-Control", *differing], "same_body": False}


@pytest.mark.parametrize(
    ("method", "path", "options", "status", "allowances"),
    [
        ("GET", "/echo/a%2Fb//é?q=a+b&q=é", {}, 200, {}),
        ("GET", "/echo/", {"headers": {"X-Forwarded-Proto": "http"}}, 200, {}),
        ("HEAD", "/echo/", {}, 200, {}),
        ("PUT", "/echo/", {"data": b"x" * 100_000}, 200, {}),
        ("DELETE", "/echo/", {}, 200, {}),
        ("GET", "/echo?a=1", {}, 301, {"differing": ["Vary"]}),
        ("GET", "/missing", {}, 404, {}),
        ("GET", "/admin/", {}, 302, {}),
        ("GET", "/admin/login/", {"headers": {"Accept-Encoding": "gzip"}}, 200, {}),
        ("POST", "/admin/login/", {}, 403, {}),
        ("GET", "/preview/", {"auth": ("ann", "secret")}, 200, {}),
        ("GET", "/preview/", {"auth": ("ann", "wrong")}, 401, generated("WWW-Authenticate")),
        ("GET", "/blog/2026/a?b=c", {}, 301, generated()),
        ("GET", CSS, {}, 200, {}),
        ("HEAD", CSS, {}, 200, {}),
        ("GET", CSS, {"headers": {"Accept-Encoding": "gzip"}}, 200, {}),
        ("GET", CSS, {"headers": {"Range": "bytes=10-19"}}, 206, {}),
        ("GET", CSS, {"headers": {"Range": "bytes=9999999-"}}, 416, generated("Vary")),
        ("POST", CSS, {}, 405, generated("Allow")),
        ("GET", "/robots.txt", {}, 200, {}),
        ("GET", "/static/missing.css", {}, 404, generated()),
    ],
)
def test_responses_are_the_same(servers, method, path, options, status, allowances):
    assert_same(servers, [server.request(method, path, **options) for server in servers], status, **allowances)


def test_admin_login_gives_the_same_pages_and_cookies(servers):
    def log_in(server):
        with requests.Session() as session:
            yield server.request("GET", "/admin/login/", session=session)
            form = {"username": django_site.USER, "password": django_site.PASSWORD, "next": "/admin/"}
            headers = {"Origin": f"https://localhost:{server.https}", "X-CSRFToken": session.cookies["csrftoken"]}
            yield server.request("POST", "/admin/login/", headers, session, data=form)
            yield server.request("GET", "/admin/auth/user/", session=session)

    for status, *responses in zip([200, 302, 200], *map(log_in, servers), strict=True):
        assert_same(servers, responses, status)


def test_uploaded_file_is_served_as_media_and_can_be_revalidated(servers):
    for number, server in enumerate(servers):
        url = server.request("POST", "/upload/", files={"file": (f"é {number}.png", PICTURE)}).text
        responses = [other.request("GET", url) for other in servers]
        assert_same(servers, responses, 200)
        assert responses[number].content == PICTURE
        for condition, validator in [("If-None-Match", "ETag"), ("If-Modified-Since", "Last-Modified")]:
            assert server.request("GET", url, {condition: responses[number].headers[validator]}).status_code == 304


def test_chunked_upload_reaches_django(servers):
    for server in servers:
        response = server.request("POST", "/echo/", data=iter([b"hel", b"lo"]))
        assert response.json()["body"] == hashlib.sha256(b"hello").hexdigest()


def test_oversized_upload_is_rejected_while_the_client_is_sending_it(servers):
    assert_same(servers, [server.request("POST", "/echo/", data=PICTURE * 8) for server in servers], 413, **generated())


def test_http_is_redirected_to_https(servers):
    for server, status in zip(servers, [301, 308], strict=True):
        response = requests.get(f"http://localhost:{server.http}/a%20b?c", allow_redirects=False, timeout=SECONDS)
        assert response.status_code == status
        assert response.headers["Location"] == f"https://localhost:{server.https}/a%20b?c"


@pytest.mark.parametrize(
    ("target", "statuses"),
    [
        ("/admin/login/", [403, 403]),
        ("/admin%2Flogin/", [403, 403]),
        ("/static/../shop.key", [404, 404]),
        ('/echo/?q="\xc3\xa9"->x', [400, 200]),
        ("/static/.env", [200, 404]),
        ("/static/link", [200, 404]),
        ("/static/admin/", [403, 404]),
    ],
)
def test_unusual_targets_from_an_outside_address_get_the_documented_statuses(servers, target, statuses):
    assert [server.status(target, source="127.0.0.2") for server in servers] == statuses


def test_django_receives_the_same_headers_except_for_the_documented_ones(servers):
    sent = {"Host": "localhost", "X-Forwarded-For": "192.0.2.1", "X_User": "a", "Cookie": "a=b"}
    nginx, gateway = (
        server.request("GET", "/preview/headers/", sent, auth=("ann", "secret")).json() for server in servers
    )
    assert [name for name, _ in nginx.items() ^ gateway.items() if f"`{name}`" not in DIFFERENCES] == []
    assert gateway["X-Forwarded-For"] == "127.0.0.1"


def test_slow_clients_do_not_occupy_the_two_gunicorn_workers(servers):
    for server in servers:
        with contextlib.ExitStack() as stack:
            uploaders, readers = ([stack.enter_context(server.connect()) for _ in range(3)] for _ in range(2))
            for uploader, reader in zip(uploaders, readers, strict=True):
                uploader.send(get("/echo/", "Host: localhost", "Content-Length: 5", method="POST") + b"hel")
                reader.send(get("/export/", "Host: localhost"))
            heads = [reader.read_head() for reader in readers]
            assert server.status("/echo/") == 200
            for uploader, reader, head in zip(uploaders, readers, heads, strict=True):
                uploader.send(b"lo")
                assert hashlib.sha256(b"hello").hexdigest().encode() in uploader.read_response().body
                assert reader.read_body(head, to_close=True).body == b"".join(bytes([n]) * 65536 for n in range(200))
