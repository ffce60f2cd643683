"""A fake identity provider that can rotate keys, fail and hang, and helpers for gateways that trust it."""

import contextlib
import hashlib
import http.client
import itertools
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from tests.gateway.support.process import Gateway
from tests.support.http1 import Message, get
from tests.support.tokens import ISSUER, jwk, rsa_key, token
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS, eventually

KEY = "fc_a-key.of~alice"
DIGEST = hashlib.sha256(KEY.encode()).hexdigest()


class Issuer:
    """Serves a JWK Set, OpenID Connect metadata and a token introspection endpoint.

    Attributes:
        mode: "ok", "fail" to respond with 500, or "hang" to delay JWK Set responses until `release` is called.
    """

    def __init__(self) -> None:
        self.keys = [jwk(rsa_key(0), kid="a")]
        self.mode = "ok"
        self.fetches = 0
        self.introspection_requests: list[tuple[str, bytes]] = []
        self.introspection_response: dict[str, Any] = {"active": True, "sub": "alice", "scope": "read"}
        self.released = threading.Event()
        issuer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                issuer.fetches += 1
                if issuer.mode == "hang":
                    issuer.released.wait(SECONDS)
                is_metadata = self.path == "/realm/.well-known/openid-configuration"
                body = json.dumps(issuer.metadata if is_metadata else {"keys": issuer.keys}).encode()
                with contextlib.suppress(OSError):
                    self.send_response(500 if issuer.mode == "fail" else 200)
                    self.send_header("Content-Length", str(len(body)))
                    self.end_headers()
                    self.wfile.write(body)

            def do_POST(self) -> None:
                issuer.introspection_requests.append(
                    (self.headers["Authorization"], self.rfile.read(int(self.headers["Content-Length"])))
                )
                body = json.dumps(issuer.introspection_response).encode()
                self.send_response(500 if issuer.mode == "fail" else 200)
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *arguments: object) -> None:
                pass

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._server.daemon_threads = True
        self.url = f"http://127.0.0.1:{self._server.server_port}/jwks"
        self.metadata = {"issuer": self.url.replace("/jwks", "/realm/"), "jwks_uri": self.url}
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.01,), daemon=True)
        self._thread.start()

    def release(self) -> None:
        self.mode = "ok"
        self.released.set()

    def close(self) -> None:
        self.release()
        self._server.shutdown()
        self._server.server_close()
        self._thread.join(SECONDS)


def settings(
    issuer: Issuer,
    upstream: RawUpstream,
    *,
    jwt: str = "jwks_refresh: 6s",
    route: str = "",
    more: str = "",
    log: str = "{path: '-', subject: true}",
) -> str:
    """Return a gateway configuration with JWT and API key providers, and routes that use them.

    Args:
        log: The `access_log` setting. Use "off" under heavy load, when lines from two workers can interleave in the
            pipe.
    """
    return f"""
access_log: {log}
auth:
  providers:
    main:
      jwt: {{issuer: '{ISSUER}', audience: api, jwks_url: '{issuer.url}', leeway: 0s, {jwt}}}
      headers: {{X-User: sub, X-Roles: roles}}
    keys:
      api_keys: {{header: X-API-Key, keys: [{{sha256: '{DIGEST}', subject: alice, scopes: read}}]}}
      headers: {{X-User: sub}}
    links:
      api_keys: {{query: key, keys: [{{sha256: '{DIGEST}', subject: alice}}]}}
upstreams: {{u: {{targets: ['{upstream.address}']}}}}
routes:
- {{name: token, path: /token, upstream: u, auth: main, {route}}}
- {{name: either, path: /either, upstream: u, auth: [main, keys]}}
- {{name: scoped, path: /scoped, upstream: u, auth: {{providers: [main, keys], scopes: [read]}}}}
- {{name: two, path: /two, upstream: u, auth: {{providers: main, scopes: [read, write]}}}}
- {{name: maybe, path: /maybe, upstream: u, auth: {{providers: [main, keys], required: false}}}}
- {{name: link, path: /link, upstream: u, auth: links}}
- {{name: open, path: /open, upstream: u}}
{more}
"""


def make_token(key: int = 0, kid: str | None = "a", **claims: Any) -> str:
    """Return an RS256 token that expires in ten minutes, signed with RSA key number `key`."""
    header = {"kid": kid} if kid else {}
    return token("RS256", rsa_key(key), header, **{"exp": time.time() + 600, **claims}).decode()


def bearer(credential: str) -> str:
    return f"Authorization: Bearer {credential}"


numbers = itertools.count(1)
last = 0


def send_tagged(gateway: Gateway, path: str, *lines: str) -> Message:
    """Send a GET request with a unique X-Number header, by which `last_request` finds it at the upstream."""
    global last
    last = next(numbers)
    return gateway.request(get(path, *lines, f"X-Number: {last}"))


def last_request(upstream: RawUpstream) -> str:
    """Return the request line and headers of the most recently sent request, as the upstream received them."""
    mark = f"\r\nX-Number: {last}\r\n"
    heads = [head for wire in upstream.wires for head in bytes(wire.received).decode("latin-1").split("\r\n\r\n")]
    return next(head for head in heads if mark in f"{head}\r\n")


def revoke(gateway: Gateway, **selector: str) -> tuple[int, dict[str, Any]]:
    connection = http.client.HTTPConnection("127.0.0.1", gateway.control, timeout=SECONDS)
    with contextlib.closing(connection):
        connection.request("POST", "/tokens/revoke", json.dumps(selector), {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.status, json.loads(response.read())


def wait_for_keys(gateway: Gateway) -> None:
    """Wait until every worker has the keys of every JWKS provider.

    A gateway is ready before that. Until then, a worker parks tokens and trusts no cached result, so a test that counts
    either must call this first.
    """
    workers_with_keys = set()

    def all_workers_have_keys() -> bool:
        status, providers = _ask_one_worker(gateway, "/status", "/auth")
        if all(provider["keys"] for provider in providers if "keys" in provider):
            workers_with_keys.add(status["pid"])
        return len(workers_with_keys) == gateway.workers

    eventually(all_workers_have_keys, "every worker has fetched the keys")


def _ask_one_worker(gateway: Gateway, *paths: str) -> list[Any]:
    """Return the control plane's JSON for each path. The requests share a connection, so one worker answers them."""
    documents = []
    connection = http.client.HTTPConnection("127.0.0.1", gateway.control, timeout=SECONDS)
    with contextlib.closing(connection):
        for path in paths:
            connection.request("GET", path, headers=gateway.authorization)
            documents.append(json.load(connection.getresponse()))
    return documents


def auth_metrics(gateway: Gateway) -> dict[str, float]:
    """Wait until the gateway is idle, and return its authentication metrics."""
    gateway.wait_idle()
    return {name: value for name, value in gateway.metrics().items() if name.startswith("auth_")}
