/* Tests of the TLS transport over loopback, with both ends on one loop. The gateway's tests cover third-party
 * clients. */
#include "fc/net/tls.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include "net/tls_internal.h"
#include "test/support/certificates.h"
#include "test/support/check.h"

#define BUDGET (10 * FC_NS_PER_MS)
#define MAX_ITERATIONS 500 /* Each iteration waits at most 20 ms. */

static const unsigned char secret[FC_TLS_SECRET_BYTES] = "a ticket secret";
static identity authority, other_authority, server_id, wild_id, client_id, untrusted_id, expired_id;

typedef struct endpoint {
    fc_conn conn;
    uint64_t got, sum, to_send, sent;
    unsigned connects, closes, drains;
    int err;        /* Error from fc_conn_recv or ops->broken. */
    uint32_t chunk; /* Read size in bytes; 0 uses the whole buffer. */
    bool eof, finish, held, opened;
    char error_text[128];
} endpoint;

static endpoint *of(fc_conn *c) { return FC_CONTAINER_OF(c, endpoint, conn); }

static char byte_at(uint64_t i) { return (char)(i * 31 + (i >> 8)); }

static void save_error_text(endpoint *e)
{
    const char *text = fc_conn_error_text(&e->conn);
    snprintf(e->error_text, sizeof e->error_text, "%s", text ? text : "");
}

/* Send until done or the socket is full. The `drain` and `sent` callbacks continue. */
static void pump(endpoint *e)
{
    char block[5000];
    int rc = 0;
    do {
        while (e->sent < e->to_send && !fc_conn_full(&e->conn)) {
            size_t n = e->to_send - e->sent < sizeof block ? (size_t)(e->to_send - e->sent) : sizeof block;
            for (size_t i = 0; i < n; i++)
                block[i] = byte_at(e->sent + i);
            if (fc_conn_write_copy(&e->conn, block, n) < 0)
                return;
            e->sent += n;
        }
        rc = fc_conn_flush(&e->conn);
    } while (rc == 0 && e->sent < e->to_send && !e->conn.out.len);
    if (rc < 0 && !e->err) {
        e->err = rc;
        save_error_text(e);
    }
    if (e->finish && e->sent == e->to_send && !e->conn.out.len) {
        e->finish = false;
        fc_conn_shutdown_write(&e->conn);
    }
}

static void on_read(fc_conn *c)
{
    endpoint *e = of(c);
    static char scratch[70000];
    if (e->held) {
        fc_conn_pause(c);
        return;
    }
    while (c->readable) {
        ssize_t n = fc_conn_recv(c, scratch, e->chunk ? e->chunk : sizeof scratch);
        for (ssize_t i = 0; i < n; i++)
            CHECK(scratch[i] == byte_at(e->got + (uint64_t)i));
        if (n > 0) {
            e->got += (uint64_t)n;
            continue;
        }
        e->eof |= n == 0;
        if (n < 0 && n != -EAGAIN && !e->err) {
            e->err = (int)n;
            save_error_text(e);
        }
        break;
    }
    pump(e);
}
static void on_drain(fc_conn *c)
{
    of(c)->drains++;
    pump(of(c));
}
static void on_sent(fc_conn *c) { pump(of(c)); }
static void on_connected(fc_conn *c)
{
    of(c)->connects++;
    pump(of(c));
}
static void on_timeout(fc_conn *c) { (void)c; }
static void on_broken(fc_conn *c, int err)
{
    of(c)->err = err;
    save_error_text(of(c));
    fc_conn_close(c);
}
static void on_closed(fc_conn *c) { of(c)->closes++; }

static const fc_conn_ops ops = {on_read, on_drain, on_sent, on_connected, on_timeout, on_broken, NULL, on_closed};

typedef struct pair {
    fc_loop *loop;
    fc_tls_slot client, server;
    int listener;
    struct sockaddr_in at;
    int buffer;    /* Socket buffer size in bytes; 0 uses the default. */
    endpoint a, b; /* client, server */
} pair;

