/* Internal types of the TLS transport. */
#pragma once

#include <openssl/ssl.h>

#include "fc/net/tls.h"

#define SESSIONS 64u /* Size of the client session cache; a power of two. */
#define NAME_MAX_TLS 255u

typedef struct tls_name {
    char *name; /* A certificate's DNS name in lower case. For a wildcard name, the leading "*." is removed. */
    bool wildcard;
    SSL_CTX *ctx;
} tls_name;

typedef struct tls_ticket_key {
    /* Number of the key rotation period that this ticket key belongs to, plus one; 0 if the key is unset. */
    uint64_t epoch;
    unsigned char name[16], cipher[32], mac[32];
} tls_ticket_key;

struct fc_tls {
    uint32_t refs;
    bool server;
    SSL_CTX *base; /* Context of the default certificate. The others are in `more`. */
    SSL_CTX **more;
    uint32_t more_len;
    tls_name *names;
    uint32_t names_len;
    bool has_certificate;
    fc_tls_options options; /* Shallow copy of the caller's options. Its pointers may dangle and must not be used. */
    unsigned char *alpn;
    char *ciphers, *ca_certs;
    size_t ca_certs_len;
    BIO_METHOD *socket; /* Socket BIO, whose data pointer is a tls_conn. */
    bool has_tickets;
    unsigned char secret[FC_TLS_SECRET_BYTES];
    tls_ticket_key keys[2]; /* Session ticket keys of the current and the previous rotation period. */
    struct {
        uint64_t peer_key;
        SSL_SESSION *session;
    } sessions[SESSIONS]; /* Client session cache. */
    fc_tls_stats stats;
};

typedef struct tls_conn {
    fc_transport base;
    fc_tls *tls;
    SSL *ssl;
    fc_conn *conn;
    uint64_t peer_key;
    const char *error_text;
    unsigned char *certificate;
    int certificate_len;
    unsigned reads;      /* Number of socket reads that OpenSSL has attempted during the current TLS operation. */
    int error;           /* The first error, which is permanent; 0 if none. */
    bool drained;        /* Whether the last read left the socket's receive buffer empty. */
    bool more_follows;   /* Another record follows at once, so the kernel may combine both in one TCP segment. */
    bool eof;            /* The last socket read returned EOF. */
    bool ended;          /* The peer has shut down cleanly. */
    bool handshake_done; /* The handshake has completed and has been counted in the TLS statistics. */
} tls_conn;

/* Enable session tickets with rotating keys on `ctx`. Returns false on failure. */
bool tls_use_tickets(SSL_CTX *ctx);

/* Create the OpenSSL BIO method for a tls_conn's socket. Returns NULL if out of memory. */
BIO_METHOD *tls_socket_method(void);
int tls_conn_new(fc_tls *tls, fc_conn *c, const char *name, uint64_t peer_key);
