/* One connection to a peer: the authentication handshake, followed by frames. */
#include <errno.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/event.h"
#include "internal.h"

#define READ_BYTES (64u << 10)
#define READS_MAX 16        /* Reads per event, so that one connection cannot starve the others. */
#define IN_KEPT (64u << 10) /* Input buffer capacity that an idle connection keeps. */
#define HANDSHAKE_TIMEOUT_MS 5000u
#define OUT_HIGH (256u << 10) /* Snapshot chunks pause above this output size, and resume at OUT_LOW. */
#define OUT_LOW (64u << 10)

void raft_link_flush(link_t *l)
{
    l->last_send_ms = now_of(l->h);
    if (fc_conn_flush(&l->conn) < 0)
        raft_link_close(l);
}

void raft_link_renew(link_t *l) { fc_conn_deadline(&l->conn, now_of(l->h) + 3 * l->h->o.election_ms); }

static void send_bytes(link_t *l, const char *p, size_t n)
{
    if (fc_conn_write_copy(&l->conn, p, n) < 0)
        raft_link_close(l);
    else
        raft_link_flush(l);
}

/* --- handshake ---------------------------------------------------------------------------------------------------- */

static void refuse(link_t *l, const char *reason)
{
    l->h->stats.refused++;
    if (l->peer)
        l->peer->last_error = reason;
    raft_link_close(l);
}

static void send_proof(link_t *l)
{
    if (!raft_proof_write(&l->shake, l->h->o.secret, l->initiator, l->sent_proof))
        raft_link_close(l);
    else
        send_bytes(l, l->sent_proof, PROOF);
}

static void on_hello(link_t *l, const char *hello)
{
    host *h = l->h;
    uint64_t from, to;
    if (!raft_hello_read(hello, &from, &to) || to != h->o.id || from == h->o.id ||
        (l->initiator && from != l->peer->id)) {
        refuse(l, "a different node listens at this address");
        return;
    }
    memcpy(l->initiator ? l->shake.responder : l->shake.initiator, hello, HELLO);
    l->stage = LINK_PROOF;
    if (l->initiator)
        send_proof(l);
    else if (raft_hello_write(l->shake.responder, h->o.id, from, h->cluster_id) < 0)
        raft_link_close(l);
    else
        send_bytes(l, l->shake.responder, HELLO);
}

/* Return why the other node's cluster ID is not acceptable, or NULL. */
static const char *check_cluster_id(const link_t *l)
{
    static const char none[FC_RAFT_CLUSTER_ID];
    const char *local = l->h->cluster_id,
               *remote = hello_cluster_id(l->initiator ? l->shake.responder : l->shake.initiator);
    if (!memcmp(local, remote, sizeof none))
        return NULL;
    return !memcmp(remote, none, sizeof none) ? "the remote node has not joined the cluster yet"
           : !memcmp(local, none, sizeof none)
               ? "the remote node belongs to a cluster that this node has not joined yet"
               : "the remote node belongs to a different cluster (cluster ID mismatch)";
}

static void on_proof(link_t *l, const char *proof)
{
    host *h = l->h;
    uint64_t from, to;
    const char *alternate = h->o.alternate_secret;
    if (!raft_proof_verify(&l->shake, h->o.secret, !l->initiator, proof) &&
        !(alternate[0] && raft_proof_verify(&l->shake, alternate, !l->initiator, proof))) {
        struct sockaddr_storage remote = {0};
        getpeername(l->conn.io.fd, (struct sockaddr *)&remote, &(socklen_t){sizeof remote});
        fc_addr address = fc_addr_from((struct sockaddr *)&remote);
        fc_failed_login_add("peer_secret", &address);
        refuse(l, "the remote node has a different peer secret");
        return;
    }
    const char *mismatch = check_cluster_id(l);
    if (mismatch) {
        if (!l->initiator)
            /* Authenticate before refusing, so that the connecting node reports a cluster ID mismatch and not a wrong
             * secret. */
            send_proof(l);
        refuse(l, mismatch);
        return;
    }
    if (!l->initiator) {
        raft_hello_read(l->shake.initiator, &from, &to);
        peer *p = raft_peer_get_or_create(h, from);
        if (!p || raft_peer_prefers_existing(p, l)) {
            raft_link_close(l);
            return;
        }
        send_proof(l);
        if (l->conn.dead)
            return;
        l->peer = p;
        h->unauthenticated--;
    }
    l->stage = LINK_ESTABLISHED;
    memcpy(l->received_proof, proof, PROOF);
    raft_link_renew(l);
    raft_peer_connected(l->peer, l);
}