static fc_tls *make_context(const fc_tls_options *options, const identity *first, const identity *second)
{
    char why[FC_TLS_ERROR_MAX];
    fc_tls *tls = fc_tls_new(options, why);
    CHECK(tls != NULL);
    if (first)
        CHECK(fc_tls_add_certificate(tls, first->cert_pem, strlen(first->cert_pem), first->key_pem,
                                     strlen(first->key_pem), why) == 0);
    if (second)
        CHECK(fc_tls_add_certificate(tls, second->cert_pem, strlen(second->cert_pem), second->key_pem,
                                     strlen(second->key_pem), why) == 0);
    return tls;
}

static fc_tls_options client_options(void)
{
    return (fc_tls_options){
        .verify = FC_TLS_VERIFY_REQUIRED, .ca_certs = authority.cert_pem, .ca_certs_len = strlen(authority.cert_pem)};
}

static fc_tls_options server_options(void) { return (fc_tls_options){.server = true, .ticket_secret = secret}; }

static void setup(pair *p, fc_tls *client, fc_tls *server)
{
    memset(p, 0, sizeof *p);
    p->loop = fc_loop_new(64 << 20);
    fc_tls_slot_init(&p->client);
    fc_tls_slot_init(&p->server);
    fc_tls_slot_set(&p->client, client);
    fc_tls_slot_set(&p->server, server);
    socklen_t len = sizeof p->at;
    p->at = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    p->listener = socket(AF_INET, SOCK_STREAM, 0);
    CHECK(bind(p->listener, (struct sockaddr *)&p->at, len) == 0 && listen(p->listener, 8) == 0 &&
          getsockname(p->listener, (struct sockaddr *)&p->at, &len) == 0);
}

/* Connect a client and a server that will send the given numbers of bytes. */
static void connect_pair(pair *p, const char *name, uint64_t from_client, uint64_t from_server)
{
    int size = p->buffer;
    memset(&p->a, 0, sizeof p->a);
    memset(&p->b, 0, sizeof p->b);
    p->a.to_send = from_client;
    p->b.to_send = from_server;
    if (size)
        setsockopt(p->listener, SOL_SOCKET, SO_RCVBUF, &size, sizeof size);
    CHECK(fc_conn_connect(&p->a.conn, p->loop, (struct sockaddr *)&p->at, sizeof p->at, &ops) == 0);
    CHECK(p->client.securer.secure(&p->client.securer, &p->a.conn, name, 7) == 0);
    int fd = accept4(p->listener, NULL, NULL, SOCK_NONBLOCK);
    CHECK(fd >= 0 && fc_conn_open(&p->b.conn, p->loop, fd, &ops) == 0);
    CHECK(p->server.securer.secure(&p->server.securer, &p->b.conn, NULL, 0) == 0);
    p->a.opened = p->b.opened = true;
    if (size) {
        setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &size, sizeof size);
        setsockopt(p->a.conn.io.fd, SOL_SOCKET, SO_SNDBUF, &size, sizeof size);
    }
    p->a.conn.out_high = p->b.conn.out_high = 40000;
    p->a.conn.out_low = p->b.conn.out_low = 10000;
    fc_loop_touch(p->loop);
    pump(&p->b); /* Output queued before the handshake must wait for it. */
}

#define UNTIL(p, what)                                                     \
    do {                                                                   \
        for (int round_ = 0; round_ < MAX_ITERATIONS && !(what); round_++) \
            fc_loop_run((p)->loop, 20, BUDGET);                            \
        CHECK(what);                                                       \
    } while (0)

static void close_pair(pair *p)
{
    if (p->a.opened)
        fc_conn_close(&p->a.conn);
    if (p->b.opened)
        fc_conn_close(&p->b.conn);
    UNTIL(p, p->a.closes == p->a.opened && p->b.closes == p->b.opened);
}

static void finish(pair *p)
{
    fc_tls_slot_set(&p->client, NULL);
    fc_tls_slot_set(&p->server, NULL);
    close(p->listener);
    fc_loop_free(p->loop);
}

/* --- data transfer --- */

