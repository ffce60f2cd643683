"""Tuned configurations of the gateway and its peers as reverse proxies for one backend."""

import json
from collections.abc import Callable, Sequence
from pathlib import Path

from perf.support.loadlib import LOAD_CORE, SOURCES, Service, fastcore_command, free_port, version

SMALL_BYTES = 99
LARGE_BYTES = 10 * 1024
ITEMS = [{"id": n, "name": f"Product number {n}", "price": 19.5, "tags": ["new", "sale"]} for n in range(25)]
DOCUMENT = json.dumps({"user": {"id": 7, "name": "Ada"}, "secret": "x" * 32, "items": ITEMS})  # About 2 KB.

# Overrides nginx's default paths under /var, so that any user can start it.
NGINX = """\
daemon off; worker_processes 1; pid {name}.pid; error_log stderr error;
events {{ worker_connections 65536; }}
http {{
    client_body_temp_path {name}-tmp; proxy_temp_path {name}-tmp; fastcgi_temp_path {name}-tmp;
    uwsgi_temp_path {name}-tmp; scgi_temp_path {name}-tmp;
    access_log {log}; tcp_nodelay on; keepalive_requests 1000000000; keepalive_timeout 600s;
    server_tokens off; default_type text/plain;
{rest}
}}
"""


def _nginx(directory: Path, name: str, rest: str, log: str = "off", core: int | None = None) -> Service:
    port = free_port()
    file = directory / f"{name}.conf"
    file.write_text(NGINX.format(name=name, log=log, rest=rest.replace("PORT", str(port))))
    # Builds other than Debian's default to the group "nobody", which Debian does not have.
    service = Service(name, ["nginx", "-p", str(directory), "-c", str(file), "-g", "user nobody nogroup;"], port)
    if core is not None:
        service.core = core
    return service


def backend(directory: Path, *, two_segments: bool = False) -> Service:
    """Configure an nginx backend on the generator's core. It serves 99 bytes at /, 10 KB at /10k and 1 MB at /1m.

    It also has a JSON document at /json, a 204 response at /empty, an introspection endpoint at /introspect and a
    connect webhook at /connect.

    Args:
        two_segments: Send a response's header and body in separate TCP segments, as many application servers do.
    """
    directory.chmod(0o755)  # If root starts nginx, its worker runs as an unprivileged user.
    (directory / "1m").write_bytes(b"x" * 2**20)
    rest = f"""\
    server {{
        listen 127.0.0.1:PORT backlog=4096;
        {"postpone_output 0;" if two_segments else ""}
        location /1m {{ root {directory}; sendfile on; }}
        location / {{ return 200 "{"x" * SMALL_BYTES}"; }}
        location /10k {{ return 200 "{"x" * 1024}{"$kb" * (LARGE_BYTES // 1024 - 1)}"; }}
        location /json {{ default_type application/json; return 200 '{DOCUMENT}'; }}
        location /empty {{ client_max_body_size 0; return 204; }}
        location /introspect {{ default_type application/json; return 200 '{{"active":true,"sub":"$request_id"}}'; }}
        location /connect {{ default_type application/json; return 200 '{{"result":{{"user":"$request_id"}}}}'; }}
        set $kb "{"x" * 1024}";
    }}"""
    return _nginx(directory, "backend", rest, core=LOAD_CORE)


def grpc_backend(directory: Path) -> Service:
    """Configure an nginx backend that responds to every gRPC call with the message in the file `message`."""
    directory.chmod(0o755)  # If root starts nginx, its worker runs as an unprivileged user.
    (directory / "message").write_bytes(SMALL_BYTES.to_bytes(5) + b"x" * SMALL_BYTES)
    rest = f"""\
    open_file_cache max=10;
    server {{
        listen 127.0.0.1:PORT http2; root {directory}; default_type application/grpc; etag off; max_ranges 0;
        add_trailer grpc-status 0;
        location = / {{ error_page 404 =200 /message; return 404; }}
    }}"""
    return _nginx(directory, "grpc-backend", rest, core=LOAD_CORE)


