"""The address of a target: a socket address, or the name of a service's SRV records."""

from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import BeforeValidator, PlainSerializer, WithJsonSchema

from fastcore_client._shared.units import Address, is_host_name, parse_address

DNS_PORT = 53
HINT = "write srv:NAME, or srv://SERVER:PORT/NAME to ask a specific DNS server"


@dataclass(frozen=True, slots=True)
class Service:
    """The name of SRV records (RFC 2782), and the DNS server to ask for them. None means the system's servers.

    It is written like a DNS URI (RFC 4501), with the scheme `srv`.
    """

    name: str
    dns_server: Address | None = None

    def __str__(self) -> str:
        if self.dns_server is None:
            return f"srv:{self.name}"
        return f"srv://{self.dns_server}/{self.name}"

    @property
    def host(self) -> str:
        """The host name for certificates and Host headers: the name without a leading `_service._protocol`.

        The host names inside the records do not qualify, because a forged answer could contain any name (RFC 9525).
        """
        labels = self.name.removesuffix(".").split(".")
        if len(labels) < 3 or not labels[0].startswith("_") or not labels[1].startswith("_"):
            return ".".join(labels)
        service, _, *domain = labels
        # In Consul, the first label is all that identifies the service: _web._tcp.service.consul is web.service.consul.
        if domain[0] == "service" and domain[-1] == "consul":
            domain.insert(0, service.removeprefix("_"))
        return ".".join(domain)


def parse_target_address(value: Any) -> Address | Service:
    """Parse `srv:NAME`, `srv://SERVER[:PORT]/NAME` or a socket address. Raises ValueError if invalid."""
    if isinstance(value, Service):
        return value
    if not isinstance(value, str):
        return parse_address(value)
    if value.startswith("_") and is_host_name(value):
        raise ValueError(f"{value!r} has no port: to look up its SRV records, write srv:{value}")
    scheme, _, rest = value.partition(":")
    if scheme != "srv" or rest.isdigit():  # srv:8000 is a port of the host "srv".
        return parse_address(value)
    if "@" in rest:
        raise ValueError(f"an address must not contain a user name or password: {HINT}")
    name = rest
    dns_server = None
    if rest.startswith("//"):
        authority, _, name = rest.removeprefix("//").partition("/")
        dns_server = _parse_dns_server(authority)
    if not name:
        raise ValueError(f"{value!r} names no service: {HINT}")
    if ":" in name:
        raise ValueError(f"{value!r}: a service must not have a port, because its SRV records give the ports")
    if not is_host_name(name):
        raise ValueError(f"{value!r}: {name!r} is not a valid DNS name: {HINT}")
    return Service(name, dns_server)


def _parse_dns_server(authority: str) -> Address:
    has_port = ":" in authority and not authority.endswith("]")
    server = parse_address(authority if has_port else f"{authority}:{DNS_PORT}")
    if server.is_any:
        raise ValueError(f"the DNS server must be a host name or an IP address, not {authority!r}: {HINT}")
    return server


TargetAddress = Annotated[
    Address | Service,
    BeforeValidator(parse_target_address),
    PlainSerializer(str, return_type=str),
    WithJsonSchema(
        {"type": "string", "title": "address", "examples": ["127.0.0.1:8080", "unix:/run/x.sock", "srv:_http._tcp.web"]}
    ),
]
