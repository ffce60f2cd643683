"""Runs the gateway configuration of the Traefik migration guide, with a certificate from pebble."""

import base64
import contextlib
import functools
import socket

import pytest

from tests.gateway.support.pebble import Pebble
from tests.support.http1 import Wire, build_response, get
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually

pytestmark = pytest.mark.full

HOST = "app.example.com"


def echo(name, wire):
    while True:
        request = wire.read_request()
        text = f"{name} {request.target} {request['Remote-User'] or request['X-Forwarded-Prefix']}"
        wire.send(build_response(text.encode(), "Content-Type: text/plain"))


def authorize(wire):
    while True:
        if wire.read_request()["Cookie"] == "session=ann":
            wire.send(build_response(b"", "Remote-User: ann"))
        else:
            wire.send(build_response(b"", "Location: https://login.example.com/", status="302 Found"))


def test_each_router_and_middleware_has_a_working_equivalent(start_guide, make_upstream, tmp_path):
    https, internal = free_ports(2)
    handlers = {f"{name}:8000": functools.partial(echo, name) for name in ("app", "stable", "canary", "ops")}
    handlers["auth:9091"] = authorize
    with contextlib.closing(Pebble(tmp_path)) as pebble:
        test_ca = f"directory_url: '{pebble.url}', ca_file: {pebble.ca_file}"
        replacements = {
            '"[::]:80"': f'"127.0.0.1:{pebble.http_port}"',
            '"[::]:443"': f'"127.0.0.1:{https}"',
            ":9000": f":{internal}",
            "storage: acme}": f"storage: acme, {test_ca}}}",
            **{host: f"127.0.0.1:{make_upstream().serve(handler).port}" for host, handler in handlers.items()},
        }
        start_guide("traefik", tmp_path, replacements)

        def send(port, path, *lines, host=HOST, source="127.0.0.1"):
            sock = socket.create_connection(("127.0.0.1", port), SECONDS, (source, 0))
            with Wire(pebble.client.wrap_socket(sock, server_hostname=HOST) if port == https else sock) as client:
                client.send(get(path, f"Host: {host}", *lines))
                return client.read_response()

        def has_certificate():
            with contextlib.suppress(OSError):
                return send(https, "/")

        eventually(has_certificate, seconds=3 * SECONDS)

    assert send(pebble.http_port, "/a")["Location"] == f"https://{HOST}:{https}/a"
    assert send(https, "/a", "Remote-User: ann")["Location"] == "https://login.example.com/"
    page = send(https, "/a", "Cookie: session=ann")
    assert (page.body, page["Strict-Transport-Security"]) == (b"app /a ann", "max-age=31536000")
    assert send(https, "/api/" + "a" * 2000, "Accept-Encoding: gzip")["Content-Encoding"] == "gzip"
    for body in (b"stable /a /api", b"canary /a /api"):
        eventually(lambda body=body: send(https, "/api/a").body == body)

    password = f"Authorization: Basic {base64.b64encode(b'ann:secret').decode()}"
    assert send(internal, "/", password, host="ops").body == b"ops / None"
    assert send(internal, "/", host="ops").status == 401
    assert send(internal, "/", password, host="ops", source="127.0.0.2").status == 403
    assert send(https, "/", password, host="ops").status == 404
    assert send(internal, "/api", password).body == b"ops /api None"
