"""Measure what each per-request feature of the gateway costs, with many distinct users and keys.

usage: python -m perf.load.gateway.features [--seconds S] [--pairs N] [--users N] [--only NAMES] [--profile]

  jwt, jwt-rs256, jwt-es256  The token of one of --users users at random. HAProxy checks the same claims.
                 The gateway caches results, so it is also measured with a cache that holds only 2% of 200,000.
  forged         Distinct RS256 tokens with wrong signatures, compared with HAProxy.
  flood          p99 of 5,000 valid requests per second, with and without forged tokens from another address.
  forward-auth   An auth server that responds with 204, compared with nginx's auth_request.
  api-keys       The key of one of half as many consumers at random. Each has a monthly quota.
  introspection  10,000 opaque tokens whose results are cached, and a new token in every request.
  window, bucket A limit in Redis of 1,000 per minute, for one of 10,000 keys at random.
  json           One member is removed from a response of 2 KB.
  tracing        10% of the requests are sampled, and exported over OTLP.
  hooks          A Python hook adds a request header.
  cached         Cache hits of 99 bytes and 10 KB, compared with nginx's proxy_cache on tmpfs.
  shared-cache   Local misses that Redis has, and misses that are fetched and stored in both places.
  h2-h1, h2-h2   HTTP/2 clients (8 connections of 32 streams) with each kind of upstream, compared with HAProxy.
  h2-bearer      Like h2-h2, with a bearer token of 200 bytes that is passed on unchecked.
  grpc           Unary calls with trailers on the same connections, compared with HAProxy.

In the last four, `haproxy-headers` adds the eight headers that the gateway adds by default, and `haproxy` adds none.
Without a peer, the baseline is the gateway's plain route with the same requests. Responses have 99 bytes, and HTTP/1.1
clients use 64 connections. One worker runs on one core; the generator, the upstream and Redis share another. The CPU
time of the gateway's helper threads and processes counts. Not covered: TLS, several workers and real networks.
"""

import argparse
import dataclasses
import json
import re
import secrets
import subprocess
import urllib.request
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from perf.load.gateway import paced_http2, proxies
from perf.load.gateway.http1 import Bench
from perf.load.gateway.tokens import Tokens
from perf.support import loadlib, programs
from perf.support.loadlib import Load, Service

CONNECTIONS = 64
HTTP2_CONNECTIONS = 8
HTTP2_STREAMS = 32
KEYS = 10_000
VALID_RATE = 5_000  # Requests per second of the valid users during a flood.
BEARER = '"Authorization: Bearer " .. token()'
GATEWAY_HEADERS = """\
    option forwardfor
    unique-id-format %[rand,hex]
    http-request set-header x-forwarded-proto http
    http-request set-header x-forwarded-host %[req.hdr(host)]
    http-request add-header via "2.0 haproxy"
    http-request set-header x-request-id %[unique-id]
    http-response add-header via "2.0 haproxy"
    http-response set-header x-request-id %[unique-id]
    http-response set-header date %[date,http_date] unless { res.hdr(date) -m found }"""

Generator = Callable[[Service, float], Load]


class Rig:
    """The servers of one scenario."""

    def __init__(self, bench: Bench, options: argparse.Namespace, directory: Path, stack: ExitStack) -> None:
        self.bench = bench
        self.options = options
        self.directory = directory
        self._stack = stack
        self.backend = self.start(proxies.backend(directory))

    def start(self, service: Service) -> Service:
        return self._stack.enter_context(loadlib.running(service, self.directory))

    def url(self, path: str) -> str:
        return f"http://127.0.0.1:{self.backend.port}{path}"

    def gateway(self, route: str, settings: str = "", name: str = "fastcore") -> Service:
        """Configure a gateway whose only route has the keys in `route`."""
        routes = f'  - {{path: "/", upstream: backend, {route}}}'
        return proxies.gateway(self.directory, name, self.backend.port, routes, settings=settings)

    def plain(self) -> Service:
        return self.gateway("", name="plain route")

    def redis_settings(self) -> str:
        port = loadlib.free_port()
        command = ["redis-server", "--port", str(port), "--save", "", "--maxmemory", "1gb"]
        self.start(Service("redis", [*command, "--maxmemory-policy", "allkeys-lru"], port, core=loadlib.LOAD_CORE))
        return f"redis: {{url: 'redis://127.0.0.1:{port}'}}\n"

    def wrk(self, header: str = '"Accept: */*"', path: str = '"/"', definitions: str = "") -> Generator:
        """Return a generator whose requests have this header line and path. Both are Lua expressions."""
        script = self.directory / f"{secrets.token_hex(4)}.lua"
        request = f'"GET " .. {path} .. " HTTP/1.1\\r\\nHost: localhost\\r\\n" .. {header} .. "\\r\\n\\r\\n"'

        def run(service: Service, seconds: float) -> Load:
            seed = f"math.randomseed({secrets.randbits(31)})"
            script.write_text(f"{seed}\n{definitions}\nfunction request() return {request} end\n")
            return loadlib.wrk(service.url, CONNECTIONS, seconds, script=script)

        return run

    def compare(self, title: str, services: list[Service], generate: Generator, *, warm_up: int = 1) -> None:
        """Start the services unless they run, send each at least `warm_up` requests, and add a row for each peer."""
        for service in services:
            if service.process is None:
                self.start(service)
            _warm_up(service, generate, warm_up)
        if self.options.profile:
            _print_profile(services[0], partial(generate, services[0], 3), self.directory / "perf.data")
        self.bench.per_cpu_second(title, services, lambda service: generate(service, self.bench.seconds))


