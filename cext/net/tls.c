/* TLS contexts: certificate selection, trusted CAs and protocol settings. Per-connection code is in tls_conn.c. */
#include <errno.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "fc/base/slice.h"
#include "tls_internal.h"

/* Forward secrecy and authenticated encryption only: what RFC 9325 4.2 recommends for TLS 1.2. */
#define CIPHERS "ECDHE+AESGCM:ECDHE+CHACHA20"
#define DEPTH 8

static void set_error(char why[FC_TLS_ERROR_MAX], const char *message)
{
    unsigned long code = ERR_peek_last_error();
    const char *reason = code ? ERR_reason_error_string(code) : NULL;
    snprintf(why, FC_TLS_ERROR_MAX, "%s%s%s", message, reason ? ": " : "", reason ? reason : "");
    ERR_clear_error();
}

/* --- SNI and ALPN --- */

static SSL_CTX *find_context(const fc_tls *tls, const char *name)
{
    const char *dot = strchr(name, '.');
    for (uint32_t i = 0; i < tls->names_len; i++)
        if (!tls->names[i].wildcard && strcmp(tls->names[i].name, name) == 0)
            return tls->names[i].ctx;
    /* A wildcard matches exactly one label (RFC 6125 6.4.3). */
    for (uint32_t i = 0; dot && dot != name && i < tls->names_len; i++)
        if (tls->names[i].wildcard && strcmp(tls->names[i].name, dot + 1) == 0)
            return tls->names[i].ctx;
    return NULL;
}

static int on_server_name(SSL *ssl, int *alert, void *arg)
{
    const fc_tls *tls = arg;
    const char *requested = SSL_get_servername(ssl, TLSEXT_NAMETYPE_host_name);
    char name[NAME_MAX_TLS + 1];
    size_t n = requested ? strlen(requested) : 0;
    if (n == 0 || n > NAME_MAX_TLS)
        return SSL_TLSEXT_ERR_OK;
    for (size_t i = 0; i <= n; i++)
        name[i] = fc_ascii_lower(requested[i]);
    if (name[n - 1] == '.')
        name[n - 1] = 0;
    SSL_CTX *ctx = find_context(tls, name);
    if (ctx && ctx != SSL_get_SSL_CTX(ssl))
        SSL_set_SSL_CTX(ssl, ctx);
    return SSL_TLSEXT_ERR_OK;
}

/* Select a protocol in the server's order of preference. Without a match, send a fatal alert (RFC 7301 3.2). */
static int on_alpn(SSL *ssl, const unsigned char **out, unsigned char *out_len, const unsigned char *in,
                   unsigned in_len, void *arg)
{
    const fc_tls *tls = arg;
    unsigned char *chosen;
    if (SSL_select_next_proto(&chosen, out_len, tls->alpn, tls->options.alpn_len, in, in_len) != OPENSSL_NPN_NEGOTIATED)
        return SSL_TLSEXT_ERR_ALERT_FATAL;
    *out = chosen;
    return SSL_TLSEXT_ERR_OK;
}

/* --- peer verification --- */

/* Add all certificates in `pem` to the trust store. Returns their number, or -1 on error. */
static int add_trusted_certs(SSL_CTX *ctx, const char *pem, size_t n, bool server)
{
    X509_STORE *store = SSL_CTX_get_cert_store(ctx);
    BIO *in = BIO_new_mem_buf(pem, (int)n);
    X509 *cert;
    int count = 0;
    bool ok = in != NULL;
    while (ok && (cert = PEM_read_bio_X509(in, NULL, NULL, NULL))) {
        ok = X509_STORE_add_cert(store, cert) == 1 && (!server || SSL_CTX_add_client_CA(ctx, cert) == 1);
        X509_free(cert);
        count++;
    }
    bool at_end = ERR_GET_REASON(ERR_peek_last_error()) == PEM_R_NO_START_LINE;
    BIO_free(in);
    if (!ok || !at_end)
        return -1;
    ERR_clear_error();
    return count;
}

