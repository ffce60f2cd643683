"""Reads the optional PROXY protocol header of gunicorn's `proxy_protocol` setting."""

from typing import Any

from gunicorn.config import Config
from gunicorn.http import errors
from gunicorn.http.message import Request
from gunicorn.http.unreader import IterUnreader
from gunicorn.http.wsgi import proxy_environ

from fastcore.worker.settings import is_allowed


class ProxyHeader(Request):  # type: ignore[misc]  # gunicorn is untyped
    """A gunicorn request that parses only the PROXY header, so that both workers accept the same headers."""

    def __init__(self, cfg: Config, data: bytes, peer: Any) -> None:
        self.cfg = cfg
        self.peer_addr = peer
        self.proxy_protocol_info = None
        rest = self._handle_proxy_protocol(IterUnreader(()), bytearray(data), cfg.proxy_protocol)
        self.length = len(data) - len(rest)
        self.environ: dict[str, Any] = proxy_environ(self)

    def proxy_protocol_access_check(self) -> None:
        """Raise PermissionError unless the peer is on a Unix socket or in `proxy_allow_ips`."""
        cfg = self.cfg
        peer = self.peer_addr
        if peer and not is_allowed(peer[0], cfg.proxy_allow_ips, cfg.proxy_allow_networks()):
            raise PermissionError(f"a PROXY header is not allowed from {peer[0]}")


def parse_proxy_header(cfg: Config, data: bytes, peer: Any) -> ProxyHeader | None:
    """Parse the header at the start of `data`, if there is one. See `WSGIServer.listen` for the exceptions."""
    try:
        header = ProxyHeader(cfg, data, peer)
    except errors.NoMoreData:
        raise EOFError from None
    except (errors.InvalidProxyLine, errors.InvalidProxyHeader) as error:
        raise ValueError(str(error)) from None
    return header if header.length else None
