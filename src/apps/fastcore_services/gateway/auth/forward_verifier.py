"""Forward auth: sends the headers of each request to an HTTP service, which admits or denies the request."""

import logging
import re
import time
from dataclasses import dataclass
from http.client import responses
from urllib.parse import quote

from fastcore._internal.proxy import pack_auth_result
from fastcore.hooks import FRAMING, fold_header_name
from fastcore_services.common.clients.http import BodyTooLongError, ConnectionPool, HeaderList, Response, tls_context
from fastcore_services.common.jwt.parser import CredentialError
from fastcore_services.gateway.auth.request_variants import request_variants
from fastcore_services.gateway.auth.verifiers import DenialError, Identity
from fastcore_services.gateway.config.auth import Provider

log = logging.getLogger("fastcore.gateway")

HEADER_BYTES_MAX = 24 * 1024
BODY_BYTES_MAX = 32 * 1024
LOG_INTERVAL_SECONDS = 10.0
# Headers from which auth services learn about the request. Even a trusted proxy may pass on forged ones.
_NOT_SENT = re.compile(r"x-forwarded-.*|x-original-.*|forwarded|x-real-ip|accept-encoding|content-encoding")
_NOT_RELAYED = FRAMING | {"date", "server", "cache-control"}
_AMBIGUOUS = Response(400, [("Content-Type", "text/plain")], b"The request's path or method override is ambiguous.\n")


@dataclass(frozen=True, slots=True)
class _Request:
    client: str
    method: str
    scheme: str
    host: str
    target: str
    headers: HeaderList


class ForwardVerifier:
    """Calls one provider's auth service."""

    def __init__(self, name: str, provider: Provider):
        assert provider.forward_auth is not None
        self._name, self._settings = name, (settings := provider.forward_auth)
        self._claim_headers = {claim: claim for claim in provider.headers.values()}
        self._claim_headers["sub"] = settings.subject_header or ""
        self._client = ConnectionPool(settings.url, tls_context(settings.url, settings.ca_file), is_idempotent=True)
        self._next_log = 0.0

    def verify(self, credential: bytes, now: float) -> Identity:
        """Return the identity for the request that `credential` describes. It has expired, so that it is not cached.

        Raises:
            DenialError: The service responded with 3xx or 4xx.
            CredentialError: The service failed (reason "unavailable").
        """
        try:
            request = _parse_request(credential)
            response = self._check_variants(request)
            if response.status >= 300:
                raise DenialError(self._denial(request, response))
            return self._identity(response)
        except (OSError, ValueError) as error:
            if time.monotonic() >= self._next_log:
                self._next_log = time.monotonic() + LOG_INTERVAL_SECONDS
                log.error("auth provider %s: forward auth failed (%s), so requests receive 503", self._name, error)
            raise CredentialError("unavailable") from None

    def _check_variants(self, request: _Request) -> Response:
        """Send each variant of `request` to the service. Return the strictest response, with the cookies of all."""
        path, mark, query = request.target.partition("?")
        results = []
        for method, variant in request_variants(request.method, path, request.headers):
            response = self._ask(_service_headers(request, method, variant + mark + query))
            if response.status >= 500 or response.status == 304:
                raise ValueError(f"the response has status {response.status}")
            results.append(response)
        if len(results) == 1:
            return results[0]
        strictest = max(results, key=lambda each: (_is_forbidden(each.status), each.status >= 300), default=_AMBIGUOUS)
        cookies = dict.fromkeys(cookie for each in results for cookie in each.select("Set-Cookie"))
        return strictest._replace(headers=[*(each for each in strictest.headers if each not in cookies), *cookies])

    def _ask(self, headers: HeaderList) -> Response:
        """Return the service's response. Its body is empty if it exceeds BODY_BYTES_MAX."""
        try:
            return self._client.request("GET", headers, b"", self._settings.timeout / 1000, BODY_BYTES_MAX)
        except BodyTooLongError as error:
            return error.response

    def _identity(self, response: Response) -> Identity:
        claims = {
            claim: _decode(value) for claim, name in self._claim_headers.items() if (value := response.joined(name))
        }
        return Identity(
            claims.get("sub", ""),
            frozenset(),
            claims,
            expires=0,
            request_lines=_lines(response.select(*self._settings.response_headers)),
            response_lines=_lines(response.select("Set-Cookie")),
        )

    def _denial(self, request: _Request, response: Response) -> bytes:
        status, body, login_url = response.status, response.body, self._settings.login_url
        if status == 401 and login_url is not None:
            location = _login_location(login_url, self._settings.return_parameter, request)
            status, headers, body = 302, [("Location", location), *response.select("Set-Cookie")], b""
        else:
            dropped = _NOT_RELAYED | set(re.split(r"[ ,]+", response.joined("Connection").lower()))
            headers = [(name, value) for name, value in response.headers if name.lower() not in dropped]
        head = f"HTTP/1.1 {status} {responses.get(status, '')}\r\nCache-Control: no-store\r\n".encode()
        reason = "forbidden" if _is_forbidden(status) else "login"
        return pack_auth_result(reason, status=status, reply=head + _lines(headers), body=body)