/* Bind sessions to the verification mode and CAs, so that they cannot be resumed after either changes. */
static bool set_session_id_context(const fc_tls *tls, SSL_CTX *ctx)
{
    unsigned char digest[EVP_MAX_MD_SIZE];
    unsigned int n = 0;
    EVP_MD_CTX *md = EVP_MD_CTX_new();
    int verify = (int)tls->options.verify;
    bool ok = md && EVP_DigestInit_ex(md, EVP_sha256(), NULL) && EVP_DigestUpdate(md, &verify, sizeof verify) &&
              EVP_DigestUpdate(md, tls->ca_certs ? tls->ca_certs : "", tls->ca_certs_len) &&
              EVP_DigestFinal_ex(md, digest, &n) && n >= SSL_MAX_SID_CTX_LENGTH &&
              SSL_CTX_set_session_id_context(ctx, digest, SSL_MAX_SID_CTX_LENGTH) == 1;
    EVP_MD_CTX_free(md);
    return ok;
}

/* The OpenSSL in a binary wheel has the default paths of the distribution that built it. On another distribution they
 * do not exist, and no server would be trusted. SSL_CERT_FILE and SSL_CERT_DIR turn this fallback off. */
static bool trust_system_certs(SSL_CTX *ctx)
{
    static const char *const bundles[] = {
        "/etc/ssl/certs/ca-certificates.crt",                /* Debian, Ubuntu, Arch */
        "/etc/pki/tls/certs/ca-bundle.crt",                  /* RHEL, Amazon Linux */
        "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", /* Fedora */
        "/etc/ssl/ca-bundle.pem",                            /* SUSE */
    };
    if (SSL_CTX_set_default_verify_paths(ctx) != 1)
        return false;
    if (getenv(X509_get_default_cert_file_env()) || getenv(X509_get_default_cert_dir_env()) ||
        access(X509_get_default_cert_file(), F_OK) == 0)
        return true;
    for (size_t i = 0; i < sizeof bundles / sizeof *bundles; i++) {
        if (SSL_CTX_load_verify_locations(ctx, bundles[i], NULL) == 1)
            break;
        ERR_clear_error();
    }
    return true;
}

static bool set_verify(const fc_tls *tls, SSL_CTX *ctx, char why[FC_TLS_ERROR_MAX])
{
    fc_tls_verify verify = tls->options.verify;
    int mode = SSL_VERIFY_NONE;
    if (verify != FC_TLS_VERIFY_NONE)
        mode =
            SSL_VERIFY_PEER | (tls->server && verify == FC_TLS_VERIFY_REQUIRED ? SSL_VERIFY_FAIL_IF_NO_PEER_CERT : 0);
    SSL_CTX_set_verify(ctx, mode, NULL);
    SSL_CTX_set_verify_depth(ctx, tls->options.depth ? (int)tls->options.depth : DEPTH);
    if (mode == SSL_VERIFY_NONE) {
        /* Otherwise OpenSSL tries to complete the certificate chain from the empty trust store in every handshake. */
        SSL_CTX_set_mode(ctx, SSL_MODE_NO_AUTO_CHAIN);
        return true;
    }
    if (!tls->ca_certs) {
        if (trust_system_certs(ctx))
            return true;
        set_error(why, "the system's trusted certificates cannot be read from OpenSSL's default locations");
        return false;
    }
    int found = add_trusted_certs(ctx, tls->ca_certs, tls->ca_certs_len, tls->server);
    if (found <= 0)
        set_error(why, found ? "the trusted certificates cannot be read from the CA bundle, which must be valid PEM"
                             : "the CA bundle contains no certificates");
    return found > 0;
}

/* --- client session cache --- */

