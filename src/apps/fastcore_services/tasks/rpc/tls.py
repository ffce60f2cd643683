"""Certificates of the gRPC server."""

import logging
from pathlib import Path

import grpc

from fastcore_services.tls import Tls

log = logging.getLogger("fastcore.tasks.grpc")


def credentials(tls: Tls) -> "grpc.ServerCredentials":
    """The files are read again when they have changed, for whoever connects next: certificates live for weeks, a server
    for months. Raises OSError."""
    files = [Path(name) for name in (tls.key, tls.certificate, tls.authorities) if name is not None]

    def read() -> "grpc.ServerCertificateConfiguration":
        key, certificate, *authorities = (file.read_bytes() for file in files)
        return grpc.ssl_server_certificate_configuration([(key, certificate)], authorities[0] if authorities else None)

    def written() -> list[int]:
        return [file.stat().st_mtime_ns for file in files]

    used = written()

    def newer() -> "grpc.ServerCertificateConfiguration | None":
        nonlocal used
        try:
            if (found := written()) == used:
                return None
            made = read()
        except OSError as error:
            log.error("the certificate stays: %s", error)
            return None
        used = found
        return made

    return grpc.dynamic_ssl_server_credentials(read(), newer, tls.authorities is not None)
