"""Decides which of gunicorn's settings the C server applies, which need gunicorn's own HTTP code, and which fail."""

import ipaddress
import os
import ssl
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from gunicorn.config import Config
from gunicorn.sock import ssl_context

from fastcore._internal.tls import ServerContext

# The settings that gunicorn's gevent worker ignores, with the reason for the error message.
REJECTED = {
    "threads": "requests run in greenlets; use worker_connections",
    "tmp_upload_dir": "request bodies are not written to disk",
    "suppress_ragged_eofs": "a TLS connection that ends without close_notify is always treated as closed",
    "root_path": "it applies only to ASGI workers; set the environment variable SCRIPT_NAME",
    **dict.fromkeys(
        ("asgi_loop", "asgi_lifespan", "asgi_disconnect_grace_period", "websocket_max_message_size"),
        "it applies only to ASGI workers",
    ),
}
# The settings whose non-default values only gunicorn's own HTTP code implements.
GUNICORN_ONLY = (
    "protocol",
    "http_protocols",
    "http2_cleartext",
    "http_parser",
    "permit_obsolete_folding",
    "strip_header_spaces",
    "permit_unconventional_http_version",
    "casefold_http_method",
)
# The same, in combination with TLS. gunicorn expects the PROXY header inside the TLS connection.
GUNICORN_ONLY_WITH_TLS = ("ssl_context", "ca_certs", "cert_reqs", "proxy_protocol")
# The values of the limits that the C server can apply. It keeps a request's head in one buffer of 64 KB.
LIMITS = {
    "limit_request_line": range(1, 2**63),
    "limit_request_fields": range(1, 2001),
    "limit_request_field_size": range(60001),
}


def is_set(cfg: Config, name: str) -> bool:
    """Return whether the setting differs from its default."""
    setting = cfg.settings[name]
    default: Any = type(setting)().get()  # Unlike `setting.default`, this has passed through the validator.
    return bool(setting.get() != default)


def is_allowed(address: str, entries: Sequence[str], networks: Sequence[Any]) -> bool:
    """Return whether a peer's IP address matches a setting such as `proxy_allow_ips`, given its parsed `networks`."""
    ip = ipaddress.ip_address(address)
    if "*" in entries or any(ip in network for network in networks):
        return True
    # gunicorn's own workers see the IPv4 clients of a dual-stack listener as ::ffff:a.b.c.d, so a setting may list them
    # in that form, which has a prefix of 96 bits. A wider IPv6 network, such as ::/0, must not admit the clients of
    # an IPv4 listener.
    mapped = ipaddress.ip_address(f"::ffff:{ip}") if ip.version == 4 else ip
    return any(mapped in network and network.prefixlen >= 96 for network in networks)


def rejected_settings(cfg: Config) -> list[str]:
    """Return an error message for each setting that would have no effect."""
    return [
        f"gunicorn's setting {name} is not supported and must be removed: {reason}"
        for name, reason in REJECTED.items()
        if is_set(cfg, name)
    ]


def fallback_settings(cfg: Config) -> list[str]:
    """Return the names of the settings whose values the C server cannot apply."""
    names = GUNICORN_ONLY + (GUNICORN_ONLY_WITH_TLS if cfg.is_ssl else ())
    beyond_limits = [name for name, supported in LIMITS.items() if getattr(cfg, name) not in supported]
    return [name for name in names if is_set(cfg, name)] + beyond_limits


def service_conflicts(cfg: Config) -> list[str]:
    """Return an error message if a service, which has its own TLS settings and needs the C server, cannot use `cfg`."""
    names = [name for name in ("certfile", "keyfile", "ciphers", *GUNICORN_ONLY_WITH_TLS) if is_set(cfg, name)]
    # For a service, a `limit_request_line` of 0 means that only the limit on the whole head applies.
    names += [name for name in fallback_settings(cfg) if name not in (*names, "limit_request_line")]
    return [f"a fastcore service requires the default value of gunicorn's {', '.join(names)}"] if names else []


def tls_context(cfg: Config) -> ServerContext:
    """Create the C server's equivalent of gunicorn's TLS context.

    Raises:
        OSError: gunicorn cannot use the certificate, the key or the ciphers either.
        TlsError: Only the C server cannot use them, for example because the key is encrypted.
    """
    context = ssl_context(cfg)
    # OpenSSL's cipher list applies only up to TLS 1.2, so the suites of TLS 1.3 are left out.
    ciphers = ":".join(cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] != "TLSv1.3")
    certificate = Path(cfg.certfile).read_bytes()
    key = Path(cfg.keyfile or cfg.certfile).read_bytes()  # Without a key file, the certificate file also holds the key.
    return ServerContext(
        [(certificate, key)],
        minimum_version="1.3" if context.minimum_version == ssl.TLSVersion.TLSv1_3 else "1.2",
        ciphers=ciphers,
        ticket_secret=os.urandom(32),
    )
