from libc.stdint cimport int64_t, uint32_t, uint64_t

from fastcore._internal.cnet cimport fc_conn, fc_securer


cdef extern from "fc/net/tls.h" nogil:
    enum:
        FC_TLS_ERROR_MAX
        FC_TLS_SECRET_BYTES
    ctypedef struct fc_tls:
        pass
    ctypedef enum fc_tls_verify:
        FC_TLS_VERIFY_NONE
        FC_TLS_VERIFY_OPTIONAL
        FC_TLS_VERIFY_REQUIRED
    ctypedef struct fc_tls_options:
        bint server, tls13_only
        const char *ciphers
        const char *alpn
        uint32_t alpn_len
        fc_tls_verify verify
        const char *ca_certs
        size_t ca_certs_len
        uint32_t depth
        const unsigned char *ticket_secret
    ctypedef struct fc_tls_stats:
        uint64_t handshakes, resumed, failed
    ctypedef struct fc_tls_slot:
        fc_securer securer
        fc_tls *tls
        const char *name
    fc_tls *fc_tls_new(const fc_tls_options *options, char *why)
    int fc_tls_add_certificate(fc_tls *tls, const char *chain, size_t chain_len, const char *key, size_t key_len,
                               char *why)
    int64_t fc_tls_certificate_expiry(const char *pem, size_t n)
    void fc_tls_unref(fc_tls *tls)
    int fc_tls_cipher(const fc_conn *c, const char **cipher, const char **version)
    void fc_tls_slot_init(fc_tls_slot *slot)
    void fc_tls_slot_set(fc_tls_slot *slot, fc_tls *tls)
    fc_tls_stats fc_tls_slot_stats(const fc_tls_slot *slot)


cdef tuple negotiated_cipher(const fc_conn *conn)


cdef class Context:
    cdef fc_tls_slot slot
    cdef bytes name
    cdef int install(self, fc_tls_options *options, object certificates, str ciphers, object alpn, bytes ca_certs,
                 bytes secret) except -1
