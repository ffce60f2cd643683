"""Settings for forward auth, in which an HTTP service decides about each request."""

import re
from typing import Annotated

from pydantic import AfterValidator, Field

from fastcore_services.common.config import masking
from fastcore_services.common.config.base import FieldToken, Listed, Section, split_url
from fastcore_services.common.config.units import Timeout
from fastcore_services.gateway.config.auth_names import ClaimHeaderOrAuthorization, Parameter

_USER_HEADER = re.compile(r"(?i)(.*-)?(user|user-?name|user-?id|uid|sub|subject|email)")


def _service_url(value: str) -> str:
    parts = split_url(value)
    is_http = parts.scheme in ("http", "https") and parts.hostname
    if not is_http or "@" in parts.netloc or "#" in value or not value.isascii():
        raise ValueError("the URL must have the form http://HOST:PORT/PATH or https://HOST/PATH")
    return value


def _login_url(value: str) -> str:
    if not re.match(r"/(?!/)|https?://[^/]", value) or re.search(r"[^!-~]|[#{}]", value):
        raise ValueError("login_url must be a path or an http(s) URL without spaces, placeholders or a fragment")
    return value


class ForwardAuth(Section):
    url: Annotated[str, AfterValidator(_service_url), masking.SecretUrl]
    """The URL that receives a GET request with the client's headers. A 2xx response admits the client's request."""
    response_headers: Annotated[tuple[ClaimHeaderOrAuthorization, ...], Listed, Field(max_length=64)] = ()
    """Headers of a 2xx response that are passed to the upstream. Client-supplied headers with these names are removed
    on every route, or in the case of Authorization on this provider's routes.
    """
    subject: FieldToken | None = None
    """The response header that identifies the user for limits, caching and logs. The default is the first of
    `response_headers` that ends in User, Username, User-Id, Uid, Sub, Subject or Email.
    """
    login_url: Annotated[str, AfterValidator(_login_url), masking.SecretUrl] | None = None
    """A path or URL to which clients are redirected if the service responds with 401."""
    return_parameter: Parameter = "rd"
    """The query parameter that is added to `login_url` with the address that the client requested."""
    ca_file: str | None = None
    """PEM file with the CAs that may sign the service's certificate. The default is the system's trust store."""
    timeout: Timeout = 5_000
    """Total timeout of one request to the service."""

    @property
    def subject_header(self) -> str | None:
        """The value of `subject`, or else its default."""
        return self.subject or next(filter(_USER_HEADER.fullmatch, self.response_headers), None)

    @property
    def host(self) -> str:
        """The Host header of requests to the service."""
        return split_url(self.url).netloc

    @property
    def target(self) -> str:
        """The path and query of requests to the service."""
        parts = split_url(self.url)
        path = parts.path or "/"
        return f"{path}?{parts.query}" if parts.query else path

    @property
    def login_prefix(self) -> str:
        """The Location for clients that must log in, up to the return address. It is empty without `login_url`."""
        if not self.login_url:
            return ""
        separator = "&" if "?" in self.login_url else "?"
        return f"{self.login_url}{separator}{self.return_parameter}="

    def upstream(self) -> dict[str, object]:
        """Return the settings of the upstream through which the service is reached."""
        parts = split_url(self.url)
        secure = parts.scheme == "https"
        default_port = 443 if secure else 80
        address = parts.netloc if parts.port else f"{parts.netloc.rstrip(':')}:{default_port}"
        return {"targets": [address], "tls": {"ca_file": self.ca_file} if secure else None}


def service_upstream_name(provider: str) -> str:
    """Return the name of a provider's upstream in logs and metrics. No configured upstream can have it."""
    return f"auth:{provider}"
