/* The TLS transport of one connection. OpenSSL accesses the socket through a custom BIO that records whether the socket
 * is still readable or writable, because edge-triggered epoll reports that only once. */
#include <arpa/inet.h>
#include <errno.h>
#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>

#include "fc/base/hash.h"
#include "tls_internal.h"

/* Maximum plaintext size of a TLS record (RFC 8446 5.1). */
#define RECORD 16384u
/* Time limit for reading TLS records in one callback. Remaining records wait for the next event, so that other
 * connections can run. */
#define READ_SLICE_NS (2 * FC_NS_PER_MS)

static tls_conn *tls_conn_of(const fc_conn *c) { return (tls_conn *)c->transport; }

/* --- socket BIO --- */

/* Return whether this connection has used up its time for reading. If so, re-arm epoll so that reading resumes later.
 * OpenSSL keeps reading until it has application data, so a flood of KeyUpdate messages or tiny records would otherwise
 * block the event loop. */
static bool yield_to_loop(tls_conn *t)
{
    fc_conn *c = t->conn;
    return t->reads++ > 0 && fc_monotonic_ns() - c->loop->now_ns > READ_SLICE_NS &&
           fc_loop_rewatch(c->loop, &c->io, EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET) == 0;
}

static int socket_read(BIO *bio, char *p, int n)
{
    tls_conn *t = BIO_get_data(bio);
    ssize_t got;
    BIO_clear_retry_flags(bio);
    if (yield_to_loop(t)) {
        BIO_set_retry_read(bio);
        return -1;
    }
    while ((got = recv(t->conn->io.fd, p, (size_t)n, 0)) < 0 && errno == EINTR)
        ;
    /* A short read means that the socket is empty. Edge-triggered epoll reports the next byte that arrives. */
    t->drained = got < 0 || (got < n && !t->conn->peer_closed);
    t->eof = got == 0;
    if (got > 0)
        t->conn->received_ms = fc_loop_now_ms(t->conn->loop);
    if (got < 0 && errno == EAGAIN)
        BIO_set_retry_read(bio);
    return (int)got;
}

static int socket_write(BIO *bio, const char *p, int n)
{
    tls_conn *t = BIO_get_data(bio);
    int flags = MSG_NOSIGNAL | (t->more_follows ? MSG_MORE : 0);
    ssize_t sent;
    BIO_clear_retry_flags(bio);
    while ((sent = send(t->conn->io.fd, p, (size_t)n, flags)) < 0 && errno == EINTR)
        ;
    if (sent < n)
        t->conn->writable = false;
    if (sent < 0 && errno == EAGAIN)
        BIO_set_retry_write(bio);
    return (int)sent;
}

static long socket_ctrl(BIO *bio, int cmd, long number, void *p)
{
    tls_conn *t = BIO_get_data(bio);
    return cmd == BIO_CTRL_FLUSH ? 1 : cmd == BIO_CTRL_EOF && t ? t->eof : 0;
}

BIO_METHOD *tls_socket_method(void)
{
    BIO_METHOD *method = BIO_meth_new(BIO_TYPE_SOURCE_SINK, "fastcore socket");
    if (method)
        BIO_meth_set_read(method, socket_read), BIO_meth_set_write(method, socket_write),
            BIO_meth_set_ctrl(method, socket_ctrl);
    return method;
}

/* --- OpenSSL results --- */

/* SSL_get_error requires an empty error queue before each call. Testing for that is much cheaper than clearing it. */
static void clear_errors(void)
{
    if (FC_UNLIKELY(ERR_peek_error() != 0))
        ERR_clear_error();
}

static void note_handshake(tls_conn *t)
{
    if (t->handshake_done || !SSL_is_init_finished(t->ssl))
        return;
    t->handshake_done = true;
    /* Allow a client to half-close without close_notify. Truncation is still detected, because requests carry their own
     * framing. */
    if (t->tls->server)
        SSL_set_options(t->ssl, SSL_OP_IGNORE_UNEXPECTED_EOF);
    t->tls->stats.handshakes++;
    t->tls->stats.resumed += SSL_session_reused(t->ssl) == 1;
}

/* Send a plaintext 400 response to a client that used HTTP on a TLS port. */
static void reject_plain_http(const tls_conn *t)
{
    static const char response[] = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: 32\r\n"
                                   "Connection: close\r\n\r\nthis port speaks HTTPS, not HTTP";
    _Static_assert(sizeof "this port speaks HTTPS, not HTTP" - 1 == 32, "the body must match Content-Length");
    (void)!send(t->conn->io.fd, response, sizeof response - 1, MSG_NOSIGNAL);
}

