"""Asks the DNS what getaddrinfo does not tell: how long addresses stay valid, and why a lookup has failed.

The addresses themselves come from getaddrinfo, so that a name means the same as for every other program on the machine.
"""

import time

TIMEOUT_SECONDS = 0.5  # This is below the shortest TTL that is honoured, so a query never delays the next lookup.
PAUSE_SECONDS = 30.0  # How long the DNS is left alone after it did not know a name, which may be in /etc/hosts.
CONCURRENT_HOSTS = 8  # How many hosts of one service's SRV records are looked up at a time.


class TtlReader:
    """Queries the system's DNS servers for one host name."""

    def __init__(self, host: str):
        self._host = host
        self._paused_until = 0.0

    def read(self, addresses: list[str]) -> int:
        """Return the TTL of the name's `addresses` in seconds, or 0 if it is unknown. Blocks only the greenlet."""
        if not addresses or self._host == "localhost" or time.monotonic() < self._paused_until:
            return 0
        # Imported lazily, because a gateway whose targets are all IP addresses does not need it.
        import dns.exception
        import dns.resolver

        kind = "AAAA" if all(":" in address for address in addresses) else "A"
        try:
            answer = dns.resolver.Resolver().resolve(self._host, kind, search=True, lifetime=TIMEOUT_SECONDS)
        except dns.exception.DNSException, OSError, ValueError:
            # The name may come from /etc/hosts, so leave the DNS server alone for a while.
            self._paused_until = time.monotonic() + PAUSE_SECONDS
            return 0
        # If the answer has changed since the addresses were looked up, its TTL says nothing about them.
        if {record.to_text() for record in answer}.isdisjoint(addresses):
            return 0
        return answer.chaining_result.minimum_ttl


def is_refused(host: str) -> bool:
    """Return whether the DNS server replies to a query for `host` with an error, such as SERVFAIL or REFUSED.

    getaddrinfo reports that like an unreachable server. But it is also how the name of a stopped container disappears:
    Docker forwards the query to systemd-resolved, which refuses names without a dot.
    """
    import dns.exception
    import dns.resolver

    try:
        dns.resolver.Resolver().resolve(host, search=True, lifetime=TIMEOUT_SECONDS)
    except dns.resolver.NoNameservers as failure:
        # Each failed attempt ends with the server's response, which is None if the server did not reply.
        return any(response is not None for *_, response in failure.kwargs["errors"])
    except dns.exception.DNSException, OSError, ValueError:
        pass
    return False
