"""The HTTP client with which subcommands call a running service's control plane."""

import argparse
import io
import json
import math
import re
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, BinaryIO, Protocol

from pydantic import SecretStr

from fastcore_client._shared.exits import CONFIG, FAILED, NO_INPUT, UNAVAILABLE, CommandError
from fastcore_client._shared.units import Address
from fastcore_services.common.clients.http import Connection, Response
from fastcore_services.common.config.referenced_files import describe_error, read
from fastcore_services.common.config.tls import Tls

TIMEOUT = 15.0
"""The HTTP request timeout in seconds. It is longer than a service's internal timeout, so that its error arrives
first.
"""
STORE_TIMEOUT = 60.0
"""The timeout in seconds of a request for which the service may wait several times, for its store or for its peers."""
_EXIT_STATUSES = {422: CONFIG, 503: UNAVAILABLE}


class _Settings(Protocol):
    @property
    def control(self) -> Address: ...
    @property
    def control_token(self) -> SecretStr | None: ...
    @property
    def control_tls(self) -> Tls | None: ...


class ControlClient:
    """An HTTP client for a service's admin API. `noun` names the service in error messages."""

    def __init__(self, settings: _Settings, arguments: argparse.Namespace, noun: str):
        self._address = settings.control
        self._noun = noun
        self._token = settings.control_token or getattr(settings, "password", None)
        tls = settings.control_tls
        needs_certificate = tls and tls.requires_client_certificate()
        self.uses_credentials = bool(self._token or arguments.cert or needs_certificate)
        try:
            self._tls = _tls_context(arguments, tls)
        except (OSError, ValueError) as error:
            raise CommandError(f"cannot load the TLS certificates: {describe_error(error)}", NO_INPUT) from None

    @contextmanager
    def open(self, method: str, path: str, payload: Any = None, timeout: float = TIMEOUT) -> Iterator[BinaryIO]:
        """Send a request, and yield the body of the response as a stream. `timeout` is in seconds.

        Raises CommandError if the service is unreachable or responds with an error.
        """
        with self._exchange(method, path, payload, timeout, {}) as (_, stream):
            yield stream

    def call(
        self,
        method: str,
        path: str,
        payload: Any = None,
        headers: Mapping[str, str] | None = None,
        timeout: float = STORE_TIMEOUT,
    ) -> Any:
        """Send a request, and return the decoded JSON of the response. Raises CommandError."""
        with self._exchange(method, path, payload, timeout, headers or {}) as (_, stream), self._reaching():
            return json.load(stream)

    def pages(self, path: str) -> Iterator[list[Any]]:
        """Yield each page of the list at `path`, following the Link headers. Raises CommandError."""
        while True:
            with self._exchange("GET", path, None, STORE_TIMEOUT, {}) as (response, stream), self._reaching():
                page = json.load(stream)
            yield page
            next_link = re.search(r'<([^>]*)>; *rel="?next', response.joined("Link"))
            if next_link is None:
                return
            path = next_link[1]

    @contextmanager
    def _exchange(
        self, method: str, path: str, payload: Any, timeout: float, extra_headers: Mapping[str, str]
    ) -> Iterator[tuple[Response, BinaryIO]]:
        headers = {"Content-Type": "application/json", "Host": "localhost", **extra_headers}
        if self._token:
            token = self._token.get_secret_value().encode().strip()
            headers["Authorization"] = f"Bearer {token.decode('latin-1')}"
        with self._reaching():
            connection = Connection(self._address, timeout, self._tls, wire_bytes_max=math.inf)
        with io.BufferedReader(connection) as stream:
            with self._reaching():
                body = b""
                if method in ("POST", "PUT"):
                    body = json.dumps(payload or {}).encode()
                response = connection.request(method, path, headers.items(), body)
                if response.status >= 400:
                    raise self._error(path, response._replace(body=stream.read()))
            yield response, stream

    @contextmanager
    def _reaching(self) -> Iterator[None]:
        """Report a network or protocol error in the block as CommandError: the control plane is unreachable."""
        try:
            yield
        except (OSError, ValueError) as error:
            reason = getattr(error, "strerror", None) or error
            raise CommandError(
                f"cannot reach the control plane at {self._address}: {reason}; select a running {self._noun} with "
                "-c FILE or --control HOST:PORT",
                UNAVAILABLE,
            ) from None

    def _error(self, path: str, response: Response) -> CommandError:
        """Return the CommandError for an error response, with advice if TLS or credentials are missing."""
        body = response.body
        if response.status == 400 and b"HTTPS" in body and self._tls is None:
            return CommandError(
                f"{self._address} requires HTTPS: pass --tls, --ca FILE, or the {self._noun}'s config file with -c",
                UNAVAILABLE,
            )
        document = json.loads(body) if "json" in response.joined("Content-Type") else {}
        detail = document.get("detail") or f"{self._address}: the response has status {response.status}"
        if response.status == 401:
            detail += f"; pass the {self._noun}'s config file with -c, or set its variables in the environment"
        return CommandError(detail, _EXIT_STATUSES.get(response.status, FAILED))


def _tls_context(arguments: argparse.Namespace, server: Tls | None) -> ssl.SSLContext | None:
    """Return the TLS context for connecting to a control plane, or None for plain HTTP.

    `server` is the `control_tls` setting from the service's config file, if any. Its certificates are the default for
    --ca and, if the service requires a client certificate, for --cert.
    """
    if server is None and not (arguments.tls or arguments.ca or arguments.cert):
        return None
    if server and not arguments.ca:
        context = _pinned_context(server)
    else:
        context = ssl.create_default_context(cafile=arguments.ca)
    if arguments.cert:
        context.load_cert_chain(arguments.cert)
    elif server and server.requires_client_certificate():
        own = server.all_certificates()[0]
        context.load_cert_chain(own.file, own.key)
    return context


def _pinned_context(server: Tls) -> ssl.SSLContext:
    """Return a context that trusts exactly the certificates of `server`, whatever their host names."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    # This lets a leaf certificate be a trust anchor. Its issuers are left out, so that they vouch for no other.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    for item in server.all_certificates():
        chain = read(item.file).decode("ascii", "ignore")
        _, _, after_header = chain.partition(ssl.PEM_HEADER)
        leaf, _, _ = after_header.partition(ssl.PEM_FOOTER)
        context.load_verify_locations(cadata=ssl.PEM_HEADER + leaf + ssl.PEM_FOOTER)
    return context