static int record_failure(tls_conn *t)
{
    unsigned long code = ERR_peek_error();
    long verified = SSL_get_verify_result(t->ssl);
    if (t->error)
        return t->error;
    if (!t->handshake_done) {
        t->tls->stats.failed++;
        if (t->tls->server && ERR_GET_REASON(code) == SSL_R_HTTP_REQUEST)
            reject_plain_http(t);
    }
    t->error_text = ERR_GET_REASON(code) == SSL_R_CERTIFICATE_VERIFY_FAILED && verified != X509_V_OK
                        ? X509_verify_cert_error_string(verified)
                    : code && ERR_GET_LIB(code) == ERR_LIB_SSL ? ERR_reason_error_string(code)
                                                               : NULL;
    ERR_clear_error();
    return t->error = t->eof || !code ? -ECONNRESET : -EPROTO;
}

/* Classify a failed SSL call. Returns 0 for a clean shutdown by the peer, -EAGAIN, or a permanent -errno. */
static int classify_error(tls_conn *t)
{
    switch (SSL_get_error(t->ssl, 0)) {
    case SSL_ERROR_WANT_READ:
    case SSL_ERROR_WANT_WRITE:
        return -EAGAIN;
    case SSL_ERROR_ZERO_RETURN:
        t->ended = true;
        t->conn->peer_closed = true;
        return 0;
    default:
        return record_failure(t);
    }
}

/* --- fc_transport_ops --------------------------------------------------------------------------------------------- */

static int tls_connect(fc_conn *c)
{
    tls_conn *t = tls_conn_of(c);
    t->reads = 0;
    clear_errors();
    int rc = t->error ? t->error : SSL_do_handshake(t->ssl) == 1 ? 0 : classify_error(t);
    if (rc == 0 && t->ended)
        rc = record_failure(t);
    note_handshake(t);
    return rc;
}

/* Return whether tls_recv has something to report: data, the end of the stream or an error. */
static bool has_input(tls_conn *t)
{
    char one;
    size_t got;
    if (t->error || t->ended || SSL_pending(t->ssl) > 0)
        return true;
    clear_errors();
    bool available = SSL_peek_ex(t->ssl, &one, 1, &got) == 1 || classify_error(t) != -EAGAIN;
    note_handshake(t);
    return available;
}

static bool tls_pull(fc_conn *c)
{
    /* The socket has signalled an event, so it may have new bytes. Reset `drained` explicitly, because has_input may be
     * satisfied from OpenSSL's buffer without reading the socket. */
    tls_conn_of(c)->drained = false;
    tls_conn_of(c)->reads = 0;
    return has_input(tls_conn_of(c));
}

/* Fill the buffer from as many records as are available, as recv(2) does. */
static ssize_t tls_recv(fc_conn *c, void *p, size_t n)
{
    tls_conn *t = tls_conn_of(c);
    size_t total = 0, got;
    t->reads = 0;
    c->readable = has_input(t);
    if (!c->readable)
        return -EAGAIN;
    while (c->readable && total < n && !t->error && !t->ended) {
        if (SSL_read_ex(t->ssl, (char *)p + total, n - total, &got) != 1)
            return record_failure(t);
        total += got;
        /* Confirm with has_input that there is more to read, because OpenSSL's buffered bytes may be only a partial
         * record or a session ticket. */
        c->readable = (!t->drained || SSL_has_pending(t->ssl)) && has_input(t);
    }
    return total ? (ssize_t)total : t->error;
}

static int tls_send(fc_conn *c)
{
    tls_conn *t = tls_conn_of(c);
    char scratch[RECORD];
    const char *p;
    ssize_t n;
    size_t sent;
    while ((n = fc_outq_peek(&c->out, scratch, sizeof scratch, &p)) > 0) {
        if (t->error)
            return t->error;
        clear_errors();
        /* Handshake messages must not be delayed, because OpenSSL waits for the peer's reply before it writes more. */
        t->more_follows = t->handshake_done && c->out.bytes > (size_t)n;
        int written = SSL_write_ex(t->ssl, p, (size_t)n, &sent);
        t->more_follows = false;
        if (written != 1) {
            /* A failed send(2) must not affect reading: the peer may have responded before it closed. */
            int rc = t->handshake_done && SSL_get_error(t->ssl, 0) == SSL_ERROR_SYSCALL ? 0 : classify_error(t);
            return rc ? rc : -EPIPE;
        }
        fc_outq_consume(&c->out, sent);
    }
    return (int)n;
}

static int tls_finish(fc_conn *c)
{
    tls_conn *t = tls_conn_of(c);
    if (t->error || !SSL_is_init_finished(t->ssl))
        return 0;
    clear_errors();
    t->more_follows = true; /* The caller closes the socket next, so close_notify and FIN can share a segment. */
    bool blocked = SSL_shutdown(t->ssl) < 0 && SSL_get_error(t->ssl, -1) == SSL_ERROR_WANT_WRITE;
    t->more_follows = false;
    clear_errors();
    return blocked ? -EAGAIN : 0;
}

