"""Certificates of the gRPC server."""

import logging

import grpc

from fastcore._internal.tls import ServerContext
from fastcore_services.common.config.referenced_files import describe_error, file_version, syncing_reads
from fastcore_services.common.config.tls import Tls

log = logging.getLogger("fastcore.tasks.grpc")


def credentials(tls: Tls) -> grpc.ServerCredentials:
    """Return gRPC server credentials that reload the TLS certificate and key files when they change.

    A gRPC thread checks the files for changes before each TLS handshake.

    Raises:
        OSError, ValueError: The files are unreadable or invalid.
    """

    @syncing_reads()
    def read() -> grpc.ServerCertificateConfiguration:
        arguments = tls.context_settings()
        # Build a TLS context only to validate the files. It raises if, for example, a new certificate has the old key.
        ServerContext(**arguments)
        pairs = [(key, chain) for chain, key in arguments["certificates"]]
        return grpc.ssl_server_certificate_configuration(pairs, arguments["client_ca_certs"])

    loaded_versions = list(map(file_version, tls.files()))

    def reload_if_changed() -> grpc.ServerCertificateConfiguration | None:
        """Return the new certificates, or None to make gRPC keep those that it has."""
        nonlocal loaded_versions
        versions = list(map(file_version, tls.files()))
        if versions == loaded_versions:
            return None
        try:
            configuration = read()
        except (OSError, ValueError) as error:
            log.error(
                "grpc.tls: cannot reload the certificate files: %s; the previous certificates stay in use",
                describe_error(error),
            )
            return None
        loaded_versions = versions
        return configuration

    # The last argument makes gRPC require a client certificate.
    return grpc.dynamic_ssl_server_credentials(read(), reload_if_changed, tls.ca_file is not None)