/* --- input -------------------------------------------------------------------------------------------------------- */

/* Process one handshake message or frame. Returns the bytes consumed, or 0 if incomplete. May close the connection. */
static size_t process_one(link_t *l, const char *p, size_t n)
{
    if (l->stage != LINK_ESTABLISHED) {
        size_t need = l->stage == LINK_HELLO ? HELLO : PROOF;
        if (n < need)
            return 0;
        if (l->stage == LINK_HELLO)
            on_hello(l, p);
        else
            on_proof(l, p);
        return need;
    }
    uint8_t kind;
    fc_slice content;
    int64_t used = raft_frame_read(p, n, &kind, &content);
    if (used < 0 || (used > 0 && !raft_frame_dispatch(l->peer, kind, content))) {
        refuse(l, "the remote node sent a malformed frame");
        return 0;
    }
    return (size_t)used;
}

static void process_input(link_t *l)
{
    size_t at = 0, used;
    while (!l->conn.dead && (used = process_one(l, l->in.p + at, l->in.len - at)))
        at += used;
    memmove(l->in.p, l->in.p + at, l->in.len - at);
    l->in.len -= at;
    if (!l->in.len)
        fc_grow_reset(&l->in, IN_KEPT);
}

/* Record why a connection ended during the handshake. `error` is 0 if the peer closed it. */
static void record_close_reason(link_t *l, int error)
{
    const char *reason = fc_conn_error_text(&l->conn);
    if (l->peer && l->stage != LINK_ESTABLISHED)
        l->peer->last_error = reason ? reason
                              : l->stage == LINK_PROOF
                                  ? "the remote node rejected the handshake; the peer secrets may differ"
                              : error ? strerror(-error)
                                      : "the remote node closed the connection";
}

static void on_read(fc_conn *c)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    for (int i = 0; i < READS_MAX; i++) {
        if (!fc_grow_reserve(&l->in, READ_BYTES)) {
            raft_link_close(l);
            return;
        }
        ssize_t n = fc_conn_recv(c, l->in.p + l->in.len, READ_BYTES);
        if (n == -EAGAIN)
            return;
        if (n <= 0) {
            record_close_reason(l, (int)n);
            raft_link_close(l);
            return;
        }
        l->in.len += (size_t)n;
        l->last_receive_ms = now_of(l->h);
        l->h->stats.bytes_in += (uint64_t)n;
        if (l->stage == LINK_ESTABLISHED)
            raft_link_renew(l);
        process_input(l);
        if (c->dead || !c->readable)
            return;
    }
    fc_conn_schedule_read(c);
}

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

static void on_writable(fc_conn *c)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    if (l->stage != LINK_ESTABLISHED)
        return;
    raft_snapshot_send(l->peer);
    if (l->peer->out.len)
        raft_host_schedule(l->h);
}

static void on_connected(fc_conn *c)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    l->stage = LINK_HELLO;
    if (raft_hello_write(l->shake.initiator, l->h->o.id, l->peer->id, l->h->cluster_id) < 0)
        raft_link_close(l);
    else
        send_bytes(l, l->shake.initiator, HELLO);
}

static void on_timeout(fc_conn *c)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    if (l->peer)
        l->peer->last_error = "the connection timed out";
    raft_link_close(l);
}

