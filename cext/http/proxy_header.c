/* Reads the PROXY protocol header that precedes HTTP or TLS on a connection from a load balancer. */
#include <errno.h>
#include <stdio.h>
#include <sys/socket.h>

#include "conn_internal.h"
#include "fc/proto/proxy_protocol.h"

void fc_http_proxy_header_reject(fc_http_conn *c, const char *reason)
{
    fc_http_server *server = c->server;
    char peer[FC_ADDR_TEXT_MAX];
    fc_addr_text(&c->peer, peer);
    snprintf(server->proxy_protocol_error, sizeof server->proxy_protocol_error, "%s %s", peer, reason);
    server->stats.proxy_protocol_errors++;
    fc_http_conn_close(c);
}

void fc_http_proxy_header_await(fc_http_conn *c)
{
    c->state = FC_HTTP_PROXY_HEADER;
    fc_http_conn_idle(c, true);
    fc_http_conn_read_deadline(c, c->server->settings.header_timeout_ms);
    if (c->listener->proxy_protocol && !c->server->trusts(c->server, &c->peer))
        fc_http_proxy_header_reject(c, "is not a trusted proxy");
}

/* Let the application parse the input so far. The bytes after the header stay in the buffer as the first request. */
static void read_optional_header(fc_http_conn *c)
{
    ssize_t n = fc_http_conn_input_read(c);
    if (n == -EAGAIN)
        return;
    int length = n > 0 ? c->listener->parse_proxy_header(c, c->in->data, input_len(c)) : -EPIPE;
    if (length >= 0) {
        c->pos = (uint32_t)length;
        fc_http_conn_begin(c);
    } else if (length != -EAGAIN || input_len(c) >= FC_PROXY_PROTOCOL_MAX) {
        fc_conn_flush(&c->conn);
        fc_http_conn_close(c);
        return;
    }
    fc_conn_force_read(&c->conn);
}

void fc_http_proxy_header_read(fc_http_conn *c)
{
    size_t have = input_len(c), capacity = FC_PROXY_PROTOCOL_MAX - have;
    if (!fc_http_conn_input_reserve(c, capacity)) {
        fc_http_conn_close(c);
        return;
    }
    if (!c->listener->proxy_protocol) {
        read_optional_header(c);
        return;
    }
    /* Peek first, because the bytes after the header must stay in the socket for TLS. */
    char *end = c->in->data + have;
    ssize_t n = recv(c->conn.io.fd, end, capacity, MSG_PEEK);
    if (n < 0 && errno == EAGAIN) {
        c->conn.readable = false;
        return;
    }
    if (n <= 0) { /* This is not an error: TCP health checks connect and close. */
        fc_http_conn_close(c);
        return;
    }
    fc_addr source = {0};
    int length = fc_proxy_protocol_parse(c->in->data, have + (size_t)n, &source);
    size_t wanted = length > 0 ? (size_t)length - have : (size_t)n;
    if (length < 0 || recv(c->conn.io.fd, end, wanted, 0) != (ssize_t)wanted) {
        fc_http_proxy_header_reject(c, "did not send a valid PROXY header");
        return;
    }
    c->in->used += (uint32_t)wanted;
    if (length > 0) {
        c->unknown_source = !source.is_ip;
        if (source.is_ip)
            c->peer = source;
        drop_input(c);
        fc_http_conn_begin(c);
    }
    if (!c->conn.dead)
        fc_conn_force_read(&c->conn);
}
