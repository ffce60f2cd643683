"""Settings of the key browser."""

from typing import Literal

from fastcore_services.common.config.base import Section


class DataApi(Section):
    access: Literal["login", "trusted", "token", "disabled"] = "login"
    """Who may use it, besides passing the control plane's own checks. `login`: callers with the password of an ACL
    user, and local callers if neither the store nor the control plane has credentials; nobody if `tls` requires client
    certificates. `trusted`: every caller counts as a local client with a valid certificate. `token`: the
    `control_token` logs in as the default user, also in place of a certificate. ACLs always apply.
    """
    ca_file: str | None = None
    """In a cluster with `tls`: PEM file with the CAs that have signed the other nodes' `tls.certificate`. The default
    is the system's trust store.
    """
