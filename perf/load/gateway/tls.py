"""Compare the gateway with nginx as reverse proxies that terminate TLS.

usage: python -m perf.load.gateway.tls [--seconds S] [--pairs N] [--only NAMES] [--key ecdsa|rsa] [--no-tickets]

  handshakes  A full handshake and one 99-byte response per connection, 1,000 times for each of --seconds. The current
              nginx has its own OpenSSL, so the system's nginx also runs. The versions name the gateway's OpenSSL.
  10k         10 KB bodies over HTTP/1.1, on 64 connections.
  10k-http2   10 KB bodies over HTTP/2, on 8 connections of 16 streams.
  1m          1 MB bodies over HTTP/1.1, on 16 connections. Encryption dominates, so the system's nginx runs too.

All servers have the same certificate and session ticket setting. The client, h2load, never resumes a session. A run
fails unless it negotiates TLS 1.3, TLS_AES_128_GCM_SHA256, X25519 and the intended HTTP version. Each proxy has one
worker on one core; the cleartext backend and the generator share another.
"""

import argparse
import subprocess
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from fastcore_services.cli.native_libraries import describe_libraries
from perf.load.gateway import proxies
from perf.load.gateway.http1 import Bench
from perf.support import loadlib, programs
from perf.support.loadlib import Load, Service

CIPHER = "TLS_AES_128_GCM_SHA256"
GROUP = "X25519"
KEYS = {"ecdsa": ["ec", "-pkeyopt", "ec_paramgen_curve:P-256"], "rsa": ["rsa:2048"]}
SYSTEM_NGINX = "system-nginx"
HANDSHAKES_PER_SECOND = 1000


class Scenario(NamedTuple):
    label: str
    path: str
    protocol: str
    options: tuple[str, ...]


SCENARIOS = {
    "handshakes": Scenario("full handshakes", "/", "http/1.1", ("-c16", "-H", "Connection: close")),
    "10k": Scenario("10 KB, HTTP/1.1", "/10k", "http/1.1", ("-c64",)),
    "10k-http2": Scenario("10 KB, HTTP/2", "/10k", "h2", ("-c8", "-m16")),
    "1m": Scenario("1 MB, HTTP/1.1", "/1m", "http/1.1", ("-c16",)),
}


def configure(directory: Path, target: int, key_type: str, *, tickets: bool) -> list[Service]:
    """Return the gateway, nginx and, if it is another program, the system's nginx."""
    certificate = directory / "certificate.pem"
    key = directory / "key.pem"
    command = ["openssl", "req", "-x509", "-nodes", "-subj", "/CN=localhost", "-newkey", *KEYS[key_type]]
    subprocess.run([*command, "-out", certificate, "-keyout", key], check=True, capture_output=True)
    settings = f"certificates: [{{file: {certificate}, key: {key}}}], session_tickets: {str(tickets).lower()}"
    directives = (
        f"ssl_certificate {certificate}; ssl_certificate_key {key}; ssl_protocols TLSv1.2 TLSv1.3; "
        f"ssl_session_cache off; ssl_session_tickets {'on' if tickets else 'off'};"
    )
    nginx = partial(proxies.nginx, directory, target, access_log=False, tls=directives)
    route = '  - {path: "/", upstream: backend}'
    services = [proxies.gateway(directory, "fastcore", target, route, tls=settings), nginx()]
    if (system := programs.find_system("nginx")) and system != programs.find("nginx"):
        services.append(nginx(name=SYSTEM_NGINX))
        services[-1].command[0] = system
    return services


def load(scenario: Scenario, seconds: int, service: Service) -> Load:
    # Later versions of h2load call this option --alpn-list, but still accept the old name.
    offer = [f"--npn-list={scenario.protocol}", f"--tls13-ciphers={CIPHER}", f"--groups={GROUP}"]
    url = f"https://127.0.0.1:{service.port}{scenario.path}"
    # If the server closes the connections, h2load can run forever with a duration, so handshakes are counted instead.
    limit = f"-n{seconds * HANDSHAKES_PER_SECOND}" if scenario is SCENARIOS["handshakes"] else f"-D{seconds}"
    output = loadlib.on_load_core(
        ["timeout", str(30 * seconds), "h2load", "-t1", limit, *offer, *scenario.options, url]
    )
    for expected in ("TLSv1.3", CIPHER, GROUP, scenario.protocol):
        if f": {expected}" not in output:
            raise RuntimeError(f"{service.name} must negotiate {expected}:\n{output}")
    return loadlib.parse_h2load(output)


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=3, help="length of one run (3)")
    parser.add_argument("--pairs", type=int, default=loadlib.PAIRS, help="interleaved runs of each contender (11)")
    loadlib.add_only_option(parser, SCENARIOS)
    parser.add_argument("--key", choices=KEYS, default="ecdsa", help="ECDSA P-256 (the default) or RSA 2048")
    parser.add_argument("--no-tickets", action="store_true", help="issue no session tickets; both do by default")
    args = parser.parse_args(argv)
    programs.require("nginx", "h2load", "openssl")
    versions = {
        "h2load": loadlib.version("h2load", "--version"),
        "fastcore-openssl": next(line for line in describe_libraries() if line.startswith("OpenSSL")),
        "system-openssl": loadlib.version("openssl", "version"),
    }
    variant = f"{args.key.upper()}, tickets {'off' if args.no_tickets else 'on'}"
    print(loadlib.HEADER)
    with loadlib.temp_directory() as directory, ExitStack() as stack:
        backend = stack.enter_context(loadlib.running(proxies.backend(directory), directory))
        services = configure(directory, backend.port, args.key, tickets=not args.no_tickets)
        for service in services:
            stack.enter_context(loadlib.running(service, directory))
            if service.name == SYSTEM_NGINX:
                versions[SYSTEM_NGINX] = loadlib.version(service.command[0], "-v")
        for name in args.only:
            scenario = SCENARIOS[name]
            contenders = services if name in ("handshakes", "1m") else services[:2]
            for service in contenders:
                load(scenario, 1, service)  # Warm-up.
            bench = Bench(args.seconds, args.pairs, idle=0)
            bench.per_cpu_second(f"TLS, {scenario.label}, {variant}", contenders, partial(load, scenario, args.seconds))
            loadlib.write_results(f"tls: {name}, {variant}", bench.rows, bench.raw, versions)


if __name__ == "__main__":
    main()
