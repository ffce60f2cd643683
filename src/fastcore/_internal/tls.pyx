"""TLS 1.2 and 1.3 contexts for servers and upstream connections, based on OpenSSL.

    context = ServerContext([(chain, key)])      # PEM, as bytes
    proxy.listen(sock, tls=context)
    context.replace([(new_chain, new_key)])      # affects only new connections

This module only holds the configuration. Connections are handled in C (cext/net/tls*.c).
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.string cimport memset

__all__ = ["ClientContext", "Context", "ServerContext", "TlsError", "certificate_expiry"]

VERSIONS = ("1.2", "1.3")
CLIENT_CERTIFICATES = {
    "off": FC_TLS_VERIFY_NONE, "optional": FC_TLS_VERIFY_OPTIONAL, "required": FC_TLS_VERIFY_REQUIRED
}


class TlsError(ValueError):
    """A certificate, private key or TLS setting is invalid."""


cdef tuple negotiated_cipher(const fc_conn *conn):
    """Return the cipher, the protocol version and the secret bits of a TLS connection, as `SSLSocket.cipher` does."""
    cdef const char *cipher
    cdef const char *version
    cdef int bits = fc_tls_cipher(conn, &cipher, &version)
    return cipher.decode(), version.decode(), bits


def certificate_expiry(bytes chain):
    """Return the expiry time of the first certificate in a PEM chain, in Unix seconds.

    Raises:
        TlsError: The certificate cannot be parsed.
    """
    cdef int64_t end = fc_tls_certificate_expiry(PyBytes_AS_STRING(chain), PyBytes_GET_SIZE(chain))
    if end < 0:
        raise TlsError("the certificate cannot be read; it must be an X.509 certificate in PEM format")
    return end


cdef bytes _alpn(object protocols):
    """Encode protocol names as a list in which each is preceded by its length (RFC 7301, section 3.1)."""
    names = [name.encode("ascii") for name in protocols]
    if any(not 0 < len(name) < 256 for name in names):
        raise TlsError(f"ALPN protocol names must have 1 to 255 characters, not {names!r}")
    return b"".join(bytes((len(name),)) + name for name in names)


cdef class Context:
    """Base class of ServerContext and ClientContext."""

    def __cinit__(self):
        fc_tls_slot_init(&self.slot)

    def __dealloc__(self):
        fc_tls_unref(self.slot.tls)

    cdef int install(self, fc_tls_options *options, object certificates, str ciphers, object alpn, bytes ca_certs,
                 bytes secret) except -1:
        """Build a TLS configuration from `options` and the other arguments, and use it for new connections."""
        cdef char error_text[FC_TLS_ERROR_MAX]
        cdef bytes cipher_text = ciphers.encode("ascii") if ciphers is not None else b""
        cdef bytes protocols = _alpn(alpn)
        cdef bytes chain, key
        cdef fc_tls *tls
        if ciphers is not None:
            options.ciphers = PyBytes_AS_STRING(cipher_text)
        if protocols:
            options.alpn = PyBytes_AS_STRING(protocols)
            options.alpn_len = PyBytes_GET_SIZE(protocols)
        if ca_certs is not None:
            options.ca_certs = PyBytes_AS_STRING(ca_certs)
            options.ca_certs_len = PyBytes_GET_SIZE(ca_certs)
        if secret is not None:
            if PyBytes_GET_SIZE(secret) != FC_TLS_SECRET_BYTES:
                raise TlsError(f"ticket_secret must be {FC_TLS_SECRET_BYTES} bytes long, not {len(secret)}")
            options.ticket_secret = <const unsigned char *>PyBytes_AS_STRING(secret)
        tls = fc_tls_new(options, error_text)
        if tls is NULL:
            raise TlsError(error_text.decode(errors="replace"))
        try:
            for number, (chain, key) in enumerate(certificates, 1):
                if fc_tls_add_certificate(tls, PyBytes_AS_STRING(chain), PyBytes_GET_SIZE(chain),
                                          PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key), error_text) < 0:
                    raise TlsError(f"cannot load TLS certificate {number}: {error_text.decode(errors='replace')}")
        except BaseException:
            fc_tls_unref(tls)
            raise
        fc_tls_slot_set(&self.slot, tls)
        return 0

    def stats(self):
        """Return this process's handshake counters: `handshakes` (completed), `resumed` and `failed`."""
        return fc_tls_slot_stats(&self.slot)


