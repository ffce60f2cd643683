"""Finds the instances of a service through its SRV records (RFC 2782). Lookups block only the calling greenlet.

Import this module lazily, because a gateway without such targets does not need dnspython.
"""

import socket
from collections.abc import Iterable
from typing import NamedTuple

import dns.exception
import dns.message
import dns.name
import dns.rdatatype
import dns.resolver
import gevent.pool

from fastcore_client._shared.units import Address
from fastcore_services.common.clients.host_addresses import is_unknown_name
from fastcore_services.gateway.config.target_address import Service
from fastcore_services.gateway.upstreams.dns_queries import CONCURRENT_HOSTS, is_refused
from fastcore_services.gateway.upstreams.instances import Instance

SERVER_SECONDS = 1.0  # How long a query waits for one DNS server before it tries the next one.
QUERY_SECONDS = 2.0  # How long a query may take, over all servers and search domains.
UDP_PAYLOAD_BYTES = 65_535
ADDRESS_TYPES = (dns.rdatatype.A, dns.rdatatype.AAAA)


class NoReplyError(Exception):
    """No DNS server has replied, so nothing is known about the name."""


class ErrorReplyError(Exception):
    """The DNS servers have replied with an error, such as SERVFAIL or REFUSED."""


class HostAnswer(NamedTuple):
    """The IP addresses of a host, and their TTL in seconds."""

    ips: list[str]
    ttl: int


def find_instances(service: Service, previous: list[Instance]) -> tuple[list[Instance], int]:
    """Return the sorted instances of `service` and their TTL in seconds. A name that does not exist has none.

    If only the lookup of one host gets no reply, that host keeps the addresses that it has in `previous`.

    Raises:
        NoReplyError, ErrorReplyError: The query for the SRV records has failed.
    """
    client = _create_client(service.dns_server)
    answer = _query_service(client, service.name)
    if answer is None:
        return [], 0
    # The target "." says that the service is not available. Consul gives port 0 to a service that has no port.
    records = [record for record in answer if record.target != dns.name.root and record.port]
    hosts = _read_additional_section(answer.response)
    missing = {record.target for record in records} - hosts.keys()
    hosts |= _look_up_hosts(client, missing, previous)
    instances = []
    ttl = answer.chaining_result.minimum_ttl
    for record in records:
        host = hosts[record.target]
        ttl = min(ttl, host.ttl)
        name = _to_text(record.target)
        instances += [Instance(ip, record.port, record.priority, record.weight, name) for ip in host.ips]
    # Servers shuffle their records, and a new order must not look like a change.
    return sorted(instances), ttl


def _create_client(server: Address | None) -> dns.resolver.Resolver:
    """Return a client of `server`, which uses no search domains, or else one that follows /etc/resolv.conf."""
    try:
        client = dns.resolver.Resolver(configure=server is None)
        if server is not None:
            client.nameservers = _ask_system(server.host)
            client.port = server.port
            client.domain = dns.name.root
    except (dns.exception.DNSException, OSError, ValueError) as error:
        raise NoReplyError(f"cannot find the DNS server: {error}") from error
    client.timeout = SERVER_SECONDS
    client.lifetime = QUERY_SECONDS
    client.use_edns(payload=UDP_PAYLOAD_BYTES)
    return client


def _query_service(client: dns.resolver.Resolver, name: str) -> dns.resolver.Answer | None:
    """Query the SRV records over TCP, or over UDP if a firewall allows only that.

    The usual order, UDP first, would lose instances: Consul omits the records that do not fit into a datagram without
    setting the TC flag, and a forwarder in between may reduce the size that we offer.
    """
    try:
        return _query(client, name, dns.rdatatype.SRV, tcp=True)
    except NoReplyError:
        return _query(client, name, dns.rdatatype.SRV, tcp=False)


def _query(
    client: dns.resolver.Resolver, name: str | dns.name.Name, kind: dns.rdatatype.RdataType, *, tcp: bool
) -> dns.resolver.Answer | None:
    """Return the answer, or None if the name has no such records. Raises NoReplyError or ErrorReplyError."""
    try:
        return client.resolve(name, kind, tcp=tcp, search=True)
    except dns.resolver.NXDOMAIN, dns.resolver.NoAnswer:
        return None
    except (dns.resolver.NoNameservers, dns.resolver.LifetimeTimeout) as failure:
        # Each failed attempt ends with its cause and the server's response, which is None if it did not reply.
        for *_, cause, response in failure.kwargs["errors"]:
            if response is not None:
                raise ErrorReplyError(f"the DNS server replies with {cause}") from failure
        raise NoReplyError("the DNS server does not reply") from failure
    except dns.exception.DNSException as error:  # For example, a search domain makes the name too long.
        raise ErrorReplyError(str(error)) from error


def _read_additional_section(response: dns.message.Message) -> dict[dns.name.Name, HostAnswer]:
    hosts: dict[dns.name.Name, HostAnswer] = {}
    for records in response.additional:
        if records.rdtype not in ADDRESS_TYPES:
            continue
        earlier = hosts.get(records.name, HostAnswer([], records.ttl))
        ips = [record.address for record in records]
        hosts[records.name] = HostAnswer(earlier.ips + ips, min(earlier.ttl, records.ttl))
    return hosts


def _look_up_hosts(
    client: dns.resolver.Resolver, names: Iterable[dns.name.Name], previous: list[Instance]
) -> dict[dns.name.Name, HostAnswer]:
    pool = gevent.pool.Pool(CONCURRENT_HOSTS)
    try:
        lookups = {name: pool.spawn(_look_up_host, client, name, previous) for name in names}
        return {name: lookup.get() for name, lookup in lookups.items()}
    finally:
        pool.kill(block=False)  # A reload may stop the caller at any time.


def _look_up_host(client: dns.resolver.Resolver, name: dns.name.Name, previous: list[Instance]) -> HostAnswer:
    """Look up the host of an SRV record. A failure does not raise, because it must not affect the other instances."""
    host = _to_text(name)
    old_ips = list({instance.ip for instance in previous if instance.host == host})
    try:
        return _query_host(client, name)
    except NoReplyError:
        return HostAnswer(old_ips, 0)
    except ErrorReplyError:
        pass
    # An instance can be registered in Consul under any host name, but Consul resolves only its own domain.
    try:
        return HostAnswer(_ask_system(host), 0)
    except UnicodeError:
        return HostAnswer([], 0)
    except OSError as error:
        is_answered = is_unknown_name(error) or is_refused(host)
        return HostAnswer([] if is_answered else old_ips, 0)


def _query_host(client: dns.resolver.Resolver, name: dns.name.Name) -> HostAnswer:
    """Query the IPv4 and IPv6 addresses of a host. Raises NoReplyError or ErrorReplyError."""
    ips: list[str] = []
    ttls = []
    for kind in ADDRESS_TYPES:
        try:
            answer = _query(client, name, kind, tcp=False)
        except NoReplyError, ErrorReplyError:
            if not ips:
                raise
            break  # Some servers fail on queries for IPv6 addresses (RFC 4074).
        if answer is not None:
            ips.extend(record.address for record in answer)
            ttls.append(answer.chaining_result.minimum_ttl)
    return HostAnswer(ips, min(ttls, default=0))


def _ask_system(host: str) -> list[str]:
    """Return the IP addresses of `host` according to getaddrinfo. Raises OSError on failure."""
    entries = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    return sorted({str(socket_address[0]) for *_, socket_address in entries})


def _to_text(name: dns.name.Name) -> str:
    return name.to_text(omit_final_dot=True).lower()