def _warm_up(service: Service, generate: Generator, requests: int) -> None:
    while requests > 0:
        requests -= max(1, generate(service, 1).requests)


def _print_profile(service: Service, load: Callable[[], Load], file: Path) -> None:
    pids = ",".join(map(str, loadlib.tree(service.pid)))
    record = ["perf", "record", "-q", "-e", "cpu-clock", "-F", "9999", "-p", pids, "-o", file, "--", "sleep", "3"]
    with subprocess.Popen(record):
        load()
    for key, count in ("dso", 8), ("dso,symbol", 60):
        report = subprocess.run(["perf", "report", "-q", "-i", file, "--sort", key], capture_output=True, check=True)
        print(*[" ".join(line.split()) for line in report.stdout.decode().splitlines()[:count]], sep="\n")


def _token_verifiers(rig: Rig, tokens: Tokens) -> list[Service]:
    haproxy = proxies.haproxy(rig.directory, rig.backend.port, access_log=False, rules=tokens.haproxy_rules())
    return [rig.gateway("auth: issuer", tokens.gateway_settings()), haproxy]


def many_users(algorithm: str, rig: Rig) -> None:
    users = rig.options.users
    tokens = Tokens(algorithm, users)
    ours, haproxy = _token_verifiers(rig, tokens)
    generate = rig.wrk(BEARER, definitions=tokens.random_user_script())
    uncached = rig.gateway("auth: issuer", tokens.gateway_settings(", memory: 1MB"), name="uncached")
    rig.compare(f"JWT ({algorithm}), a new token in each request", [uncached, haproxy], generate)
    _warm_up(rig.start(ours), generate, 2 * users)  # This leaves 14% of the users yet to be seen.
    rig.compare(f"JWT ({algorithm}) of {users:,} users", [ours, haproxy], generate)


def forged(rig: Rig) -> None:
    tokens = Tokens("RS256", KEYS)
    forge = rig.wrk(BEARER, definitions=tokens.forger_script())

    def generate(service: Service, seconds: float) -> Load:
        load = forge(service, seconds)
        return dataclasses.replace(load, failed=abs(load.requests - load.failed))  # Every request must be refused.

    rig.compare("forged JWTs (RS256)", _token_verifiers(rig, tokens), generate)


def flood(rig: Rig) -> None:
    tokens = Tokens("RS256", KEYS)
    seconds = max(1, round(rig.bench.seconds))
    forge = rig.wrk(BEARER, definitions=tokens.forger_script())
    with paced_http2.built() as valid_users, ThreadPoolExecutor(1) as pool:
        for service in map(rig.start, _token_verifiers(rig, tokens)):
            _warm_up(service, rig.wrk(BEARER, definitions=tokens.random_user_script()), 6 * KEYS)
            calm = []
            flooded = []
            counts = Counter[str]()
            for _ in range(rig.bench.pairs):
                calm.append(valid_users.run(service, VALID_RATE, seconds, tokens.file)[0])
                forging = pool.submit(forge, service, seconds)
                flooded.append(valid_users.run(service, VALID_RATE, seconds, tokens.file)[0])
                counts.update(forged=forging.result().requests, failed=calm[-1].failed + flooded[-1].failed)
            title = f"valid users of {service.name} during a flood of forged JWTs (baseline: no flood)"
            rig.bench.raw[title] = {"calm": calm, "flooded": flooded, **counts}
            if counts["failed"]:
                loadlib.note(f"{title}: {counts['failed']} requests failed")
            p99 = ([load.p99_ms for load in loads] for loads in (flooded, calm))
            rig.bench.add(loadlib.row(title, "p99 in ms", *p99, less_is_better=True, kind="baseline"))