/* Many sizes both ways at once, through large and small socket buffers, read in large and small pieces. */
static void test_bidirectional_data_arrives_intact(void)
{
    static const uint64_t sizes[] = {0, 1, 16383, 16384, 16385, 300000};
    fc_tls_options c = client_options(), s = server_options();
    pair p;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    for (int buffer = 0; buffer <= 4096; buffer += 4096)
        for (size_t i = 0; i < FC_ARRAY_LEN(sizes); i++)
            for (uint32_t chunk = 0; chunk < 2; chunk++) {
                p.buffer = buffer;
                connect_pair(&p, "server.test", sizes[i], 300000 - sizes[i]);
                p.a.chunk = p.b.chunk = chunk * 777;
                p.a.finish = p.b.finish = true;
                UNTIL(&p, p.a.connects == 1 && p.b.got == sizes[i] && p.a.got == 300000 - sizes[i]);
                pump(&p.a);
                pump(&p.b);
                UNTIL(&p, p.a.eof && p.b.eof);
                CHECK(p.a.err == 0 && p.b.err == 0);
                close_pair(&p);
            }
    CHECK(fc_tls_slot_stats(&p.server).handshakes == 24 && fc_tls_slot_stats(&p.server).failed == 0);
    finish(&p);
}

static void test_paused_reader_applies_backpressure_without_loss(void)
{
    fc_tls_options c = client_options(), s = server_options();
    pair p;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    p.buffer = 4096;
    connect_pair(&p, "server.test", 0, 1000000);
    p.a.held = true;
    UNTIL(&p, p.a.connects == 1);
    for (int i = 0; i < 10; i++)
        fc_loop_run(p.loop, 10, BUDGET);
    CHECK(p.a.got == 0 && p.b.sent < 400000);
    p.a.held = false;
    fc_conn_resume(&p.a.conn);
    UNTIL(&p, p.a.got == 1000000);
    close_pair(&p);
    finish(&p);
}

/* Records that arrive while OpenSSL still holds an earlier one are read without a further epoll event. */
static void test_tls_records_that_arrive_while_reading_is_paused_are_delivered_when_it_resumes(void)
{
    fc_tls_options c = client_options(), s = server_options();
    pair p;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    connect_pair(&p, "server.test", 1, 0);
    UNTIL(&p, p.b.got == 1);
    fc_conn_pause(&p.b.conn);
    for (int i = 0; i < 3; i++) {
        p.a.to_send += 100;
        pump(&p.a);
        fc_loop_run(p.loop, 20, BUDGET);
    }
    fc_conn_resume(&p.b.conn);
    UNTIL(&p, p.b.got == 301);
    close_pair(&p);
    finish(&p);
}

/* An owner with input in its own buffer sets `readable`. An event that brings no data must not cancel that read. */
static void test_write_event_does_not_cancel_a_scheduled_read(void)
{
    fc_tls_options c = client_options(), s = server_options();
    pair p;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    connect_pair(&p, "server.test", 1, 0);
    UNTIL(&p, p.b.got == 1);
    p.b.held = true; /* The next read callback pauses the connection. */
    p.b.conn.readable = true;
    fc_conn_schedule_read(&p.b.conn);
    fc_conn_event(&p.b.conn, EPOLLOUT);
    UNTIL(&p, p.b.conn.paused);
    close_pair(&p);
    finish(&p);
}

/* A flood of KeyUpdate messages is processed over several events, and the data after it still arrives. */
static void test_tls_key_updates_do_not_block_the_event_loop(void)
{
    fc_tls_options c = client_options(), s = server_options();
    pair p;
    int unread = 0;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    p.buffer = 1 << 20;
    connect_pair(&p, "server.test", 1, 0);
    UNTIL(&p, p.b.got == 1);
    SSL *ssl = ((tls_conn *)p.a.conn.transport)->ssl;
    for (int i = 0; i < 1000; i++)
        CHECK(SSL_key_update(ssl, SSL_KEY_UPDATE_NOT_REQUESTED) == 1 && SSL_do_handshake(ssl) == 1);
    p.a.to_send++;
    pump(&p.a);
    p.loop->now_ns -= FC_NS_PER_S; /* The time slice is used up. */
    fc_conn_event(&p.b.conn, EPOLLIN);
    CHECK(p.b.got == 1 && ioctl(p.b.conn.io.fd, FIONREAD, &unread) == 0 && unread > 0);
    UNTIL(&p, p.b.got == 2);
    close_pair(&p);
    finish(&p);
}

