"""Measure the overhead of the gateway's policies.

usage: python -m perf.load.gateway.policies [--seconds S] [--pairs N] [--only NAMES] [--list]

  all-on   A cached JWT, a per-user rate limit, metrics, access log and trace context on 64 connections,
           compared with the gateway and nginx as plain proxies.
  tokens   p99 of fixed-rate traffic with and without --tokens uncached ES256 JWTs per second,
           and the rate at which those are admitted.
  keys     Proxied requests with the API keys of 100,000 consumers at random, compared with one key. Each consumer has
           a 30-day quota.
  cached   Cache hits of 99 bytes and 10 KB on 64 connections, compared with nginx's proxy_cache on tmpfs.

One worker runs on one core; the backend and generators share another. The main result is requests per server
CPU-second. Not covered: JWKS over a network, multiple workers.
"""

import argparse
import dataclasses
import json
import secrets
import shutil
import socket
import statistics
import subprocess
import sys
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from perf.load.gateway import proxies
from perf.load.gateway.http1 import Bench
from perf.support import loadlib
from perf.support.loadlib import LOAD_CORE, ROOT, SOURCES, Service

ISSUER = "https://issuer.example"
BACKGROUND_RATE = 5_000  # Requests per second with an already cached token.
TOKEN_EXPIRY = 4_000_000_000  # Unix time in the year 2096.


class Issuer:
    """Signs ES256 tokens, and writes its public key to a file for the gateway."""

    def __init__(self, directory: Path) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        self.file = directory / "issuer.pem"
        public = self._key.public_key()
        self.file.write_bytes(
            public.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
        )

    def token(self, subject: str) -> str:
        claims = {"iss": ISSUER, "sub": subject, "exp": TOKEN_EXPIRY, "jti": secrets.token_hex(8)}
        return jwt.encode(claims, self._key, algorithm="ES256")

    def settings(self) -> str:
        return f"""\
auth:
  providers:
    issuer:
      jwt: {{issuer: "{ISSUER}", audience: [], keys: [{{alg: ES256, key: '${{file:{self.file}}}'}}]}}
      headers: {{X-User: sub}}
"""


def all_on(bench: Bench, _: argparse.Namespace) -> None:
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        issuer = Issuer(directory)
        backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
        policies = f"""\
{issuer.settings()}
rate_limits: {{each: {{rate: 100000000, by: [user], send_headers: always}}}}
tracing: {{sample: 0.01}}
"""
        with_policies = proxies.gateway(
            directory,
            "all-on",
            backend.port,
            '  - {path: "/", upstream: backend, auth: issuer, rate_limits: [each]}',
            access_log=True,
            settings=policies,
        )
        bare = proxies.fastcore(directory, backend.port, access_log=False)
        bare.name = "bare"
        services = [with_policies, bare, proxies.nginx(directory, backend.port, access_log=False)]
        header = f"Authorization: Bearer {issuer.token('testuser')}"
        headers = {with_policies.name: [header]}
        for service in services:
            stack.enter_context(loadlib.running(service, directory))
            loadlib.wrk(service.url, 8, 1, headers=headers.get(service.name, ()))
        bench.per_cpu_second(
            "all policies on, 99 bytes, 64 connections",
            services,
            lambda service: loadlib.wrk(service.url, 64, bench.seconds, headers=headers.get(service.name, ())),
        )