def forward_auth(rig: Rig) -> None:
    provider = f"auth: {{providers: {{sso: {{forward_auth: {{url: '{rig.url('/empty')}'}}}}}}}}"
    services = [rig.gateway("auth: sso", provider), proxies.nginx_auth_request(rig.directory, rig.backend.port)]
    rig.compare("forward auth", services, rig.wrk('"Cookie: session=" .. math.random(1e9)'))


def api_keys(rig: Rig) -> None:
    settings = """\
control_token: 5f0c9a7e3b1d48c2a6e4
auth: {providers: {keys: {api_keys: {consumers: true}, headers: {X-User: sub}}}}
plans: {paid: {quota: 1000000000/month}}
"""
    count = rig.options.users // 2
    control = f"127.0.0.1:{loadlib.free_port()}"
    ours = rig.gateway("auth: keys", settings)
    ours.environ = {**ours.environ, "STATE_DIRECTORY": f"{rig.directory}/state", "FASTCORE_GATEWAY_CONTROL": control}
    rig.start(ours)
    headers = {"Authorization": "Bearer 5f0c9a7e3b1d48c2a6e4", "Content-Type": "application/json"}
    for start in range(0, count, 1000):
        numbers = range(start, min(start + 1000, count))
        batch = [{"name": f"consumer-{n:06}", "plan": "paid", "keys": [{"key": f"fc_{n:043}"}]} for n in numbers]
        body = json.dumps(batch).encode()
        request = urllib.request.Request(f"http://{control}/consumers", body, headers, method="PUT")
        urllib.request.urlopen(request, timeout=60).close()  # noqa: S310
    generate = rig.wrk(f'string.format("Authorization: Bearer fc_%043d", math.random({count}) - 1)')
    rig.compare(f"API keys of {count:,} consumers", [ours, rig.plain()], generate, warm_up=4 * count)


def introspection(rig: Rig) -> None:
    keys = f"url: '{rig.url('/introspect')}', client_id: perf, client_secret: perf, required_claims: {{}}"
    services = [
        rig.gateway("auth: oauth", f"auth: {{providers: {{oauth: {{introspection: {{{keys}}}}}}}}}"),
        rig.plain(),
    ]
    bearer = '"Authorization: Bearer opaque-" .. math.random({})'
    rig.compare(f"introspection, {KEYS:,} tokens", services, rig.wrk(bearer.format(KEYS)), warm_up=6 * KEYS)
    rig.compare("introspection, a new token in each request", services, rig.wrk(bearer.format(1e9)))


def redis_limit(kind: str, rig: Rig) -> None:
    burst = ", burst: 1000" if kind == "bucket" else ""
    limit = f"rate_limits: {{each: {{rate: 1000, period: 1m, by: ['header:x-key'], shared: true{burst}}}}}"
    services = [rig.gateway("rate_limits: [each]", rig.redis_settings() + limit), rig.plain()]
    rig.compare(f"limit in Redis ({kind}), {KEYS:,} keys", services, rig.wrk(f'"X-Key: " .. math.random({KEYS})'))


def json_transform(rig: Rig) -> None:
    services = [rig.gateway("response_json: {remove: [/secret]}"), rig.plain()]
    rig.compare("JSON transform, 2 KB", services, rig.wrk(path='"/json"'))


def tracing(rig: Rig) -> None:
    ours = rig.gateway("", f"tracing: {{sample: 0.1, export: '{rig.url('/empty')}'}}")
    rig.compare("tracing, 10% sampled", [ours, rig.plain()], rig.wrk())


def hooks(rig: Rig) -> None:
    (rig.directory / "perf_hooks.py").write_text("def mark(request):\n    request.headers['x-checked'] = 'yes'\n")
    ours = rig.gateway("hooks: {on_request: 'perf_hooks:mark'}", f"hooks: {{directory: '{rig.directory}'}}")
    rig.compare("request hook", [ours, rig.plain()], rig.wrk())