static void test_file_range_is_sent_over_tls_and_a_range_past_the_end_of_the_file_fails(void)
{
    fc_tls_options c = client_options(), s = server_options();
    char path[] = "/tmp/fastcore-test-XXXXXX", block[4096];
    int fd = mkstemp(path);
    for (uint64_t at = 0; at < 50; at++) {
        for (uint64_t i = 0; i < sizeof block; i++)
            block[i] = byte_at(at * sizeof block + i);
        CHECK(write(fd, block, sizeof block) == (ssize_t)sizeof block);
    }
    pair p;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    connect_pair(&p, "server.test", 0, 100);
    UNTIL(&p, p.a.got == 100);
    CHECK(fc_outq_push_file(&p.b.conn.out, dup(fd), 100, 50 * sizeof block - 100) == 0);
    CHECK(fc_conn_flush(&p.b.conn) == 0);
    UNTIL(&p, p.a.got == 50 * sizeof block);
    /* The segment is longer than the file. */
    CHECK(fc_outq_push_file(&p.b.conn.out, dup(fd), 0, 100 * sizeof block) == 0);
    int rc = fc_conn_flush(&p.b.conn);
    for (int i = 0; i < MAX_ITERATIONS && rc == 0 && p.b.err == 0 && p.b.closes == 0; i++)
        fc_loop_run(p.loop, 20, BUDGET);
    CHECK(rc == -EIO || p.b.err == -EIO);
    p.b.opened = !p.b.closes;
    unlink(path);
    close(fd);
    fc_conn_close(&p.a.conn);
    if (p.b.opened)
        fc_conn_close(&p.b.conn);
    UNTIL(&p, p.a.closes && p.b.closes);
    finish(&p);
}

/* --- shutdown --- */

static void test_client_sees_eof_only_after_close_notify(void)
{
    fc_tls_options c = client_options(), s = server_options();
    pair p;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    connect_pair(&p, "server.test", 10, 1000);
    UNTIL(&p, p.a.got == 1000 && p.b.got == 10);
    shutdown(p.b.conn.io.fd, SHUT_WR); /* A FIN without close_notify is a truncation. */
    UNTIL(&p, p.a.err != 0);
    CHECK(p.a.err == -ECONNRESET && !p.a.eof);
    close_pair(&p);

    connect_pair(&p, "server.test", 10, 1000);
    UNTIL(&p, p.a.got == 1000 && p.b.got == 10);
    fc_conn_close(&p.b.conn); /* A close after complete output sends close_notify. */
    UNTIL(&p, p.a.eof && p.b.closes);
    CHECK(p.a.err == 0);
    p.b.opened = false;
    p.b.closes = 0;
    close_pair(&p);

    connect_pair(&p, "server.test", 10, 1000);
    UNTIL(&p, p.a.got == 1000 && p.b.got == 10);
    fc_conn_abort(&p.b.conn);
    UNTIL(&p, p.a.err != 0 && p.b.closes);
    CHECK(!p.a.eof);
    p.b.opened = false;
    p.b.closes = 0;
    p.a.opened = !p.a.closes;
    p.a.closes = 0;
    close_pair(&p);
    finish(&p);
}

static void test_session_tickets_do_not_make_connection_readable(void)
{
    fc_tls_options c = client_options(), s = server_options();
    pair p;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    connect_pair(&p, "server.test", 5, 0);
    UNTIL(&p, p.b.got == 5);
    for (int i = 0; i < 10; i++)
        fc_loop_run(p.loop, 5, BUDGET);
    CHECK(!p.a.conn.readable && !p.b.conn.readable);
    close_pair(&p);
    finish(&p);
}

/* --- certificate verification --- */