def tokens(bench: Bench, options: argparse.Namespace) -> None:
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        issuer = Issuer(directory)
        backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
        service = proxies.gateway(
            directory,
            "tokens",
            backend.port,
            '  - {path: "/", upstream: backend, auth: issuer}\n  - {path: "/open", upstream: backend}',
            settings=issuer.settings(),
        )
        stack.enter_context(loadlib.running(service, directory))
        other = f"http://127.0.0.1:{service.port}/"
        seen = f"Authorization: Bearer {issuer.token('known')}"
        load = ("-c", "16", "-d", f"{bench.seconds}s", "-w", "500ms", "-R", str(BACKGROUND_RATE), "-H", seen)
        baseline, loaded, admitted = [], [], []
        for _ in range(bench.pairs):
            baseline.append(loadlib.bench(other, *load).p99_ms)
            new_tokens = "\n".join(issuer.token(f"user{i}") for i in range(int(options.tokens * (bench.seconds + 1.5))))
            with _stream(directory, service, options.tokens, new_tokens) as stream:
                loaded.append(loadlib.bench(other, *load).p99_ms)
                report = json.loads(stream.communicate()[0])
            admitted.append(report["admitted"] / report["seconds"])
            if report["refused"]:
                loadlib.note(f"{report['refused']} new tokens were refused")
    bench.raw["tokens"] = {"baseline": baseline, "loaded": loaded, "admitted": admitted, "offered": options.tokens}
    title = f"{BACKGROUND_RATE} requests/s with {options.tokens} new JWTs/s (baseline: without them)"
    bench.add(loadlib.row(title, "p99 in ms", loaded, baseline, less_is_better=True, kind="baseline"))
    bench.add(loadlib.Row(f"new JWTs admitted of {options.tokens} offered", "tokens/s", statistics.median(admitted)))


def _stream(directory: Path, service: Service, rate: int, new_tokens: str) -> "subprocess.Popen[str]":
    file = directory / "tokens"
    file.write_text(new_tokens)
    command = [sys.executable, "-m", "perf.load.gateway.policies", "--stream", str(file), str(service.port), str(rate)]
    return subprocess.Popen(
        ["taskset", "-c", str(LOAD_CORE), *command], cwd=ROOT, env=SOURCES, stdout=subprocess.PIPE, text=True
    )


def stream(file: str, port: str, rate: str) -> None:
    """Send each token in `file` once, at `rate` per second on one connection, and print the counts as JSON."""
    waiting = Path(file).read_text().split()
    step, completed = 0.005, 0
    admitted = 0
    with socket.create_connection(("127.0.0.1", int(port))) as client:
        client.settimeout(10)
        reader = client.makefile("rb")
        started = time.perf_counter()
        while completed < len(waiting):
            due = min(len(waiting), int((time.perf_counter() - started) * int(rate)))
            for token in waiting[completed:due]:
                client.sendall(f"GET / HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n\r\n".encode())
                admitted += reader.readline().startswith(b"HTTP/1.1 200")
                completed += 1
                length = 0
                while (line := reader.readline()) != b"\r\n":
                    if line.lower().startswith(b"content-length:"):
                        length = int(line.split(b":")[1])
                reader.read(length)
            time.sleep(step)
        seconds = time.perf_counter() - started
    print(json.dumps({"admitted": admitted, "refused": len(waiting) - admitted, "seconds": seconds}))


KEYS_SETTINGS = """\
control_token: perf
auth: {providers: {keys: {api_keys: {consumers: true}, headers: {X-User: sub}}}}
rate_limits: {monthly: {rate: 1000000000, period: 30d, by: [user]}}
plans: {paid: {rate_limits: [monthly]}}
"""
# The generator does the same work for one key as for many.
KEYS_SCRIPT = """
local n = 0
function request()
  n = n + 1
  return string.format("GET / HTTP/1.1\\r\\nHost: x\\r\\nAuthorization: Bearer fc_%%043d\\r\\n\\r\\n", %s)
end
"""


def keys(bench: Bench, options: argparse.Namespace) -> None:
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
        services = []
        for name, count in ("many keys", options.consumers), ("one key", 1):
            control, route = f"127.0.0.1:{loadlib.free_port()}", '  - {path: "/", upstream: backend, auth: keys}'
            service = proxies.gateway(directory, name, backend.port, route, settings=KEYS_SETTINGS)
            variables = {"STATE_DIRECTORY": str(directory / name), "FASTCORE_GATEWAY_CONTROL": control}
            services.append(dataclasses.replace(service, environ={**service.environ, **variables}))
            stack.enter_context(loadlib.running(services[-1], directory))
            _create_consumers(control, count)
            script = directory / f"{name}.lua"
            verified = 0
            while verified <= count + 64:  # Each run continues with the first key that may not be cached yet.
                script.write_text(KEYS_SCRIPT % f"(n + {max(0, verified - 64)}) % {count}")
                verified += loadlib.wrk(service.url, 64, 2, script=script).requests - 64
            script.write_text("math.randomseed(os.time())" + KEYS_SCRIPT % f"math.random({count}) - 1")
        bench.per_cpu_second(
            f"API keys of {options.consumers:,} consumers, 64 connections",
            services,
            lambda service: loadlib.wrk(service.url, 64, bench.seconds, script=directory / f"{service.name}.lua"),
        )