def cached(rig: Rig) -> None:
    services = [rig.gateway("cache: {default_ttl: 1h}"), proxies.nginx_cache(rig.directory, rig.backend.port)]
    for path, size in ('"/"', "99 bytes"), ('"/10k"', "10 KB"):
        rig.compare(f"cache hits, {size}", services, rig.wrk(path=path))


def shared_cache(rig: Rig) -> None:
    settings = rig.redis_settings() + "cache: {memory: 8MB, shared: true}"  # It holds under 8% of the responses.
    services = [rig.gateway("cache: {default_ttl: 1h}", settings), rig.plain()]
    hits = rig.wrk(path=f'"/10k?" .. math.random({KEYS})')
    rig.compare("shared cache, 10 KB, hits in Redis", services, hits, warm_up=5 * KEYS)
    rig.compare("shared cache, 10 KB, misses", services, rig.wrk(path='"/10k?" .. math.random(1e9)'))


def _compare_http2(rig: Rig, title: str, upstream: Service, keys: str, *options: str) -> None:
    port = rig.start(upstream).port
    route = '  - {path: "/", upstream: backend}'
    ours = proxies.gateway(rig.directory, "fastcore", port, route, backend=keys)
    haproxy = proxies.haproxy(rig.directory, port, access_log=False, http2_upstream=bool(keys))
    equal = proxies.haproxy(
        rig.directory, port, access_log=False, http2_upstream=bool(keys), rules=GATEWAY_HEADERS, name="haproxy-headers"
    )

    def generate(service: Service, seconds: float) -> Load:
        return loadlib.h2load(service.url, HTTP2_CONNECTIONS, HTTP2_STREAMS, seconds, *options)

    rig.compare(title, [ours, haproxy, equal], generate)


def http2_client(rig: Rig) -> None:
    _compare_http2(rig, "HTTP/2 client, HTTP/1.1 upstream", proxies.haproxy_backend(rig.directory), "")


def http2_both(rig: Rig) -> None:
    _compare_http2(rig, "HTTP/2 on both sides", proxies.haproxy_backend(rig.directory), ", http2: true")


def http2_bearer(rig: Rig) -> None:
    header = f"authorization: Bearer {secrets.token_urlsafe(150)}"
    upstream = proxies.haproxy_backend(rig.directory)
    _compare_http2(rig, "HTTP/2 on both sides, with a bearer token", upstream, ", http2: true", "-H", header)


def grpc(rig: Rig) -> None:
    upstream = proxies.grpc_backend(rig.directory)
    options = "-d", str(rig.directory / "message"), "-H", "content-type: application/grpc", "-H", "te: trailers"
    _compare_http2(rig, "unary gRPC calls", upstream, ", http2: true, grpc: true", *options)


SCENARIOS: dict[str, Callable[[Rig], None]] = {
    "jwt": partial(many_users, "HS256"),
    "jwt-rs256": partial(many_users, "RS256"),
    "jwt-es256": partial(many_users, "ES256"),
    "forged": forged,
    "flood": flood,
    "forward-auth": forward_auth,
    "api-keys": api_keys,
    "introspection": introspection,
    "window": partial(redis_limit, "window"),
    "bucket": partial(redis_limit, "bucket"),
    "json": json_transform,
    "tracing": tracing,
    "hooks": hooks,
    "cached": cached,
    "shared-cache": shared_cache,
    "h2-h1": http2_client,
    "h2-h2": http2_both,
    "h2-bearer": http2_bearer,
    "grpc": grpc,
}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=2, help="length of one run (2)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    parser.add_argument("--users", type=int, default=200_000, help="users with a JWT (200000)")
    parser.add_argument("--profile", action="store_true", help="also print the gateway's profile; needs perf")
    loadlib.add_only_option(parser, SCENARIOS)
    options = parser.parse_args(argv)
    programs.require("nginx", "haproxy", "redis-server", "wrk", "h2load")
    print(loadlib.HEADER)
    for name in options.only:
        bench = Bench(options.seconds, options.pairs, idle=0)
        with loadlib.temp_directory() as directory, ExitStack() as stack:
            SCENARIOS[name](Rig(bench, options, directory, stack))
            # A ratio is too good if the gateway has skipped work, as it does when Redis is too slow.
            for line in (directory / "fastcore.log").read_text().splitlines():
                if re.search('"level":"(WARNING|ERROR)"', line):
                    loadlib.note(f"{name}: the gateway logged: {line}")
        loadlib.write_results(f"features: {name}", bench.rows, bench.raw, proxies.versions())


if __name__ == "__main__":
    main()