static void expect_refused(pair *p, const char *name, const char *error_text)
{
    connect_pair(p, name, 10, 0);
    UNTIL(p, p->a.closes == 1);
    CHECK(p->a.connects == 0 && strstr(p->a.error_text, error_text) != NULL);
    if (!strstr(p->a.error_text, error_text))
        fprintf(stderr, "unexpected error: %s\n", p->a.error_text);
    p->a.opened = false;
    p->a.closes = 0;
    UNTIL(p, p->b.err || p->b.eof);
    CHECK(p->b.got == 0); /* An unverified server receives no application data. */
    close_pair(p);
}

static void test_client_verifies_server_name_expiry_and_issuer(void)
{
    fc_tls_options c = client_options(), s = server_options(), none = {0};
    pair p;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    expect_refused(&p, "other.test", "mismatch");
    connect_pair(&p, "127.0.0.1", 10, 10); /* The certificate lists this IP address. */
    UNTIL(&p, p.a.got == 10 && p.b.got == 10);
    close_pair(&p);
    expect_refused(&p, "127.0.0.2", "mismatch");
    fc_tls_slot_set(&p.server, make_context(&s, &expired_id, NULL));
    expect_refused(&p, "server.test", "expired");
    fc_tls_slot_set(&p.server, make_context(&s, &untrusted_id, NULL));
    expect_refused(&p, "server.test", "issuer");
    fc_tls_slot_set(&p.client, make_context(&none, NULL, NULL)); /* Disable verification. */
    connect_pair(&p, "server.test", 10, 10);
    UNTIL(&p, p.a.got == 10 && p.b.got == 10);
    close_pair(&p);
    p.client.name = "server.test"; /* The slot's name overrides the connection's. */
    fc_tls_slot_set(&p.client, make_context(&c, NULL, NULL));
    fc_tls_slot_set(&p.server, make_context(&s, &server_id, NULL));
    connect_pair(&p, "10.1.2.3", 10, 10);
    UNTIL(&p, p.a.got == 10 && p.b.got == 10);
    close_pair(&p);
    finish(&p);
}

static void test_sni_selects_exact_or_wildcard_certificate(void)
{
    fc_tls_options c = client_options(), s = server_options();
    static const struct {
        const char *name;
        bool accepted;
    } cases[] = {{"server.test", true},
                 {"SERVER.test", true},
                 {"a.wild.test", true},
                 {"wild.test", false},
                 {"a.b.wild.test", false}};
    pair p;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, &wild_id));
    for (size_t i = 0; i < FC_ARRAY_LEN(cases); i++) {
        if (!cases[i].accepted) {
            expect_refused(&p, cases[i].name, "mismatch");
            continue;
        }
        connect_pair(&p, cases[i].name, 10, 10);
        UNTIL(&p, p.a.got == 10 && p.b.got == 10);
        close_pair(&p);
    }
    finish(&p);
}

static void test_server_verifies_client_certificates(void)
{
    fc_tls_options c = client_options(), s = server_options();
    s.verify = FC_TLS_VERIFY_REQUIRED;
    s.ca_certs = authority.cert_pem;
    s.ca_certs_len = strlen(authority.cert_pem);
    pair p;
    setup(&p, make_context(&c, &client_id, NULL), make_context(&s, &server_id, NULL));
    connect_pair(&p, "server.test", 10, 10);
    UNTIL(&p, p.a.got == 10 && p.b.got == 10);
    unsigned char *der = NULL;
    int n = i2d_X509(client_id.cert, &der);
    fc_slice seen = p.b.conn.transport->ops->certificate(&p.b.conn);
    CHECK(seen.n == (size_t)n && memcmp(seen.p, der, seen.n) == 0);
    close_pair(&p);
    connect_pair(&p, "server.test", 10, 10); /* A resumed session keeps the client's certificate. */
    UNTIL(&p, p.a.got == 10 && p.b.got == 10);
    CHECK(fc_tls_slot_stats(&p.server).resumed == 1);
    seen = p.b.conn.transport->ops->certificate(&p.b.conn);
    CHECK(seen.n == (size_t)n && memcmp(seen.p, der, seen.n) == 0);
    close_pair(&p);
    s.ca_certs = other_authority.cert_pem; /* Old sessions must not resume after the CA changes. */
    s.ca_certs_len = strlen(other_authority.cert_pem);
    fc_tls_slot_set(&p.server, make_context(&s, &server_id, NULL));
    connect_pair(&p, "server.test", 10, 10);
    UNTIL(&p, p.b.err != 0);
    CHECK(p.b.got == 0);
    close_pair(&p);
    s.ca_certs = authority.cert_pem;
    s.ca_certs_len = strlen(authority.cert_pem);
    fc_tls_slot_set(&p.server, make_context(&s, &server_id, NULL));
    fc_tls_slot_set(&p.client, make_context(&c, NULL, NULL)); /* The client has no certificate. */
    connect_pair(&p, "server.test", 10, 10);
    UNTIL(&p, p.b.err != 0);
    CHECK(p.b.got == 0);
    close_pair(&p);
    s.verify = FC_TLS_VERIFY_OPTIONAL;
    fc_tls_slot_set(&p.server, make_context(&s, &server_id, NULL));
    connect_pair(&p, "server.test", 10, 10);
    UNTIL(&p, p.a.got == 10 && p.b.got == 10);
    CHECK(p.b.conn.transport->ops->certificate(&p.b.conn).n == 0);
    close_pair(&p);
    finish(&p);
    OPENSSL_free(der);
}