static int on_session(SSL *ssl, SSL_SESSION *session)
{
    tls_conn *t = SSL_get_app_data(ssl);
    uint32_t i = (uint32_t)(t->peer_key ^ t->peer_key >> 32) & (SESSIONS - 1);
    SSL_SESSION_free(t->tls->sessions[i].session);
    t->tls->sessions[i].session = session; /* Returning 1 tells OpenSSL that we keep its reference to the session. */
    t->tls->sessions[i].peer_key = t->peer_key;
    return 1;
}

/* --- context creation --- */

static SSL_CTX *make_ctx(fc_tls *tls, char why[FC_TLS_ERROR_MAX])
{
    const fc_tls_options *o = &tls->options;
    SSL_CTX *ctx = SSL_CTX_new(tls->server ? TLS_server_method() : TLS_client_method());
    if (!ctx) {
        set_error(why, "OpenSSL cannot create the TLS context (SSL_CTX_new failed)");
        return NULL;
    }
    SSL_CTX_set_options(ctx, SSL_OP_NO_RENEGOTIATION | SSL_OP_NO_COMPRESSION);
    SSL_CTX_set_mode(ctx,
                     SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER | SSL_MODE_RELEASE_BUFFERS);
    SSL_CTX_set_read_ahead(ctx, 1); /* Read a record's header and payload in one system call. */
    bool ok = SSL_CTX_set_min_proto_version(ctx, o->tls13_only ? TLS1_3_VERSION : TLS1_2_VERSION) == 1 &&
              set_session_id_context(tls, ctx);
    if (ok && SSL_CTX_set_cipher_list(ctx, tls->ciphers ? tls->ciphers : CIPHERS) != 1) {
        set_error(why, "invalid list of ciphers; it must select at least one TLS 1.2 cipher that OpenSSL supports");
        goto fail;
    }
    if (ok && tls->server) {
        SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_OFF);
        SSL_CTX_set_tlsext_servername_callback(ctx, on_server_name);
        SSL_CTX_set_tlsext_servername_arg(ctx, tls);
        if (tls->alpn)
            SSL_CTX_set_alpn_select_cb(ctx, on_alpn, tls);
        if (tls->has_tickets)
            ok = tls_use_tickets(ctx);
        else
            SSL_CTX_set_options(ctx, SSL_OP_NO_TICKET), ok = SSL_CTX_set_num_tickets(ctx, 0) == 1;
    } else if (ok) {
        SSL_CTX_set_session_cache_mode(ctx, SSL_SESS_CACHE_CLIENT | SSL_SESS_CACHE_NO_INTERNAL);
        SSL_CTX_sess_set_new_cb(ctx, on_session);
        ok = !tls->alpn || SSL_CTX_set_alpn_protos(ctx, tls->alpn, o->alpn_len) == 0;
    }
    if (!ok) {
        set_error(
            why,
            "OpenSSL failed to set the minimum TLS version, the session resumption options or the ALPN protocol list");
        goto fail;
    }
    if (!set_verify(tls, ctx, why))
        goto fail;
    return ctx;
fail:
    SSL_CTX_free(ctx);
    return NULL;
}

/* Return a NUL-terminated copy of p[0..n), or NULL if out of memory. */
static void *copy(const void *p, size_t n)
{
    void *result = calloc(1, n + 1);
    return result ? memcpy(result, p, n) : NULL;
}

fc_tls *fc_tls_new(const fc_tls_options *options, char why[FC_TLS_ERROR_MAX])
{
    fc_tls *tls = calloc(1, sizeof *tls);
    snprintf(why, FC_TLS_ERROR_MAX, "out of memory");
    if (!tls)
        return NULL;
    tls->refs = 1;
    tls->options = *options;
    tls->server = options->server;
    if (options->alpn)
        tls->alpn = copy(options->alpn, options->alpn_len);
    if (options->ciphers)
        tls->ciphers = copy(options->ciphers, strlen(options->ciphers));
    if (options->ca_certs)
        tls->ca_certs = copy(options->ca_certs, tls->ca_certs_len = options->ca_certs_len);
    if (options->ticket_secret) {
        memcpy(tls->secret, options->ticket_secret, sizeof tls->secret);
        tls->has_tickets = true;
    }
    tls->socket = tls_socket_method();
    if (!tls->socket || (options->alpn && !tls->alpn) || (options->ciphers && !tls->ciphers) ||
        (options->ca_certs && !tls->ca_certs) || !(tls->base = make_ctx(tls, why))) {
        fc_tls_unref(tls);
        return NULL;
    }
    return tls;
}

