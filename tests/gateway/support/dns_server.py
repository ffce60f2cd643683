"""A DNS server on TCP and UDP whose records and faults a test controls."""

import socket
import threading

import dns.flags
import dns.message
import dns.name
import dns.query
import dns.rcode
import dns.rdatatype
import dns.resolver
import dns.rrset
import dns.zonefile
import pytest

from tests.support.http1 import Wire
from tests.support.ports import free_ports
from tests.support.upstream import RawUpstream
from tests.support.waiting import SECONDS


class DnsServer:
    """Answers from the records given to `publish`. Names are absolute, and have no final dot.

    Attributes:
        asked: The name of each query so far.
        failing: The names that get SERVFAIL.
        silent: The names that get no reply.
        has_tcp: Whether queries over TCP get a reply.
        udp_bytes_max: The size limit for datagrams, whatever the client offers.
    """

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.failing: set[str] = set()
        self.silent: set[str] = set()
        self.has_tcp = True
        self.udp_bytes_max = 1232
        self._zone: tuple[list[dns.rrset.RRset], list[dns.rrset.RRset]] = ([], [])
        self._tcp = RawUpstream(port=free_ports(1)[0]).serve(self._serve_tcp)
        self.address = self._tcp.address
        self._udp = socket.socket(type=socket.SOCK_DGRAM)
        self._udp.bind(("127.0.0.1", self._tcp.port))
        self._thread = threading.Thread(target=self._serve_udp, daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._udp.sendto(b"", self._udp.getsockname())
        self._thread.join(SECONDS)
        self._udp.close()
        self._tcp.close()

    def publish(self, *records: str, additional: tuple[str, ...] = ()) -> None:
        """Replace all records with lines such as "api.test 60 A 10.0.0.1". `additional` accompanies SRV answers."""
        self._zone = (_parse(records), _parse(additional))

    def replace_system_servers(self, monkeypatch: pytest.MonkeyPatch, search: str) -> None:
        """Make dnspython in this process use this server and one search domain, instead of /etc/resolv.conf."""

        def configure(client: dns.resolver.Resolver, filename: str) -> None:
            client.nameservers = ["127.0.0.1"]
            client.port = self._tcp.port
            client.search = [dns.name.from_text(search)]

        monkeypatch.setattr(dns.resolver.Resolver, "read_resolv_conf", configure)

    def _serve_udp(self) -> None:
        while (received := self._udp.recvfrom(512))[0]:
            query = dns.message.from_wire(received[0])
            if response := self._respond(query):
                # Like Consul, drop what does not fit into the datagram, without setting the TC flag.
                size = min(max(query.payload, 512), self.udp_bytes_max)
                data = response.to_wire(max_size=size, prefer_truncation=True)
                flags = int.from_bytes(data[2:4]) & ~dns.flags.TC.value
                self._udp.sendto(data[:2] + flags.to_bytes(2) + data[4:], received[1])

    def _serve_tcp(self, wire: Wire) -> None:
        if not self.has_tcp:
            return
        query, _ = dns.query.receive_tcp(wire.sock)
        if response := self._respond(query):
            dns.query.send_tcp(wire.sock, response.to_wire(max_size=65_535))

    def _respond(self, query: dns.message.Message) -> dns.message.Message | None:
        (question,) = query.question
        name = question.name.to_text(omit_final_dot=True)
        self.asked.append(name)
        if name in self.silent:
            return None
        records, additional = self._zone
        response = dns.message.make_response(query)
        owned = [rrset for rrset in records if rrset.name == question.name]
        if name in self.failing:
            response.set_rcode(dns.rcode.SERVFAIL)
        elif not owned:
            response.set_rcode(dns.rcode.NXDOMAIN)
        elif owned[0].rdtype == dns.rdatatype.CNAME:
            response.answer = owned + [rrset for rrset in records if rrset.name == owned[0][0].target]
        else:
            response.answer = [rrset for rrset in owned if rrset.rdtype == question.rdtype]
        if response.answer and question.rdtype == dns.rdatatype.SRV:
            response.additional = additional
        return response


def _parse(lines: tuple[str, ...]) -> list[dns.rrset.RRset]:
    return dns.zonefile.read_rrsets("\n".join(lines), rdclass=None, origin=dns.name.root)
