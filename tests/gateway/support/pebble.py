"""Pebble, the ACME test server of Let's Encrypt, with a DNS server that resolves every name to 127.0.0.1."""

import json
import os
import socket
import ssl
import urllib.request
from pathlib import Path

import trustme

from tests.support.logged_process import LoggedProcess
from tests.support.ports import free_ports
from tests.support.waiting import SECONDS, eventually


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Pebble(LoggedProcess):
    """A CA that sends its challenges to `http_port`. Its certificates are valid for `lifetime` seconds.

    `client` is a TLS context that trusts them.
    """

    def __init__(self, directory: Path, lifetime: int = 90 * 86400):
        super().__init__()
        self.http_port, port, admin, dns, self._dns_admin = free_ports(5)
        self.url = f"https://127.0.0.1:{port}/dir"
        self.ca_file = directory / "pebble-ca.pem"
        authority = trustme.CA()
        pem = str(directory / "pebble.pem")
        file = directory / "pebble.json"
        authority.cert_pem.write_to_path(self.ca_file)
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
        settings = {
            "listenAddress": f"127.0.0.1:{port}",
            "managementListenAddress": f"127.0.0.1:{admin}",
            "certificate": pem,
            "privateKey": pem,
            "httpPort": self.http_port,
            "certificateValidityPeriod": lifetime,
        }
        file.write_text(json.dumps({"pebble": settings}))
        self._dns = LoggedProcess()
        disabled = ("-http01=", "-https01=", "-tlsalpn01=", "-defaultIPv6=")
        self._dns.spawn(
            ["pebble-challtestsrv", *disabled, f"-dns01=127.0.0.1:{dns}", f"-management=127.0.0.1:{self._dns_admin}"]
        )
        environment = {**os.environ, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
        self.spawn(["pebble", "-config", str(file), "-dnsserver", f"127.0.0.1:{dns}"], env=environment)
        eventually(lambda: all(map(_is_listening, (port, admin, self._dns_admin))), "pebble has started")
        context = ssl.create_default_context(cafile=self.ca_file)
        with urllib.request.urlopen(f"https://127.0.0.1:{admin}/roots/0", timeout=SECONDS, context=context) as root:
            self.client = ssl.create_default_context(cadata=root.read().decode())

    def settings(self, storage: Path, *domains: str) -> dict[str, object]:
        """Return the gateway's `tls.acme` section."""
        return {
            "domains": domains,
            "email": "x@example.org",
            "agree_to_terms": True,
            "storage": str(storage),
            "directory_url": self.url,
            "ca_file": str(self.ca_file),
        }

    def set_reachable(self, domain: str, reachable: bool) -> None:
        """Make the challenges for `domain` succeed or fail."""
        url = f"http://127.0.0.1:{self._dns_admin}/{'clear-a' if reachable else 'add-a'}"
        urllib.request.urlopen(url, json.dumps({"host": domain, "addresses": ["127.0.0.77"]}).encode(), SECONDS).close()

    def close(self) -> None:
        self._dns.kill()
        self.kill()
