"""The combinations of client library, transport, encoding and proxy that the scenario suite covers."""

import contextlib
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.gateway.support.process import Gateway
from tests.realtime.support.client_host import ClientHost, RemoteClient
from tests.realtime.support.npm_clients import NpmClients
from tests.realtime.support.process import RealtimeProcess
from tests.realtime.support.python_clients import INSTALLED_RELEASE, PythonClients
from tests.support.fragmenting import Pki
from tests.support.ports import free_ports
from tests.support.relay import Relay
from tests.support.waiting import SECONDS

JS = "js"


@dataclass(frozen=True)
class Variant:
    library: str
    """`JS`, or a release of centrifuge-python."""
    transport: str
    encoding: str
    route: str = "direct"
    """Either "direct", or the protocol of a TLS connection to the gateway: "http1" or "http2"."""

    @property
    def is_older_python(self) -> bool:
        """Whether this is centrifuge-python before 0.7, which ignores the server API's `subscribe`."""
        return self.library.startswith(("0.4.", "0.5.", "0.6."))

    @property
    def interruption(self) -> str:
        """The event with which the library reports that it has lost the connection and will reconnect."""
        return "disconnected" if self.is_older_python else "connecting"

    def __str__(self) -> str:
        return f"{self.library}-{self.transport}-{self.encoding}-{self.route}"


ENCODINGS = ("json", "protobuf")
STREAMS = [("sse", "json"), ("http_stream", "json"), ("http_stream", "protobuf")]
JS_PAIRS = [("websocket", "json"), ("websocket", "protobuf"), *STREAMS]
JS_DIRECT = [Variant(JS, *pair) for pair in JS_PAIRS]
JS_GATEWAY = [Variant(JS, *pair, "http1") for pair in JS_PAIRS] + [Variant(JS, *pair, "http2") for pair in STREAMS]
PYTHON_INSTALLED = [Variant(INSTALLED_RELEASE, "websocket", encoding) for encoding in ENCODINGS]
PYTHON_OLDER = [Variant(release, "websocket", encoding) for release in ("0.6.0", "0.5.2") for encoding in ENCODINGS]


class Deployment:
    """A server with the gateway in front of it and one process per client library, each started on first use.

    Args:
        gateway_settings: YAML that is added to the gateway's configuration.
    """

    def __init__(self, server: RealtimeProcess, directory: Path, gateway_settings: str = ""):
        self.server = server
        self._directory = directory
        self._gateway_settings = gateway_settings
        self._pki = Pki(directory)
        self._hosts: dict[str, ClientHost] = {}
        self.gateway: Gateway | None = None
        self._processes = contextlib.ExitStack()
        self._test_resources = contextlib.ExitStack()
        [self._tls_port] = free_ports(1)

    def _start_gateway(self) -> None:
        """Start the gateway if necessary. Compression is on, because it must not delay the events of a stream."""
        if self.gateway is None:
            settings = f"""\
tls: {self._pki.block(f"listen: '127.0.0.1:{self._tls_port}'")}
access_log: "-"
upstreams: {{realtime: {{targets: ["127.0.0.1:{self.server.port}"]}}}}
routes:
  - {{path: /connection/, upstream: realtime, compress: true}}
  - {{exact: /emulation, upstream: realtime, compress: true}}
{self._gateway_settings}"""
            self.gateway = Gateway(self._directory, settings)
            self._processes.callback(self.gateway.stop)

    def _host(self, library: str) -> ClientHost:
        if library not in self._hosts:
            self._hosts[library] = NpmClients(self._pki.ca_file) if library == JS else PythonClients(library)
            self._processes.callback(self._hosts[library].close)
        return self._hosts[library]

    def _port(self, variant: Variant) -> int:
        if variant.route == "direct":
            return self.server.port
        self._start_gateway()
        return self._tls_port

    def relay(self, variant: Variant) -> Relay:
        """Return a relay to the variant's server. Connect a client to its port to simulate network failures."""
        return self._test_resources.enter_context(contextlib.closing(Relay(self._port(variant))))

    def emulation_url(self, variant: Variant) -> str:
        return f"{'http' if variant.route == 'direct' else 'https'}://127.0.0.1:{self._port(variant)}/emulation"

    def idle_client(self, variant: Variant, port: int = 0, **options: Any) -> RemoteClient:
        """Create a client without connecting. `port` replaces the port of its transport's endpoint."""
        secure = "" if variant.route == "direct" else "s"
        scheme = ("ws" if variant.transport == "websocket" else "http") + secure
        defaults: dict[str, Any] = {"encoding": variant.encoding, "timeout": SECONDS * 1000}
        if variant.transport != "websocket":
            defaults |= {
                "transport": variant.transport,
                "emulationEndpoint": self.emulation_url(variant),
                "http2": variant.route == "http2",
            }
        url = f"{scheme}://127.0.0.1:{port or self._port(variant)}/connection/{variant.transport}"
        client = self._host(variant.library).idle_client(url, **defaults | options)
        self._test_resources.callback(client.call, "disconnect")
        return client

    def client(self, variant: Variant, port: int = 0, **options: Any) -> RemoteClient:
        client = self.idle_client(variant, port, **options)
        client.call("connect")
        client.wait("connected")
        return client

    def disconnect_clients(self) -> None:
        self._test_resources.close()

    def close(self) -> None:
        with self._processes:
            self.disconnect_clients()