static void tls_free(fc_conn *c)
{
    tls_conn *t = tls_conn_of(c);
    SSL_free(t->ssl);
    OPENSSL_free(t->certificate);
    fc_tls_unref(t->tls);
    free(t);
}

static const char *tls_error_text(const fc_conn *c) { return tls_conn_of(c)->error_text; }

static fc_slice tls_certificate(fc_conn *c)
{
    tls_conn *t = tls_conn_of(c);
    if (!t->certificate && t->handshake_done && SSL_get_verify_result(t->ssl) == X509_V_OK) {
        X509 *cert = SSL_get0_peer_certificate(t->ssl);
        int n = cert ? i2d_X509(cert, &t->certificate) : 0;
        t->certificate_len = n > 0 ? n : 0;
    }
    return (fc_slice){(const char *)t->certificate, (size_t)t->certificate_len};
}

static fc_slice tls_protocol(fc_conn *c)
{
    const unsigned char *name = NULL;
    unsigned n = 0;
    SSL_get0_alpn_selected(tls_conn_of(c)->ssl, &name, &n);
    return (fc_slice){(const char *)name, n};
}

static bool tls_handshaking(const fc_conn *c) { return !tls_conn_of(c)->handshake_done; }

static void tls_attach(fc_conn *c) { tls_conn_of(c)->conn = c; }

static const fc_transport_ops transport_ops = {
    .connect = tls_connect,
    .pull = tls_pull,
    .recv = tls_recv,
    .send = tls_send,
    .finish = tls_finish,
    .free = tls_free,
    .error_text = tls_error_text,
    .certificate = tls_certificate,
    .protocol = tls_protocol,
    .handshaking = tls_handshaking,
    .attach = tls_attach,
};

int fc_tls_cipher(const fc_conn *c, const char **cipher, const char **version)
{
    const SSL *ssl = tls_conn_of(c)->ssl;
    *cipher = SSL_get_cipher_name(ssl);
    *version = SSL_get_version(ssl);
    return SSL_get_cipher_bits(ssl, NULL);
}

/* --- set-up --- */

/* Require a certificate for this host name or IP address (RFC 6125, RFC 9110 4.3.4). SNI is sent only for host names
 * (RFC 6066 3). */
static bool expect_name(SSL *ssl, const char *name)
{
    unsigned char ip[16];
    X509_VERIFY_PARAM *param = SSL_get0_param(ssl);
    if (inet_pton(AF_INET, name, ip) == 1 || inet_pton(AF_INET6, name, ip) == 1)
        return X509_VERIFY_PARAM_set1_ip_asc(param, name) == 1;
    X509_VERIFY_PARAM_set_hostflags(param, X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS);
    return X509_VERIFY_PARAM_set1_host(param, name, strlen(name)) == 1 && SSL_set_tlsext_host_name(ssl, name) == 1;
}

static bool init_ssl(tls_conn *t, const char *name)
{
    BIO *bio = BIO_new(t->tls->socket);
    if (!bio)
        return false;
    BIO_set_data(bio, t);
    BIO_set_init(bio, 1);
    SSL_set_bio(t->ssl, bio, bio);
    SSL_set_app_data(t->ssl, t);
    if (!name) {
        SSL_set_accept_state(t->ssl);
        return true;
    }
    SSL_set_connect_state(t->ssl);
    uint32_t i = (uint32_t)(t->peer_key ^ t->peer_key >> 32) & (SESSIONS - 1);
    SSL_SESSION *session = t->tls->sessions[i].session;
    if (session && t->tls->sessions[i].peer_key == t->peer_key && SSL_SESSION_is_resumable(session))
        SSL_set_session(t->ssl, session);
    return expect_name(t->ssl, name);
}

/* Fixed hash key for indexing the TLS session cache; not a secret. */
static const fc_hash_key session_key = {0x6e616d65206f6620ull, 0x612073657373696full};

int tls_conn_new(fc_tls *tls, fc_conn *c, const char *name, uint64_t peer_key)
{
    tls_conn *t = calloc(1, sizeof *t);
    if (!t)
        return -ENOMEM;
    t->base.ops = &transport_ops;
    t->conn = c;
    /* Resumption skips certificate verification, so the cache key must include the server name. */
    t->peer_key = name ? peer_key ^ fc_hash(&session_key, name, strlen(name)) : 0;
    t->tls = fc_tls_ref(tls);
    t->ssl = SSL_new(tls->base);
    if (!t->ssl || !init_ssl(t, name)) {
        SSL_free(t->ssl);
        fc_tls_unref(tls);
        free(t);
        ERR_clear_error();
        return -ENOMEM;
    }
    c->transport = &t->base;
    return 0;
}
