"""Turns the response headers of a forward auth service into an identity. The proxy engine calls the service."""

from fastcore_services.gateway.auth.verification import NEVER, Identity
from fastcore_services.gateway.config.auth import Provider


class ForwardVerifier:
    """Reads the headers with which one provider's auth service admits a request."""

    def __init__(self, provider: Provider):
        assert provider.forward_auth is not None
        self._forwarded = {name.lower() for name in provider.forward_auth.response_headers}
        self._claim_headers = {claim: claim for claim in provider.claims}
        self._claim_headers["sub"] = provider.forward_auth.subject_header or ""

    @property
    def headers(self) -> tuple[str, ...]:
        """The names of the response headers that the identity depends on."""
        claim_headers = {name for name in self._claim_headers.values() if name}
        return tuple(sorted(claim_headers.union(self._forwarded)))

    def verify(self, credential: bytes, now: float) -> Identity:
        """Return the identity in `credential`, which consists of the service's header lines."""
        # Every line ends with CRLF, so the last piece is empty.
        lines = credential.replace(b"\t", b" ").split(b"\r\n")[:-1]
        values: dict[str, list[bytes]] = {}
        forwarded = b""
        for line in lines:
            raw_name, _, value = line.partition(b": ")
            name = raw_name.decode().lower()
            values.setdefault(name, []).append(value)
            if name in self._forwarded:
                forwarded += line + b"\r\n"
        claims = {}
        for claim, header in self._claim_headers.items():
            joined = b", ".join(values.get(header.lower(), ()))
            if joined:
                claims[claim] = _decode(joined)
        return Identity(claims.get("sub", ""), frozenset(), claims, NEVER, request_lines=forwarded)


def _decode(value: bytes) -> str:
    """Return a header's text. Most services send UTF-8, but those written in Python send Latin-1."""
    try:
        return value.decode()
    except UnicodeDecodeError:
        return value.decode("latin-1")
