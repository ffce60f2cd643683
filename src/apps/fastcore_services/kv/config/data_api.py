"""Settings of the key browser and the command console."""

from typing import Literal

from fastcore_services.common.config.base import Section
from fastcore_services.common.config.tls import ClientTls


class DataApi(Section):
    access: Literal["login", "trusted", "token", "disabled"] = "login"
    """Who may use them, besides passing the control plane's own checks. `login`: callers with the password of an ACL
    user, and local callers if neither the store nor the control plane has credentials; nobody if `tls` requires client
    certificates. `trusted`: every caller counts as a local client with a valid certificate. `token`: the
    `control_token` logs in as the default user, also in place of a certificate. ACLs always apply.
    """
    tls: ClientTls | None = None
    """In a cluster with `tls`: the CA and the client certificate with which this node connects to the client ports of
    the other nodes. The default is the system's trust store and no certificate.
    """