fc_tls *fc_tls_ref(fc_tls *tls)
{
    tls->refs++;
    return tls;
}

void fc_tls_unref(fc_tls *tls)
{
    if (!tls || --tls->refs)
        return;
    for (uint32_t i = 0; i < SESSIONS; i++)
        SSL_SESSION_free(tls->sessions[i].session);
    for (uint32_t i = 0; i < tls->names_len; i++)
        free(tls->names[i].name);
    for (uint32_t i = 0; i < tls->more_len; i++)
        SSL_CTX_free(tls->more[i]);
    SSL_CTX_free(tls->base);
    BIO_meth_free(tls->socket);
    OPENSSL_cleanse(tls->secret, sizeof tls->secret);
    OPENSSL_cleanse(tls->keys, sizeof tls->keys);
    free(tls->names);
    free((void *)tls->more);
    free(tls->alpn);
    free(tls->ciphers);
    free(tls->ca_certs);
    free(tls);
}

/* --- certificates ------------------------------------------------------------------------------------------------ */

static bool add_name(fc_tls *tls, SSL_CTX *ctx, const char *text, size_t n)
{
    bool wildcard = n > 2 && text[0] == '*' && text[1] == '.';
    tls_name *grown = realloc(tls->names, (tls->names_len + 1) * sizeof *grown);
    if (!grown)
        return false;
    tls->names = grown;
    char *name = copy(text + 2 * wildcard, n - 2 * wildcard);
    if (!name)
        return false;
    for (char *p = name; *p; p++)
        *p = fc_ascii_lower(*p);
    tls->names[tls->names_len++] = (tls_name){name, wildcard, ctx};
    return true;
}

/* Register the certificate's DNS names for SNI. Other kinds of subject alternative name cannot be requested. */
static bool add_names(fc_tls *tls, SSL_CTX *ctx)
{
    X509 *cert = SSL_CTX_get0_certificate(ctx);
    GENERAL_NAMES *names = X509_get_ext_d2i(cert, NID_subject_alt_name, NULL, NULL);
    bool ok = true;
    for (int i = 0; ok && i < sk_GENERAL_NAME_num(names); i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);
        if (name->type != GEN_DNS)
            continue;
        const char *text = (const char *)ASN1_STRING_get0_data(name->d.dNSName);
        size_t n = (size_t)ASN1_STRING_length(name->d.dNSName);
        if (n && n <= NAME_MAX_TLS && memchr(text, 0, n) == NULL)
            ok = add_name(tls, ctx, text, n);
    }
    GENERAL_NAMES_free(names);
    return ok;
}

static int no_password(char *buf, int size, int writing, void *arg)
{
    return -1; /* Supply no password, so that loading an encrypted key fails instead of prompting on the terminal. */
}

static bool use_chain(SSL_CTX *ctx, const char *pem, size_t n, char why[FC_TLS_ERROR_MAX])
{
    BIO *in = BIO_new_mem_buf(pem, (int)n);
    X509 *cert = in ? PEM_read_bio_X509_AUX(in, NULL, no_password, NULL) : NULL;
    bool ok = cert && SSL_CTX_use_certificate(ctx, cert) == 1;
    X509_free(cert);
    if (!ok)
        set_error(why, "the certificate cannot be read: it must be a PEM certificate that OpenSSL accepts");
    while (ok && (cert = PEM_read_bio_X509(in, NULL, no_password, NULL)))
        if (SSL_CTX_add0_chain_cert(ctx, cert) != 1) {
            X509_free(cert);
            ok = false;
            set_error(why, "OpenSSL rejected an intermediate certificate in the certificate chain");
        }
    if (ok && ERR_GET_REASON(ERR_peek_last_error()) != PEM_R_NO_START_LINE) {
        ok = false;
        set_error(why, "the certificate's chain cannot be read, because an intermediate certificate is not valid PEM");
    }
    ERR_clear_error();
    BIO_free(in);
    return ok;
}