/* --- sessions and versions --------------------------------------------------------------------------------------- */

static void test_session_resumes_only_with_same_ticket_secret(void)
{
    fc_tls_options c = client_options(), s = server_options();
    pair p;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    for (int i = 0; i < 4; i++) {
        if (i == 2) /* Simulate another worker with the same secret. */
            fc_tls_slot_set(&p.server, make_context(&s, &server_id, NULL));
        connect_pair(&p, "server.test", 10, 10);
        UNTIL(&p, p.a.got == 10 && p.b.got == 10);
        close_pair(&p);
    }
    CHECK(fc_tls_slot_stats(&p.server).handshakes == 4 && fc_tls_slot_stats(&p.server).resumed == 3);
    static const unsigned char another[FC_TLS_SECRET_BYTES] = "not that one";
    s.ticket_secret = another;
    fc_tls_slot_set(&p.server, make_context(&s, &server_id, NULL));
    connect_pair(&p, "server.test", 10, 10);
    UNTIL(&p, p.a.got == 10 && p.b.got == 10);
    CHECK(fc_tls_slot_stats(&p.server).resumed == 3);
    close_pair(&p);
    s.ticket_secret = NULL;
    fc_tls_slot_set(&p.server, make_context(&s, &server_id, NULL));
    for (int i = 0; i < 2; i++) {
        connect_pair(&p, "server.test", 10, 10);
        UNTIL(&p, p.a.got == 10 && p.b.got == 10);
        close_pair(&p);
    }
    CHECK(fc_tls_slot_stats(&p.server).resumed == 3);
    finish(&p);
}

static void test_alpn_requires_common_protocol(void)
{
    fc_tls_options c = client_options(), s = server_options();
    pair p;
    c.alpn = "\x02h2\x08http/1.1";
    c.alpn_len = 12;
    s.alpn = "\x08http/1.1";
    s.alpn_len = 9;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    connect_pair(&p, "server.test", 10, 10);
    UNTIL(&p, p.a.got == 10 && p.b.got == 10);
    close_pair(&p);
    c.alpn = "\x02h2";
    c.alpn_len = 3;
    fc_tls_slot_set(&p.client, make_context(&c, NULL, NULL));
    expect_refused(&p, "server.test", "no application protocol");
    finish(&p);
}