def _is_forbidden(status: int) -> bool:
    """Return whether `status` denies a request for another reason than a missing login."""
    return status >= 400 and status != 401


def _parse_request(text: bytes) -> _Request:
    """Parse the proxy engine's description of a request (cext/proxy/auth/forward_auth.c)."""
    client, start, *lines, _ = text.decode("latin-1").split("\r\n")
    method, scheme, host, target = start.split(" ")
    return _Request(client, method, scheme, host, target, [line.partition(": ")[::2] for line in lines])


def _service_headers(request: _Request, method: str, uri: str) -> HeaderList:
    """Return the headers that describe one variant of `request` to the auth service."""
    host = re.sub(r"\.(?=:|$)", "", request.host)
    return [
        *(header for header in request.headers if not _NOT_SENT.fullmatch(fold_header_name(header[0]))),
        ("X-Forwarded-Method", method),
        ("X-Forwarded-Proto", request.scheme),
        ("X-Forwarded-Host", host),
        ("X-Forwarded-Uri", uri),
        ("X-Forwarded-For", request.client),
        # Services that were written for nginx's auth_request expect these names.
        ("X-Original-Method", method),
        ("X-Original-URI", uri),
        ("X-Original-URL", f"{request.scheme}://{host}{uri}"),
        ("X-Real-IP", request.client),
    ]


def _login_location(login_url: str, parameter: str, request: _Request) -> str:
    """Append the return address to `login_url`. It is relative if `login_url` is, which needs no allow list."""
    address = request.target
    if not login_url.startswith("/"):
        # The engine passes X-Forwarded-Host on only from trusted proxies.
        hosts = [value.partition(",")[0] for name, value in request.headers if name.lower() == "x-forwarded-host"]
        address = f"{request.scheme}://{hosts[0] if hosts else request.host}{address}"
    return f"{login_url}{'&' if '?' in login_url else '?'}{parameter}={quote(address, safe='', encoding='latin-1')}"


def _decode(value: str) -> str:
    """Return a header's text. Most services send UTF-8, but those written in Python send Latin-1."""
    try:
        return value.encode("latin-1").decode()
    except UnicodeDecodeError:
        return value


def _lines(headers: HeaderList) -> bytes:
    lines = [f"{name}: {value}".replace("\t", " ") for name, value in headers]
    if sum(map(len, lines)) > HEADER_BYTES_MAX or any(re.search(r"[\x00-\x1f\x7f]", line) for line in lines):
        raise ValueError(f"the response headers must fit in {HEADER_BYTES_MAX} bytes and have no control characters")
    return "".join(f"{line}\r\n" for line in lines).encode("latin-1")
