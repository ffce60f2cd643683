/* TLS 1.2 and 1.3 as a transport for fc_conn, based on OpenSSL.
 *
 * An fc_tls is a client or server context: certificates, trusted CAs and protocol versions. It is immutable once in
 * use. To rotate certificates, put a new context in the slot; established connections keep the old one.
 *
 *     tls = fc_tls_new(&options, why);
 *     fc_tls_add_certificate(tls, ...);
 *     fc_tls_slot_set(&slot, tls);      // A listener or an upstream holds &slot.securer.
 *
 * Invariants
 *  1. If a server closes without close_notify, fc_conn_recv reports an error. A client may close with a bare FIN.
 *     close_notify is sent only after all output.
 *  2. Session tickets and key updates are invisible to the owner. A connection becomes readable only for application
 *     data, EOF or an error.
 *  3. No application data is sent to a peer that fails verification.
 *  4. Renegotiation and compression are disabled.
 *
 * A context must be used only on its loop's thread. Different threads may use different contexts. */
#pragma once

#include "fc/net/conn.h"

#define FC_TLS_ERROR_MAX 256u
#define FC_TLS_SECRET_BYTES 32u

typedef struct fc_tls fc_tls;

typedef enum fc_tls_verify { FC_TLS_VERIFY_NONE, FC_TLS_VERIFY_OPTIONAL, FC_TLS_VERIFY_REQUIRED } fc_tls_verify;

typedef struct fc_tls_options {
    bool server;
    bool tls13_only;     /* If false, TLS 1.2 is also allowed. */
    const char *ciphers; /* OpenSSL cipher list for TLS 1.2. NULL allows only forward-secret AEAD suites. */
    const char *alpn;    /* Length-prefixed ALPN protocol names; NULL disables ALPN. */
    uint32_t alpn_len;
    fc_tls_verify verify; /* Peer verification. In a client context, OPTIONAL is the same as REQUIRED. */
    const char *ca_certs; /* Trusted CA certificates (PEM); NULL uses the system's trust store. */
    size_t ca_certs_len;
    uint32_t depth; /* Maximum number of intermediate certificates; 0 means 8. */
    /* For servers: the secret (FC_TLS_SECRET_BYTES long) from which session ticket keys are derived. Workers that share
     * it can resume each other's sessions. NULL disables tickets. */
    const unsigned char *ticket_secret;
} fc_tls_options;

typedef struct fc_tls_stats {
    uint64_t handshakes, resumed, failed;
} fc_tls_stats;

/* Create a context. On failure, returns NULL and writes a message to `why`. */
fc_tls *fc_tls_new(const fc_tls_options *options, char why[FC_TLS_ERROR_MAX]);
/* Add a certificate chain and its private key (PEM). A server selects a certificate by SNI and defaults to the first. A
 * client presents it for mutual TLS. Returns 0, or -EINVAL with a message in `why`. */
int fc_tls_add_certificate(fc_tls *tls, const char *chain, size_t chain_len, const char *key, size_t key_len,
                           char why[FC_TLS_ERROR_MAX]);
/* Return the expiry time of the first certificate in `pem` as Unix seconds, or -1 if it cannot be parsed. */
int64_t fc_tls_certificate_expiry(const char *pem, size_t n);
fc_tls *fc_tls_ref(fc_tls *tls);
void fc_tls_unref(fc_tls *tls);
/* Get the static names of the cipher and protocol version that `c` has negotiated, and return the cipher's strength in
 * bits. The connection's transport must be TLS. */
int fc_tls_cipher(const fc_conn *c, const char **cipher, const char **version);

/* Holds the active TLS context, so that it can be replaced at run time. */
typedef struct fc_tls_slot {
    fc_securer securer;
    fc_tls *tls;
    /* For outgoing connections: the host name that server certificates must match. If NULL, the name given for each
     * connection is used. */
    const char *name;
    fc_tls_stats past; /* Accumulated statistics of earlier TLS contexts that have been replaced. */
} fc_tls_slot;

void fc_tls_slot_init(fc_tls_slot *slot);
/* Replace the active context, taking over the caller's reference. With NULL, new connections fail. */
void fc_tls_slot_set(fc_tls_slot *slot, fc_tls *tls);
/* Return the handshake counts, summed over the slot's current TLS context and all contexts that it replaced. */
fc_tls_stats fc_tls_slot_stats(const fc_tls_slot *slot);