static bool use_key(SSL_CTX *ctx, const char *pem, size_t n, char why[FC_TLS_ERROR_MAX])
{
    BIO *in = BIO_new_mem_buf(pem, (int)n);
    EVP_PKEY *key = in ? PEM_read_bio_PrivateKey(in, NULL, no_password, NULL) : NULL;
    BIO_free(in);
    if (!key) {
        set_error(why, "the private key cannot be read as unencrypted PEM");
        return false;
    }
    bool ok = SSL_CTX_use_PrivateKey(ctx, key) == 1 && SSL_CTX_check_private_key(ctx) == 1;
    EVP_PKEY_free(key);
    if (!ok)
        set_error(why, "the private key does not match the certificate");
    return ok;
}

int fc_tls_add_certificate(fc_tls *tls, const char *chain, size_t chain_len, const char *key, size_t key_len,
                           char why[FC_TLS_ERROR_MAX])
{
    SSL_CTX *ctx = tls->base;
    if (tls->has_certificate) {
        SSL_CTX **grown = realloc((void *)tls->more, (tls->more_len + 1) * sizeof(SSL_CTX *));
        if (!grown) {
            set_error(why, "not enough memory to add the TLS certificate");
            return -EINVAL;
        }
        tls->more = grown;
        if (!(ctx = make_ctx(tls, why)))
            return -EINVAL;
        tls->more[tls->more_len++] = ctx;
    }
    if (!use_chain(ctx, chain, chain_len, why) || !use_key(ctx, key, key_len, why))
        return -EINVAL;
    tls->has_certificate = true;
    if (tls->server && !add_names(tls, ctx)) {
        set_error(why, "not enough memory to store the TLS certificate's host names");
        return -EINVAL;
    }
    return 0;
}

int64_t fc_tls_certificate_expiry(const char *pem, size_t n)
{
    struct tm end;
    BIO *in = BIO_new_mem_buf(pem, (int)n);
    X509 *cert = in ? PEM_read_bio_X509(in, NULL, no_password, NULL) : NULL;
    bool known = cert && ASN1_TIME_to_tm(X509_get0_notAfter(cert), &end) == 1;
    X509_free(cert);
    BIO_free(in);
    ERR_clear_error();
    return known ? (int64_t)timegm(&end) : -1;
}

/* --- context replacement --- */

static int secure(fc_securer *self, fc_conn *c, const char *name, uint64_t peer_key)
{
    fc_tls_slot *slot = FC_CONTAINER_OF(self, fc_tls_slot, securer);
    if (!slot->tls)
        return -ENOTCONN;
    return tls_conn_new(slot->tls, c, name && slot->name ? slot->name : name, peer_key);
}

void fc_tls_slot_init(fc_tls_slot *slot) { *slot = (fc_tls_slot){.securer.secure = secure}; }

void fc_tls_slot_set(fc_tls_slot *slot, fc_tls *tls)
{
    slot->past = fc_tls_slot_stats(slot);
    fc_tls_unref(slot->tls);
    slot->tls = tls;
}

fc_tls_stats fc_tls_slot_stats(const fc_tls_slot *slot)
{
    fc_tls_stats sum = slot->past;
    if (slot->tls) {
        sum.handshakes += slot->tls->stats.handshakes;
        sum.resumed += slot->tls->stats.resumed;
        sum.failed += slot->tls->stats.failed;
    }
    return sum;
}
