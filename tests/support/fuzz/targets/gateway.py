"""The gateway with the features of gateway.yaml, between hostile clients and hostile upstreams."""

import base64
import contextlib
import gzip
import hashlib
import json
import string
import time
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import bcrypt

from tests.gateway.support import http2_frames as h2
from tests.gateway.support.process import HOOKS_DIRECTORY
from tests.support.fragmenting import Pki, client_hello
from tests.support.fuzz.conversation import FIN, HOLD, RAW, REPEAT, RESET, SPLIT, STALL, Endpoint, connect, steps
from tests.support.fuzz.encodings import (
    CHUNKED,
    CHUNKS,
    GRPC,
    JSON,
    PROXY_HEADERS,
    SETTINGS_FRAME,
    UPGRADE,
    encode_http1,
    encode_http2,
    frame,
    headers,
    message,
    request,
    request2,
    response,
    sign_tokens,
)
from tests.support.fuzz.target import SECRET, Seed, Target
from tests.support.fuzz.targets.guarded_upstream import FORGED, GuardedUpstream
from tests.support.issuers import Issuer, make_token
from tests.support.ports import free_ports
from tests.support.tokens import ISSUER
from tests.support.waiting import SECONDS

TEXT = "Content-Type: text/plain"
DATE = "Sun, 06 Nov 1994 08:49:37 GMT"
GZIPPED = gzip.compress(b"inflated", mtime=0).decode("latin-1")
OK = response(TEXT)
CONSUMER_KEY = "fc_key-of-a-consumer"
RSA_TOKEN = "$RSA"
"""Stands for a token of the provider with a JWK Set, whose key differs from run to run."""
# A second gateway has the features that affect every route, and so little memory that one input can use up its share.
EDGE_SETTINGS = """
workers: 1
listen: 127.0.0.1:%(edge)d
control_token: %(secret)s
tls:
  listen: 127.0.0.1:%(tls)d
  acme: {domains: [a.example.com], agree_to_terms: true, storage: acme, directory_url: "https://127.0.0.1:%(closed)d/"}
https_redirect: true
cache: {memory: 8MB, shared: true}
redis: {url: "%(redis)s", timeout: 10s}
buffering: {directory: ., total_memory_bytes: 4MB, total_disk_bytes: 1MB}
rate_limits:
  window: {rate: 1, period: 1h, by: ["query:k"], shared: true}
  bucket: {rate: 1000, burst: 1000, by: [ip], shared: true}
upstreams:
  http1: {targets: ["127.0.0.1:%(http1)d"]}
  checked: {targets: ["127.0.0.1:%(plain)d", "127.0.0.1:%(closed)d"], health_check: {path: /static/}}
routes:
  - {path: /limit, scheme: http, respond: ok, rate_limits: [bucket, window]}
  - {path: /cache, scheme: http, upstream: http1, cache: {default_ttl: 5s}}
  - {path: /static, scheme: http, upstream: checked, compress: true}
  - {path: /files, scheme: http, static: site}
"""


def exchange(sent: str, answer: str = OK, client: str = "c") -> bytes:
    return steps(client, sent) + steps("u", answer)