static void on_broken(fc_conn *c, int error)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    record_close_reason(l, error);
    raft_link_close(l);
}

static void on_closed(fc_conn *c)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    free(l->in.p);
    free(l);
}

static const fc_conn_ops ops = {.read = on_read,
                                .drain = on_writable,
                                .sent = on_writable,
                                .connected = on_connected,
                                .timeout = on_timeout,
                                .broken = on_broken,
                                .closed = on_closed};

void raft_link_close(link_t *l)
{
    host *h = l->h;
    if (l->conn.dead)
        return;
    fc_conn_close(&l->conn);
    if (l->next)
        l->next->prev = l->prev;
    *(l->prev ? &l->prev->next : &h->links) = l->next;
    peer *p = l->peer;
    if (!p)
        h->unauthenticated--;
    else if (p->link == l)
        raft_peer_link_closed(p);
}

/* Register a new connection and start TLS, before its first event. `name` is NULL for an incoming connection. */
static void register_link(link_t *l, fc_securer *securer, const char *name)
{
    l->next = l->h->links;
    if (l->next)
        l->next->prev = l;
    l->h->links = l;
    fc_conn_deadline(&l->conn, now_of(l->h) + HANDSHAKE_TIMEOUT_MS);
    l->conn.out_high = OUT_HIGH;
    l->conn.out_low = OUT_LOW;
    if (securer && securer->secure(securer, &l->conn, name, l->peer ? l->peer->id : 0) < 0)
        raft_link_close(l);
}

static link_t *link_new(host *h)
{
    link_t *l = calloc(1, sizeof *l);
    if (l) {
        l->h = h;
        fc_grow_init(&l->in, FRAME_MAX + FRAME_HEAD + READ_BYTES);
    }
    return l;
}

socklen_t raft_socket_address(const fc_addr *addr, struct sockaddr_storage *to)
{
    memset(to, 0, sizeof *to);
    if (addr->is_v4) {
        struct sockaddr_in *in = (struct sockaddr_in *)to;
        in->sin_family = AF_INET;
        in->sin_port = htons(addr->port);
        memcpy(&in->sin_addr, addr->ip + 12, 4);
        return sizeof *in;
    }
    struct sockaddr_in6 *in6 = (struct sockaddr_in6 *)to;
    in6->sin6_family = AF_INET6;
    in6->sin6_port = htons(addr->port);
    memcpy(&in6->sin6_addr, addr->ip, 16);
    return sizeof *in6;
}

int raft_link_connect(peer *p)
{
    link_t *l = link_new(p->h);
    if (!l)
        return -ENOMEM;
    struct sockaddr_storage to;
    socklen_t n = raft_socket_address(&p->addr, &to);
    int error = fc_conn_connect(&l->conn, p->h->loop, (const struct sockaddr *)&to, n, &ops);
    if (error < 0) {
        free(l);
        return error;
    }
    l->initiator = true;
    l->peer = p;
    p->link = l;
    char name[FC_ADDR_TEXT_MAX];
    fc_addr_text(&p->addr, name);
    register_link(l, p->h->o.outgoing, name);
    return 0;
}

void raft_link_evict_unauthenticated(host *h, fc_addr source)
{
    link_t *oldest = NULL, *own = NULL;
    for (link_t *l = h->links; l; l = l->next) {
        oldest = l->peer ? oldest : l;
        own = l->peer || memcmp(l->source.ip, source.ip, source.is_v4 ? sizeof source.ip : 8) ? own : l;
    }
    if (oldest)
        refuse(own ? own : oldest, NULL);
}

int raft_link_accept(host *h, int fd, fc_addr source)
{
    link_t *l = link_new(h);
    int error = l ? fc_conn_open(&l->conn, h->loop, fd, &ops) : -ENOMEM;
    if (error < 0) {
        free(l);
        return error;
    }
    l->stage = LINK_HELLO;
    l->source = source;
    h->unauthenticated++;
    register_link(l, h->o.incoming, NULL);
    return 0;
}