static void test_non_tls_input_fails_handshake(void)
{
    static const struct {
        const char *input, *expected;
    } cases[] = {
        {"GET / HTTP/1.1\r\nHost: a\r\n\r\n", "HTTP/1.1 400"}, {"\x16\x03\x01\xff\xff\xff\xff\xff", ""}, {"\0", ""}};
    fc_tls_options c = client_options(), s = server_options();
    pair p;
    setup(&p, make_context(&c, NULL, NULL), make_context(&s, &server_id, NULL));
    for (size_t i = 0; i < FC_ARRAY_LEN(cases); i++) {
        int fd = socket(AF_INET, SOCK_STREAM, 0);
        CHECK(connect(fd, (struct sockaddr *)&p.at, sizeof p.at) == 0);
        memset(&p.a, 0, sizeof p.a);
        memset(&p.b, 0, sizeof p.b);
        CHECK(fc_conn_open(&p.b.conn, p.loop, accept4(p.listener, NULL, NULL, SOCK_NONBLOCK), &ops) == 0);
        CHECK(p.server.securer.secure(&p.server.securer, &p.b.conn, NULL, 0) == 0);
        p.b.opened = true;
        size_t n = cases[i].input[0] ? strlen(cases[i].input) : 1;
        CHECK(send(fd, cases[i].input, n, MSG_NOSIGNAL) == (ssize_t)n);
        shutdown(fd, SHUT_WR);
        UNTIL(&p, p.b.err != 0);
        close_pair(&p);
        char response[200] = "";
        ssize_t got = recv(fd, response, sizeof response - 1, 0);
        CHECK(strncmp(got > 0 ? response : "", cases[i].expected, strlen(cases[i].expected)) == 0);
        close(fd);
    }
    CHECK(fc_tls_slot_stats(&p.server).failed == 3);
    finish(&p);
}

static void test_invalid_settings_report_reason(void)
{
    char why[FC_TLS_ERROR_MAX];
    fc_tls_options s = server_options(), c = client_options();
    fc_tls *tls = fc_tls_new(&s, why);
    CHECK(fc_tls_add_certificate(tls, "no", 2, "no", 2, why) == -EINVAL && strstr(why, "certificate cannot be read"));
    CHECK(fc_tls_add_certificate(tls, server_id.cert_pem, strlen(server_id.cert_pem), client_id.key_pem,
                                 strlen(client_id.key_pem), why) == -EINVAL &&
          strstr(why, "does not match the certificate"));
    fc_tls_unref(tls);
    s.ciphers = "NONSENSE";
    CHECK(fc_tls_new(&s, why) == NULL && strstr(why, "ciphers"));
    c.ca_certs = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    c.ca_certs_len = strlen(c.ca_certs);
    CHECK(fc_tls_new(&c, why) == NULL && strstr(why, "trusted"));
    c.ca_certs_len = 0;
    CHECK(fc_tls_new(&c, why) == NULL && strstr(why, "contains no certificates"));
}

int main(void)
{
    make_identity(&authority, "test authority", NULL, NULL, 36000);
    make_identity(&other_authority, "other authority", NULL, NULL, 36000);
    make_identity(&server_id, "server", "DNS:server.test,IP:127.0.0.1", &authority, 36000);
    make_identity(&wild_id, "wild", "DNS:*.wild.test", &authority, 36000);
    make_identity(&client_id, "client", "DNS:client.test", &authority, 36000);
    make_identity(&untrusted_id, "stranger", "DNS:server.test", &other_authority, 36000);
    make_identity(&expired_id, "expired", "DNS:server.test", &authority, -60);
    test_bidirectional_data_arrives_intact();
    test_paused_reader_applies_backpressure_without_loss();
    test_tls_records_that_arrive_while_reading_is_paused_are_delivered_when_it_resumes();
    test_write_event_does_not_cancel_a_scheduled_read();
    test_tls_key_updates_do_not_block_the_event_loop();
    test_file_range_is_sent_over_tls_and_a_range_past_the_end_of_the_file_fails();
    test_client_sees_eof_only_after_close_notify();
    test_session_tickets_do_not_make_connection_readable();
    test_client_verifies_server_name_expiry_and_issuer();
    test_sni_selects_exact_or_wildcard_certificate();
    test_server_verifies_client_certificates();
    test_session_resumes_only_with_same_ticket_secret();
    test_alpn_requires_common_protocol();
    test_non_tls_input_fails_handshake();
    test_invalid_settings_report_reason();
    identity *all[] = {&authority, &other_authority, &server_id, &wild_id, &client_id, &untrusted_id, &expired_id};
    for (size_t i = 0; i < FC_ARRAY_LEN(all); i++)
        free_identity(all[i]);
    return check_done("tls");
}