class Gateway(Target):
    identifier = rb'(?i)etag: ("[^"]*")'

    def start(self) -> None:
        pki = Pki(self.directory)
        self._pki = pki
        (self.directory / "site/sub").mkdir(parents=True)
        for name, text in {
            "index.html": "index",
            "a.txt": "text " * 40_000,
            "a.txt.gz": GZIPPED,
            "sub/index.html": "",
        }.items():
            (self.directory / "site" / name).write_text(text, "latin-1")
        plain, proxied, secure, closed = free_ports(4)
        (http1, accept_http1) = self.listen()
        (side, accept_side) = self.listen()
        http2, accept_http2 = self.listen(SETTINGS_FRAME)
        self._guarded = self.resources.enter_context(contextlib.closing(GuardedUpstream()))
        issuer = self.resources.enter_context(contextlib.closing(Issuer()))
        rsa_token = make_token(exp=time.time() + 365 * 86_400).encode()
        settings = string.Template(Path(__file__).with_suffix(".yaml").read_text()).substitute(
            plain=plain, proxied=proxied, secure=secure, closed=closed, http1=http1, http2=http2, side=side,
            pem=pki.pem, ca=pki.ca_file, hooks=HOOKS_DIRECTORY, key_hash=hashlib.sha256(b"key").hexdigest(),
            password_hash=bcrypt.hashpw(b"password", bcrypt.gensalt(4)).decode(),
            guarded=self._guarded.port, jwks_url=issuer.url, issuer=ISSUER,
        )  # fmt: skip
        self._add_consumer(self.launch_service("gateway", settings))
        edge, edge_tls = free_ports(2)
        values = {"edge": edge, "tls": edge_tls, "http1": http1, "closed": closed, "plain": plain, "secret": SECRET}
        control = self.launch_service("gateway", EDGE_SETTINGS % (values | {"redis": self.launch_redis()}))

        def encode_with_tokens(payload: bytes) -> bytes:
            return encode_http1(sign_tokens(payload).replace(RSA_TOKEN.encode(), rsa_token))

        self.endpoints = {
            "c": Endpoint(partial(connect, plain), encode_with_tokens),
            "h": Endpoint(partial(connect, plain, first=h2.PREFACE + SETTINGS_FRAME), encode_http2),
            "t": Endpoint(partial(connect, secure, pki.client()), encode_http1),
            "s": Endpoint(partial(connect, secure, pki.client("h2"), h2.PREFACE + SETTINGS_FRAME), encode_http2),
            "r": Endpoint(partial(connect, secure)),
            "p": Endpoint(partial(connect, proxied), encode_http1),
            "u": Endpoint(accept_http1, encode_http1),
            "v": Endpoint(accept_http2, encode_http2),
            "x": Endpoint(accept_side, encode_http1),
            "e": Endpoint(partial(connect, edge), encode_http1),
            "f": Endpoint(partial(connect, edge, first=h2.PREFACE + SETTINGS_FRAME), encode_http2),
            "m": Endpoint(partial(connect, control), encode_http1),
        }

    def _add_consumer(self, control: int) -> None:
        self.servers[-1].wait_until_ready()
        body = json.dumps({"name": "consumer", "plan": "free", "keys": [{"key": CONSUMER_KEY}]}).encode()
        fields = {"Content-Type": "application/json", "Authorization": f"Bearer {SECRET}"}
        creation = urllib.request.Request(f"http://127.0.0.1:{control}/consumers", body, fields)
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(creation, timeout=SECONDS).close()

    def wait_until_idle(self) -> None:
        super().wait_until_idle()
        while self._guarded.serve_pending():
            super().wait_until_idle()

    def play(self, data: bytes, expected: bytes = b"") -> bytes:
        output = super().play(data, expected)
        self._guarded.check()
        return output

    def seeds(self) -> Iterator[Seed]:
        for group in (self._http1, self._http2, self._upstreams, self._transforms, self._stored, self._policies):
            yield from group()
        yield from self._guarded_paths()
        yield from self._usage()
        yield from self._edge()

    def _usage(self) -> Iterator[Seed]:
        def bearer(subject: str, plan: str = '"metered"') -> str:
            claims = f'{{"iss":"i","aud":"a","sub":"{subject}","exp":9999999999,"plan":{plan}}}'
            return f"Authorization: Bearer <<{claims}>>"

        metered = request("/usage", bearer("metered"))
        for cost in ("7", "0", "9" * 12, "9" * 20, "-1", "2.50", "1\r\nX-Tokens: 2"):
            yield exchange(metered, response(f"X-Tokens: {cost}")), b"RateLimit"
        chunked = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nX-Tokens: 7\r\n\r\n"
        yield exchange(metered, chunked), b"RateLimit"
        cacheable = response("X-Tokens: 7", "Cache-Control: max-age=9")
        cached = request("/usage/cached", bearer("metered"))
        yield exchange(cached, cacheable) + steps("c", cached), b"; hit"
        yield exchange(metered, response("X-Tokens: 7", "X-Accel-Redirect: /private/a")), b"text "
        yield exchange(metered, "invalid\r\n\r\n"), b" 502 "
        answer = headers(":status: 200", "x-tokens: 7", ends=True)
        yield steps("c", request("/usage/http2", bearer("metered"))) + steps("v", answer), b"RateLimit"
        yield steps("c", request("/usage/down", bearer("metered"))), b"RateLimit"
        yield steps("c", request("/usage/down", bearer("tiny", '["other","tiny"]'))), b" 429 "
        yield steps("c", request("/usage", bearer("unknown", '"other"'))), b" 403 "
        yield exchange(request("/usage", bearer("consumer")), response("X-Tokens: 7")), b"hello"

    def _guarded_paths(self) -> Iterator[Seed]:
        def bearer(more: str = "") -> str:
            return 'Authorization: Bearer <<{"iss":"i","aud":"a","sub":"user","exp":9999999999' + more + "}>>"

        key = f"X-Key: {CONSUMER_KEY}"
        forged = f"X-User: {FORGED}"
        yield steps("c", request("/app/open", forged)), b"guarded"
        for path in ("staff/users", "staff/export", "%73taff//keys/1", "open/../empty/a", "customers", "partners/a"):
            yield steps("c", request(f"/app/{path}", forged)), b" 401 "
        for path in ("STAFF/users", "open/..%2Fstaff", "staff;a/users"):
            yield steps("c", request(f"/app/{path}")), b" 400 "
        yield steps("c", request("/app/staff/users", method="DELETE")), b" 401 "
        yield steps("h", request2("/app/staff/export")), b"requires authentication"
        for path in ("staff/users", "staff/export", "empty"):
            yield steps("c", request(f"/app/{path}", f"Authorization: Bearer {RSA_TOKEN}", forged)), b"guarded"
        yield steps("c", request("/app/staff/keys/1", bearer(',"scope":"read"'))), b"guarded"
        yield steps("c", request("/app/staff/report", bearer())), b" 302 "
        for mark in (',"typ":"ID"', ',"at_hash":"a"', ',"events":{"a:b":{}}'):
            yield steps("c", request("/app/staff/users", bearer(mark))), b"not an access token"
        yield steps("c", request("/app/customers", key, f"Authorization: Bearer {CONSUMER_KEY}")), b"guarded"
        yield steps("c", request("/app/partners/a", key)), b" 404 "
        yield steps("c", request("/app/partners/orders", key, method="DELETE")), b" 405 "

    def _edge(self) -> Iterator[Seed]:
        yield steps("e", request("/a?b")), b" 308 "
        yield steps("e", message("GET /.well-known/acme-challenge/a HTTP/1.1", "Host: a.example.com")), b"HTTP/1.1 "
        yield steps("e", request("/limit?k=1") * 2), b" 429 "
        yield exchange(request("/cache"), client="e") + steps("e", request("/cache")), b"; hit"
        yield steps("e", request("/static/")), b"index"
        yield steps("e", request("/cache", "Content-Length: 900000", method="PUT")), b"buffering-failed"
        # HPACK lets each further stream repeat a large cookie with single bytes.
        block = b"\x82\x86\1\1a\4\x0c/files/a.txt"
        blocks = [block + b"\x60\x7f\xe9\6" + b"a" * 1000, *[block + b"\xbe" * 17] * 40]
        flood = b"".join(h2.Client.bytes_of(h2.HEADERS, 5, 2 * i + 1, each) for i, each in enumerate(blocks))
        yield steps("f", flood, action=RAW) + steps("e", request("/static/a.txt")), b"its share"
        yield steps("m", request("/config", "Authorization: Bearer wrong"), request("/"), request("/readyz")), b" 401 "

    def _http1(self) -> Iterator[Seed]:
        tracing = f"traceparent: 00-{'1' * 32}-{'2' * 16}-01", "tracestate: a=b", "X-Request-Id: 1", "User-Agent: \xe9"
        forwarding = (
            "X-Forwarded-For: 192.0.2.1, ::1",
            'Forwarded: for="[::1]:1";proto=https',
            "X-Forwarded-Proto: https",
        )
        for client in "ct":
            yield exchange(request("/a/../%62?c", *tracing, *forwarding), client=client) * 2, b"hello"
            yield steps(client, request("/", CHUNKED, "Expect: 100-continue"), CHUNKS) + steps("u", OK), b"hello"
            tunnel = exchange(request("/", *UPGRADE), response(*UPGRADE[:2], status=101, body=None), client)
            yield tunnel + exchange("ping", "pong", client) + steps(client, action=FIN), b"pong"
        chunked = response("Link: </a>", status=103, body=None) + response(CHUNKED, body=None) + CHUNKS
        yield steps("c", request("/", "TE: trailers"), action=SPLIT) + steps("u", chunked, action=SPLIT), b"X-Sum"
        yield (
            exchange(message("GET http://localhost/ HTTP/1.0"), response(body=None)) + steps("u", "end", action=FIN),
            b"\nend",
        )
        yield (
            exchange(request("/", method="HEAD") + request("/static/"), response("Content-Length: 5", body=None)),
            b"index",
        )
        large = "Content-Length: 400000"
        yield (
            steps("c", request("/", large, method="PUT")) + steps("c", "$FILL", action=REPEAT) + steps("u", "", OK),
            b"hello",
        )
        download = steps("u", response(large, body=None)) + steps("u", "$FILL", action=REPEAT)
        yield steps("c", request("/"), action=STALL) + download + steps("c"), b"xxxx"
        windows = (frame(h2.WINDOW_UPDATE, "\1\0\0\0", stream=stream) for stream in (0, 1))
        yield steps("h", request2("/")) + download + steps("h", *windows), b"xxxx"
        yield steps("r", client_hello(self._pki.client("h2")), action=SPLIT), b"\x16\3\3"
        for header in PROXY_HEADERS:
            yield steps("p", header) + exchange(request("/"), client="p"), b"hello"

    def _http2(self) -> Iterator[Seed]:
        data = frame(h2.DATA, "\0\0\0\0\2hi")
        trailers = headers("grpc-status: 0", "grpc-message: m", ends=True)
        answer = headers(":status: 200", GRPC), frame(h2.DATA, "\0\0\0\0\5hello"), trailers
        call = (
            request2("/grpc/Call", GRPC, "te: trailers", "grpc-timeout: 99S", method="POST"),
            data,
            frame(h2.DATA, flags=1),
        )
        for client in "hs":
            yield exchange(request2("/", "cookie: a=1", "cookie: b=2"), client=client), b"hello"
            yield steps(client, *call) + steps("v", *answer), b"hello"
        yield steps("h", *call) + steps("v", headers(":status: 200", GRPC, "grpc-status: 14", ends=True)), b"PRI"
        yield steps("h", request2("/", "content-length: 7", method="PUT"), data, trailers) + steps("u", OK), b"hello"
        yield steps("c", request("/http2", CHUNKED) + CHUNKS) + steps("v", headers(":status: 103"), *answer), b"hello"
        for refusal in (frame(h2.GOAWAY, "\0" * 8, stream=0), frame(h2.RST_STREAM, "\0\0\0\7")):
            yield steps("c", request("/http2")) + steps("v", frame(h2.PING, "12345678", stream=0), refusal), b"12345678"
        streams = (
            request2("/static/a.txt", "accept-encoding: br"),
            request2("/static/a.txt", stream=3),
            request2("/cache", stream=5),
        )
        control = (
            frame(h2.WINDOW_UPDATE, "\0\1\0\0", stream=3),
            frame(h2.PRIORITY, "\0\0\0\3\1"),
            frame(h2.RST_STREAM, "\0\0\0\10"),
        )
        yield (
            steps("h", frame(h2.SETTINGS, "\0\4\0\0\0\1", stream=0), *streams, action=HOLD) + steps("h", "", *control),
            b"text ",
        )
        yield (
            steps("h", b"\0\0\3\1\1\0\0\0\1\x82\x86\x84\0\0\x0a\x09\4\0\0\0\1\x41\x08b.a.test", action=RAW),
            b"matched",
        )

    def _upstreams(self) -> Iterator[Seed]:
        yield (
            exchange(request("/retry", body="a"), response("Connection: close", status=503, body="")) + steps("U", OK),
            b"hello",
        )
        yield exchange(request("/retry", "Cookie: target=0123456789abcdef")), b"hello"
        # After the reset, the first new connection is a ping and the second is the retry.
        yield steps("c", request("/retry")) + steps("u", action=RESET) + steps("u", OK) + steps("U", OK), b"hello"
        yield exchange(request("/mirror", body="a")) + steps("x", OK), b"hello"
        yield steps("c", request("/queue")) + steps("C", request("/queue/2")) + steps("x", OK, OK), b"/queue/2"
        yield steps("c", request("/tls")) + steps("x", "\x15\3\3\0\2\2\x28"), b"\x16\3"
        for path in ("/split", "/fragile"):
            yield exchange(request(path, "Cookie: a=b; session=1")), b"hello"

        yield steps("c", request("/down"), action=REPEAT), b" 503 "

    def _transforms(self) -> Iterator[Seed]:
        for coding in ("gzip", "br"):
            accept = request("/compress", f"Accept-Encoding: {coding};q=0.9, *;q=0")
            yield exchange(accept, response(TEXT, CHUNKED, 'ETag: "a"', body=None) + CHUNKS), f": {coding}\r".encode()
        encoded = "Content-Encoding: gzip"
        yield exchange(request("/compress"), response(TEXT, encoded, body=GZIPPED)), encoded.encode()
        origin = "Origin: https://b.a.test"
        asks = ("Access-Control-Request-Method: GET", "Access-Control-Request-Headers: x-a")
        yield steps("c", request("/cors", origin, *asks, method="OPTIONS")) + exchange(request("/cors", origin)), b"X-A"
        moved = response("Location: http://localhost/edited/a", "Refresh: 1; url=/edited", "X-B: b", status=302)
        yield exchange(request("/edit/1/a%20b?b=1&c=%41", "X-A: a", "X-B: b", "X-C: c"), moved), b"X-E: c"
        spellings = ("X_A: a", "X_D: d", "X_F: f", "X-F: f", "If_Match: *", "x.g: g")
        yield exchange(request("/edit/1/a", *spellings)), b"x.g: g"
        yield exchange(request("/match?q=ab", "X_A: aab", "x_g: g")), b"x_g: g"
        events = message("HTTP/1.1 200 OK", "Content-Type: text/event-stream", CHUNKED) + CHUNKS
        yield exchange(request("/"), events), b"event-stream"
        document = '{"a":[{"b":-1.5e3,"x":null}],"c":"\\u00e9\\n","d":true}'
        yield exchange(request("/json", JSON, body=document), response(JSON, body=document)), b"renamed"
        yield exchange(request("/hook"), response("X-Teapot: 1")), b" 418 "
        yield exchange(request("/hook/body", CHUNKED) + CHUNKS, response(body="secret")), b"******"
        yield steps("c", request("/regex/12?a"), request("/match?q=ab", "X-A: aab")), b"matched"

    def _stored(self) -> Iterator[Seed]:
        validators = 'ETag: "a"', f"Last-Modified: {DATE}"
        fresh = response(TEXT, "Cache-Control: public, max-age=9", "Vary: X-A", "Age: 1", "Cache-Tag: a", *validators)
        targeted = response('CDN-Cache-Control: max-age=9, a="b";c=?1, d=(1.5 :YQ==: e)')
        yield exchange(request("/cache/d"), targeted) + steps("c", request("/cache/d")), b"Age: "
        alias = request("/keyed/1/b?e=%41&d=d", "Accept: a")
        yield exchange(request("/keyed/1/a?b=1&c=%41", "Accept: a"), fresh) + steps("c", alias), b"; hit"
        yield exchange(request("/keyed/1/c?c=%41&b", method="DELETE"), response("Location: a?b=2&l")), b"Location: "
        for path, first in (("/cache/a", steps("u", fresh)), ("/static/a.txt", b"")):
            conditions = (
                "Range: bytes=1-2\r\nIf-Range: $ID",
                "Range: bytes=-1,0-",
                "Accept-Encoding: gzip",
                f"If-Modified-Since: {DATE}",
                "If-Match: *",
                "If-None-Match: $ID",
            )
            yield (
                steps("c", request(path)) + first + steps("c", *(request(path, each) for each in conditions)),
                b" 206 ",
            )
        yield (
            steps("c", request("/cache/b"))
            + exchange(request("/cache/b"), fresh, "C")
            + exchange(request("/cache/b", body="")),
            b"hello",
        )
        for status, directive in (
            (304, "must-revalidate"),
            (500, "stale-if-error=999"),
            (200, "stale-while-revalidate=999"),
        ):
            # A background revalidation starts on a timer, after the client has been served. It needs a new connection
            # here, so the seed waits for it. Otherwise the upstream of the next seed would receive it.
            stale = response(
                f"Cache-Control: max-age=0, {directive}", f"Expires: {DATE}", "Connection: close", *validators
            )
            get = request(f"/cache/{status}")
            revalidation = steps("c", get) + steps("U", response(*validators, status=status, body=""))
            yield exchange(get, stale) + revalidation, b'atch: "a"'
        yield steps("c", request("/cache/c", "Cache-Control: only-if-cached, max-stale=1, min-fresh=1")), b" 504 "
        yield (
            steps("c", request("/static/sub"), request("/static/.a"), request("/static/b", "Accept: text/html")),
            b"index",
        )

    def _policies(self) -> Iterator[Seed]:
        token = '<<{"iss":"i","aud":"a","sub":"user","exp":9999999999,"scope":"read"}>>'
        basic = f"Authorization: Basic {base64.b64encode(b'user:password').decode()}"
        for field in (f"Authorization: Bearer {token}", f"Cookie: a=b; token={token}", "X-Key: key", basic):
            yield exchange(request("/auth", field)), b"hello"
        yield exchange(request("/auth?a&key=key")), b"hello"
        yield exchange(request("/auth", "Authorization: Bearer key")), b"hello"
        yield exchange(request("/claims", "X-Key: key")), b"hello"
        yield exchange(request("/auth"), client="t"), b"hello"
        yield steps("c", request("/auth?token=eyJhbGciOiJIUzI1NiJ9.e30.AAAA")), b" 401 "
        claims = '{"iss":"i","aud":["b","a"],"sub":" \\u00e9%","exp":1e10,"iat":1,"jti":"j","scope":["read"],"a":{"b":[1,null]}}'
        yield exchange(request("/auth", f"Authorization: Bearer <<{claims}>>")), b"hello"
        forged = f"Authorization: Bearer eyJhbGciOiJFUzI1NiJ9.e30.{'AQEB' * 21}AQ"  # Its algorithm is ES256.
        yield exchange(request("/")) + steps("c", request("/signed", forged) * 4), b"signature"
        forward = steps("c", request("/forward", "Cookie: a=b", "Accept: text/html", "X_Tenant: a"))
        yield forward + steps("x", response("X-User: user", "Set-Cookie: a=c", body="")) + steps("u", OK), b"hello"
        hidden = steps("c", request("/forward", "Connection: X-Tenant", "X-Tenant: a", "X-Original-URI: /"))
        yield hidden + steps("x", response("X-User: user", body="")) + steps("u", OK), b"hello"
        yield forward + steps("x", response(status=401)), b"login.test"
        variants = steps("c", request("/forward/a%2Fb;c%20", "X-HTTP-Method: put"), request("/forward/%255Ca%2Fb"))
        yield variants + steps("x", response(status=403)), b" 403 "
        accel = response("X-Accel-Redirect: /private/a?b c", "Set-Cookie: a=1; Domain=a; path=/a", "Content-Type: a/b")
        yield exchange(request("/pages"), accel), b"Secure; Path=/"
        events = response("X-Accel-Redirect: /events", "Content-Type: text/event-stream", "Access-Control-Max-Age: 1")
        yield exchange(request("/pages"), events), b"retry: 1000"
        session = request("/pages", "Cookie: a=b", "Authorization: Token a")
        yield exchange(session, response("Retry-After: 1", status=503)) + steps("x", OK), b" 503 "
        yield steps("c", request("/pages", CHUNKED) + CHUNKS, request("/hosts/a", "Accept: text/html")), b" 413 "
        yield exchange(request("/json"), response("Content-Type: text/html", body="page " * 60)), b"page page"
        active = response(JSON, body='{"active":true,"sub":"user","scope":"read","exp":9999999999}')
        yield (
            steps("c", request("/introspect", "Authorization: Bearer abc")) + steps("x", active) + steps("u", OK),
            b"hello",
        )
        yield steps("c", request("/admin?a"), request("/Admin/a")), b"/admin/?a"
        limited = request("/limit", "X-Key: a")
        yield (
            steps("c", limited) + exchange(limited, client="C") + steps("c", request("/limit", CHUNKED) + CHUNKS),
            b" 429 ",
        )
        yield steps("c", request("/limit", "X-Forwarded-For: 192.0.2.1")), b" 403 "
