"""TLS among the nodes of a cluster: each shows its certificate, whoever called."""

from typing import Any

from fastcore.tls import ClientContext
from fastcore_services.named_files import read
from fastcore_services.tls import Secured, Tls


class PeerTls(Tls):
    authorities: str
    """PEM file: who may have signed the nodes' certificates: one that signs for nobody else."""
    name: str | None = None
    """What the certificates of all nodes are for, as `kv.internal`; without it each for its node's IP address."""


class SecuredPeers(Secured):
    """`context`: for connections that come; `outgoing`: for those that are made. Raises ValueError and OSError."""

    def __init__(self, tls: PeerTls):
        super().__init__(tls)
        self._peers = tls
        self.outgoing = ClientContext(**self._shown())

    def _shown(self) -> dict[str, Any]:
        tls = self._peers
        return {
            "authorities": read(tls.authorities),
            "name": tls.name,
            "certificate": (read(tls.certificate), read(tls.key)),
        }

    def look(self) -> bool:
        changed = super().look()
        if changed:
            self.outgoing.replace(**self._shown())
        return changed