@cython.final
cdef class ServerContext(Context):
    """TLS configuration for accepted connections.

    Args:
        certificates: (chain, key) pairs in unencrypted PEM. They are selected by SNI, and the first is the default.
        minimum_version: "1.2" or "1.3".
        ciphers: OpenSSL cipher list for TLS 1.2.
        alpn: Protocol names in order of preference. A client that offers only other protocols is rejected.
        client_certificates: "off", "optional" or "required".
        client_ca_certs: CA certificates (PEM) that verify client certificates.
        depth: Maximum number of intermediate certificates in a client's chain.
        ticket_secret: 32 bytes. Contexts that share it resume each other's sessions. None disables session tickets.

    Raises:
        TlsError: A certificate, key or setting is invalid.
    """

    def __init__(self, certificates, *, minimum_version="1.2", ciphers=None, alpn=(), client_certificates="off",
                 client_ca_certs=None, depth=8, ticket_secret=None):
        self.replace(certificates, minimum_version=minimum_version, ciphers=ciphers, alpn=alpn,
                     client_certificates=client_certificates,
                     client_ca_certs=client_ca_certs, depth=depth, ticket_secret=ticket_secret)

    def replace(self, certificates, *, minimum_version="1.2", ciphers=None, alpn=(), client_certificates="off",
                client_ca_certs=None, depth=8, ticket_secret=None):
        """Replace the configuration for new connections. Takes the same arguments as the constructor.

        Raises:
            TlsError: The new configuration is invalid. The old one stays active.
        """
        cdef fc_tls_options options
        certificates = list(certificates)
        if not certificates:
            raise TlsError("at least one server certificate is required")
        if minimum_version not in VERSIONS:
            raise TlsError(f"minimum_version must be one of {', '.join(VERSIONS)}, not {minimum_version!r}")
        if client_certificates not in CLIENT_CERTIFICATES:
            raise TlsError(f"client_certificates must be 'off', 'optional' or 'required', not {client_certificates!r}")
        if client_certificates != "off" and client_ca_certs is None:
            raise TlsError("verifying client certificates requires client_ca_certs; the system's CAs are not used")
        memset(&options, 0, sizeof(options))
        options.server = True
        options.tls13_only = minimum_version == "1.3"
        options.verify = <fc_tls_verify><int>CLIENT_CERTIFICATES[client_certificates]
        options.depth = depth
        self.install(&options, certificates, ciphers, alpn, client_ca_certs if options.verify else None, ticket_secret)


@cython.final
cdef class ClientContext(Context):
    """TLS configuration for outgoing connections. See `replace` for the arguments."""

    def __init__(self, ca_certs=None, **settings):
        self.replace(ca_certs, **settings)

    def replace(self, ca_certs=None, *, verify=True, name=None, certificate=None, minimum_version="1.2",
                ciphers=None, alpn=()):
        """Replace the configuration for new connections.

        Args:
            ca_certs: Trusted CA certificates (PEM). None uses the system's trust store.
            verify: False accepts any server certificate.
            name: Server name to verify. None uses each server's configured host.
            certificate: A (chain, key) pair in PEM for mutual TLS.
            minimum_version: "1.2" or "1.3".
            ciphers: OpenSSL cipher list for TLS 1.2.
            alpn: Protocol names to offer.

        Raises:
            TlsError: The new configuration is invalid. The old one stays active.
        """
        cdef fc_tls_options options
        if minimum_version not in VERSIONS:
            raise TlsError(f"minimum_version must be one of {', '.join(VERSIONS)}, not {minimum_version!r}")
        memset(&options, 0, sizeof(options))
        options.tls13_only = minimum_version == "1.3"
        options.verify = FC_TLS_VERIFY_REQUIRED if verify else FC_TLS_VERIFY_NONE
        self.install(&options, [certificate] if certificate is not None else [], ciphers, alpn, ca_certs, None)
        self.name = name.encode("ascii") if name is not None else None
        self.slot.name = PyBytes_AS_STRING(self.name) if name is not None else NULL
