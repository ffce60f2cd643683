"""HTTP connections to a service's control plane, over TCP, TLS or a Unix socket."""

import http.client
import socket
import ssl

from fastcore_services.common.config.referenced_files import read
from fastcore_services.common.config.tls import Tls
from fastcore_services.common.config.units import Address


def connect(
    address: Address, timeout: float, tls: ssl.SSLContext | None = None, server_name: str | None = None
) -> http.client.HTTPConnection:
    """Open an HTTP connection to the control plane at `address`. Raises OSError if connecting fails.

    `timeout` is in seconds. `server_name` is the host name for the TLS handshake, by default the address's host.
    """
    host = "localhost" if address.path else address.host
    if address.is_any:
        host = "::1" if ":" in host else "127.0.0.1"
    sock = socket.socket(socket.AF_UNIX) if address.path else socket.create_connection((host, address.port), timeout)
    try:
        if address.path:
            sock.settimeout(timeout)
            sock.connect(address.path)
        if tls is not None:
            sock = tls.wrap_socket(sock, server_hostname=server_name or host)
    except BaseException:
        sock.close()
        raise
    connection = http.client.HTTPConnection(host, address.port or None, timeout=timeout)
    connection.sock = sock
    connection.auto_open = False  # http.client would otherwise reconnect automatically, without TLS.
    return connection


def pinned_context(server: Tls) -> ssl.SSLContext:
    """Return a client TLS context that trusts only the certificates configured in `server` (certificate pinning).

    The server's host name is not verified.

    Raises:
        OSError, ValueError: A certificate cannot be read.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    for item in server.all_certificates():
        chain = read(item.file).decode("ascii", "ignore")
        leaf = chain.partition(ssl.PEM_HEADER)[2].partition(ssl.PEM_FOOTER)[0]
        context.load_verify_locations(cadata=ssl.PEM_HEADER + leaf + ssl.PEM_FOOTER)
    return context