def nginx(
    directory: Path, target: int, *, access_log: bool, bulk: int | None = None, name: str = "nginx", tls: str = ""
) -> Service:
    """Configure nginx.

    Args:
        bulk: The port of a second upstream at /bulk, with unbuffered bodies of any size.
        tls: The ssl_* directives. With them, the listener uses TLS and offers HTTP/2.
    """
    streamed = "proxy_buffering off; proxy_request_buffering off; client_max_body_size 0;"
    location = f"location /bulk {{ proxy_pass http://127.0.0.1:{bulk}; {streamed} }}" if bulk else ""
    rest = f"""\
    upstream backend {{ server 127.0.0.1:{target}; keepalive 256; keepalive_requests 1000000000; }}
    server {{
        listen 127.0.0.1:PORT backlog=4096{" ssl http2" if tls else ""};
        {tls}
        proxy_http_version 1.1;
        proxy_set_header Connection "";
        location / {{ proxy_pass http://backend; }}
        {location}
        location /10k {{ proxy_pass http://backend; proxy_buffer_size 16k; proxy_buffers 4 16k; }}
        location /1m {{
            proxy_pass http://backend; proxy_buffer_size 256k; proxy_buffers 8 256k; proxy_max_temp_file_size 0;
        }}
    }}"""
    return _nginx(directory, name, rest, f"{name}-access.log combined buffer=64k flush=1s" if access_log else "off")


def nginx_cache(directory: Path, target: int) -> Service:
    """Configure nginx to cache responses for an hour and keep the cache files open."""
    directory.chmod(0o755)  # If root starts nginx, its worker runs as an unprivileged user.
    rest = f"""\
    proxy_cache_path nginx-cache levels=1:2 keys_zone=kept:16m max_size=256m inactive=1h use_temp_path=off;
    open_file_cache max=1000 inactive=1h; open_file_cache_valid 1h; sendfile on;
    server {{
        listen 127.0.0.1:PORT backlog=4096;
        proxy_cache kept; proxy_cache_valid 200 1h;
        location / {{ proxy_pass http://127.0.0.1:{target}; }}
    }}"""
    return _nginx(directory, "nginx", rest)


def nginx_auth_request(directory: Path, target: int) -> Service:
    """Configure nginx to ask the backend's /empty about each request, on connections that it keeps open."""
    pool = f"server 127.0.0.1:{target}; keepalive 256; keepalive_requests 1000000000;"
    rest = f"""\
    upstream backend {{ {pool} }}
    upstream auth {{ {pool} }}
    server {{
        listen 127.0.0.1:PORT backlog=4096;
        proxy_http_version 1.1;
        proxy_set_header Connection "";
        location / {{ auth_request /empty; proxy_pass http://backend; }}
        location = /empty {{ internal; proxy_pass http://auth; proxy_pass_request_body off; }}
    }}"""
    return _nginx(directory, "nginx", rest)


def nginx_static(directory: Path, root: Path, name: str, directives: str) -> Service:
    """Configure nginx to serve the files in `root` and keep them open."""
    directory.chmod(0o755)  # If root starts nginx, its worker runs as an unprivileged user.
    rest = f"""\
    open_file_cache max=1000 inactive=1h; open_file_cache_valid 1h; {directives}
    server {{ listen 127.0.0.1:PORT backlog=4096; root {root}; }}"""
    return _nginx(directory, name, rest)


def _haproxy(directory: Path, name: str, rest: str, *, access_log: bool = False) -> Service:
    """Configure HAProxy. `rest` continues its frontend, which accepts HTTP/1.1 and cleartext HTTP/2."""
    port = free_port()
    file = directory / f"{name}.cfg"
    # haproxy cannot log to a file; redirected standard output is the closest equivalent.
    file.write_text(f"""\
global
    nbthread 1
    {"log stdout len 1024 format raw local0" if access_log else ""}
defaults
    mode http
    timeout connect 5s
    timeout client 600s
    timeout server 60s
    http-reuse always
    {"log global" if access_log else "no log"}
    {"option httplog" if access_log else ""}
frontend front
    bind 127.0.0.1:{port} backlog 4096
{rest}
""")
    return Service(name, ["haproxy", "-db", "-f", str(file)], port)