def _create_consumers(control: str, count: int) -> None:
    headers = {"Authorization": "Bearer perf", "Content-Type": "application/json"}
    for start in range(0, count, 1000):
        numbers = range(start, min(start + 1000, count))
        batch = [{"name": f"consumer-{n:06}", "plan": "paid", "keys": [{"key": f"fc_{n:043}"}]} for n in numbers]
        request = urllib.request.Request(
            f"http://{control}/consumers", json.dumps(batch).encode(), headers, method="PUT"
        )
        urllib.request.urlopen(request, timeout=60).close()  # noqa: S310


def cached(bench: Bench, _: argparse.Namespace) -> None:
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
        route = '  - {path: "/", upstream: backend, cache: {default_ttl: 1h}}'
        ours = proxies.gateway(directory, "cached", backend.port, route, settings="cache: {memory: 64MB}")
        services = [ours, proxies.nginx_cache(directory, backend.port)]
        for service in services:
            stack.enter_context(loadlib.running(service, directory))
        for path, size in (("/", "99 bytes"), ("/10k", "10 KB")):
            rates: dict[str, list[float]] = {service.name: [] for service in services}

            def load(service: Service, path: str = path, rates: dict[str, list[float]] = rates) -> loadlib.Load:
                seen = loadlib.wrk(f"http://127.0.0.1:{service.port}{path}", 64, bench.seconds)
                rates[service.name].append(seen.rate)
                return seen

            for service in services:
                loadlib.wrk(f"http://127.0.0.1:{service.port}{path}", 8, 1)
            bench.per_cpu_second(f"cache hits, {size}, 64 connections", services, load)
            title = f"cache hits, {size} on one core (peer: nginx)"
            bench.add(loadlib.row(title, "requests/s", rates[ours.name], rates[services[1].name]))


SCENARIOS = {"all-on": all_on, "tokens": tokens, "keys": keys, "cached": cached}


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description="measure the overhead of the gateway's policies")
    parser.add_argument("--seconds", type=float, default=3, help="length of one run (3)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    parser.add_argument("--consumers", type=int, default=100_000, help="consumers in the scenario keys (100000)")
    parser.add_argument("--tokens", type=int, default=500, help="new JWTs per second (500)")
    parser.add_argument(
        "--only", default="", metavar="NAMES", help=f"comma-separated scenarios: {', '.join(SCENARIOS)}"
    )
    parser.add_argument("--list", action="store_true", help="list the scenarios")
    parser.add_argument("--stream", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args(argv)
    if options.stream:
        stream(*options.stream)
        return
    if options.list:
        print(f"scenarios: {' '.join(SCENARIOS)}")
        return
    selected = [word for word in options.only.split(",") if word]
    if unknown := set(selected) - SCENARIOS.keys():
        raise SystemExit(f"--only: unknown scenario {', '.join(sorted(unknown))}; choose from {' '.join(SCENARIOS)}")
    if not shutil.which("nginx") or not shutil.which("wrk"):
        raise SystemExit("needs nginx (it is the backend, too) and wrk: tools/system-packages bench")
    bench = Bench(options.seconds, options.pairs, 0)
    print(loadlib.HEADER)
    for name, scenario in SCENARIOS.items():
        if name in selected or not selected:
            scenario(bench, options)
    part = f"policies: {options.only}" if options.only else "policies"
    loadlib.write_results(part, bench.rows, bench.raw, proxies.versions())


if __name__ == "__main__":
    main()