def haproxy(
    directory: Path,
    target: int,
    *,
    access_log: bool,
    rules: str = "",
    http2_upstream: bool = False,
    sections: str = "",
    name: str = "haproxy",
) -> Service:
    """Configure HAProxy as a proxy, with additional frontend `rules` and top-level `sections`."""
    server = f"server one 127.0.0.1:{target}{' proto h2' if http2_upstream else ''}"
    rest = f"{rules}\n    default_backend back\nbackend back\n    {server}\n{sections}"
    return _haproxy(directory, name, rest, access_log=access_log)


def haproxy_backend(directory: Path, *, cacheable: bool = False) -> Service:
    """Configure a backend on the generator's core that serves 99 bytes over HTTP/1.1 and HTTP/2."""
    rule = f"    http-request return content-type text/plain string {'x' * SMALL_BYTES}"
    service = _haproxy(directory, "upstream", f"{rule} hdr cache-control max-age=3600" if cacheable else rule)
    service.core = LOAD_CORE
    return service


def caddy(directory: Path, target: int, *, access_log: bool) -> Service:
    port = free_port()
    file = directory / "Caddyfile"
    file.write_text(f"""\
{{
    admin off
    auto_https off
}}
http://:{port} {{
    bind 127.0.0.1
    {"log" if access_log else ""}
    reverse_proxy 127.0.0.1:{target} {{
        transport http {{
            keepalive_idle_conns_per_host 256
        }}
    }}
}}
""")
    environ = {
        "GOMAXPROCS": "1",
        "HOME": str(directory),
        "XDG_DATA_HOME": str(directory),
        "XDG_CONFIG_HOME": str(directory),
    }
    return Service("caddy", ["caddy", "run", "--config", str(file), "--adapter", "caddyfile"], port, environ=environ)


def fastcore(directory: Path, target: int, *, access_log: bool, bulk: int | None = None) -> Service:
    """Configure the gateway as a plain proxy. `bulk` is the port of a second upstream at /bulk."""
    upstream = f'  bulk: {{targets: ["127.0.0.1:{bulk}"]}}\n' if bulk else ""
    route = '  - {path: "/bulk", upstream: bulk, buffering: false}\n' if bulk else ""
    routes = f'{route}  - {{path: "/", upstream: backend}}'
    return gateway(directory, "fastcore", target, routes, access_log=access_log, upstreams=upstream)


def gateway(
    directory: Path,
    name: str,
    target: int,
    routes: str,
    *,
    access_log: bool = False,
    upstreams: str = "",
    settings: str = "",
    backend: str = "",
    timeouts: str = "idle: 10m",
    workers: int = 1,
    more_ports: Sequence[int] = (),
    tls: str = "",
) -> Service:
    """Configure the gateway from YAML fragments.

    Args:
        routes: Indented items of the `routes` list.
        upstreams: Additional indented entries of `upstreams`.
        settings: Additional top-level settings.
        backend: Additional keys of the upstream "backend", each preceded by a comma.
        more_ports: Additional ports to listen on.
        tls: The keys of the `tls` setting other than `listen`. With them, the listeners use TLS.
    """
    port = free_port()
    control = free_port()
    file = directory / f"{name}.yaml"
    listen = f"listen: {[f'127.0.0.1:{each}' for each in (port, *more_ports)]}"
    if tls:
        listen = f"listen: []\ntls: {{{listen}, {tls}}}"
    file.write_text(f"""\
{listen}
control: "127.0.0.1:{control}"
workers: {workers}
access_log: "{directory / f"{name}-access.log" if access_log else "off"}"
timeouts: {{{timeouts}}}
defaults: {{limits: {{body_bytes: 0}}}}
{settings}
upstreams:
  backend: {{targets: ["127.0.0.1:{target}"]{backend}}}
{upstreams}
routes:
{routes}
""")
    return Service(name, [*fastcore_command(), "gateway", "-c", str(file)], port, environ=SOURCES)


PEERS = ("nginx", "haproxy", "caddy")
PROXIES: dict[str, Callable[..., Service]] = {"fastcore": fastcore, "nginx": nginx, "haproxy": haproxy, "caddy": caddy}


def versions() -> dict[str, str]:
    return {
        "fastcore": version(*fastcore_command(), "--version"),
        "nginx": version("nginx", "-v"),
        "haproxy": version("haproxy", "-v"),
        "caddy": version("caddy", "version"),
        "wrk": version("wrk", "-v"),
        "h2load": version("h2load", "--version"),
    }
