/* One connection to another node: first who it is, then frames. */
#include <errno.h>
#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "internal.h"

#define READ_BYTES (64u << 10)
#define READS_MAX 16        /* in one go: others want their turn */
#define IN_KEPT (64u << 10) /* by a connection that is quiet */
#define SHAKE_MS 5000u
#define OUT_HIGH (256u << 10) /* beyond it copies wait, until little is left */
#define OUT_LOW (64u << 10)

static void flush(link_t *l)
{
    l->said_ms = now_of(l->h);
    if (fc_conn_flush(&l->conn) < 0)
        link_close(l);
}

void link_flush(link_t *l) { flush(l); }

static void say(link_t *l, const char *p, size_t n)
{
    if (fc_conn_write_copy(&l->conn, p, n) < 0)
        link_close(l);
    else
        flush(l);
}

/* --- who is there ------------------------------------------------------------------------------------------------- */

static void refuse(link_t *l, const char *why)
{
    l->h->stats.refused++;
    if (l->peer)
        l->peer->trouble = why;
    link_close(l);
}

static void prove(link_t *l)
{
    char proof[PROOF];
    if (!proof_write(&l->shake, l->h->o.secret, l->caller, proof))
        link_close(l);
    else
        say(l, proof, sizeof proof);
}

static void on_hello(link_t *l, const char *hello)
{
    host *h = l->h;
    uint64_t from, to;
    if (!hello_read(hello, &from, &to) || to != h->o.id || from == h->o.id || (l->caller && from != l->peer->id)) {
        refuse(l, "a different node listens at this address");
        return;
    }
    memcpy(l->caller ? l->shake.called : l->shake.caller, hello, HELLO);
    l->stage = LINK_PROOF;
    if (l->caller)
        prove(l);
    else if (hello_write(l->shake.called, h->o.id, from, h->cluster_id) < 0)
        link_close(l);
    else
        say(l, l->shake.called, HELLO);
}

/* Return why the other node's cluster ID is not acceptable, or NULL. */
static const char *check_cluster_id(const link_t *l)
{
    static const char none[FC_RAFT_CLUSTER_ID];
    const char *ours = l->h->cluster_id, *theirs = hello_cluster_id(l->caller ? l->shake.called : l->shake.caller);
    if (!memcmp(ours, theirs, sizeof none))
        return NULL;
    return !memcmp(theirs, none, sizeof none) ? "it has not joined the cluster yet"
           : !memcmp(ours, none, sizeof none) ? "it belongs to a cluster that this node has not joined yet"
                                              : "it belongs to a different cluster (cluster ID mismatch)";
}

static void on_proof(link_t *l, const char *proof)
{
    host *h = l->h;
    uint64_t from, to;
    const char *alternate = h->o.alternate_secret;
    if (!proof_holds(&l->shake, h->o.secret, !l->caller, proof) &&
        !(alternate[0] && proof_holds(&l->shake, alternate, !l->caller, proof))) {
        refuse(l, "it has a different peer secret");
        return;
    }
    const char *mismatch = check_cluster_id(l);
    if (mismatch) {
        if (!l->caller)
            prove(l); /* The caller can then report the mismatch instead of a wrong secret. */
        refuse(l, mismatch);
        return;
    }
    if (!l->caller) {
        hello_read(l->shake.caller, &from, &to);
        peer *p = peer_known(h, from);
        if (!p || peer_has_better(p, l)) {
            link_close(l);
            return;
        }
        prove(l);
        if (l->conn.dead)
            return;
        l->peer = p;
        h->strangers--;
    }
    l->stage = LINK_STANDS;
    fc_conn_deadline(&l->conn, now_of(h) + 3 * h->o.election_ms);
    peer_stands(l->peer, l);
}

/* --- bytes -------------------------------------------------------------------------------------------------------- */

/* Bytes used, 0: more are needed. The connection may be closed then. */
static size_t heed(link_t *l, const char *p, size_t n)
{
    if (l->stage != LINK_STANDS) {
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
    int64_t used = frame_read(p, n, &kind, &content);
    if (used < 0 || (used > 0 && !frame_heed(l->peer, kind, content))) {
        refuse(l, "it sent a malformed frame");
        return 0;
    }
    return (size_t)used;
}

static void heed_all(link_t *l)
{
    size_t at = 0, used;
    while (!l->conn.dead && (used = heed(l, l->in.p + at, l->in.len - at)))
        at += used;
    memmove(l->in.p, l->in.p + at, l->in.len - at);
    l->in.len -= at;
    if (!l->in.len)
        fc_grow_reset(&l->in, IN_KEPT);
}

/* error: 0, if he has closed. */
static void note_end(link_t *l, int error)
{
    const char *trouble = fc_conn_trouble(&l->conn);
    if (l->peer && l->stage != LINK_STANDS)
        l->peer->trouble = trouble                  ? trouble
                           : l->stage == LINK_PROOF ? "it rejected the handshake; the peer secrets may differ"
                           : error                  ? strerror(-error)
                                                    : "it closed the connection";
}

static void on_read(fc_conn *c)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    for (int i = 0; i < READS_MAX; i++) {
        if (!fc_grow_room(&l->in, READ_BYTES)) {
            link_close(l);
            return;
        }
        ssize_t n = fc_conn_recv(c, l->in.p + l->in.len, READ_BYTES);
        if (n == -EAGAIN)
            return;
        if (n <= 0) {
            note_end(l, (int)n);
            link_close(l);
            return;
        }
        l->in.len += (size_t)n;
        l->heard_ms = now_of(l->h);
        l->h->stats.bytes_in += (uint64_t)n;
        if (l->stage == LINK_STANDS)
            fc_conn_deadline(c, now_of(l->h) + 3 * l->h->o.election_ms);
        heed_all(l);
        if (c->dead || !c->readable)
            return;
    }
    fc_conn_again(c);
}

/* --- life --------------------------------------------------------------------------------------------------------- */

static void on_room(fc_conn *c)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    if (l->stage == LINK_STANDS)
        copy_give(l->peer);
}

static void on_connected(fc_conn *c)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    l->stage = LINK_HELLO;
    if (hello_write(l->shake.caller, l->h->o.id, l->peer->id, l->h->cluster_id) < 0)
        link_close(l);
    else
        say(l, l->shake.caller, HELLO);
}

static void on_timeout(fc_conn *c)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    if (l->peer)
        l->peer->trouble = "the connection timed out";
    link_close(l);
}

static void on_broken(fc_conn *c, int error)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    note_end(l, error);
    link_close(l);
}

static void on_closed(fc_conn *c)
{
    link_t *l = FC_CONTAINER_OF(c, link_t, conn);
    free(l->in.p);
    free(l);
}

static const fc_conn_ops ops = {.read = on_read,
                                .drain = on_room,
                                .sent = on_room,
                                .connected = on_connected,
                                .timeout = on_timeout,
                                .broken = on_broken,
                                .closed = on_closed};

void link_close(link_t *l)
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
        h->strangers--;
    else if (p->link == l)
        peer_broke(p);
}

/* Before any event of the connection. name: NULL, if it came to us. */
static void join(link_t *l, fc_securer *securer, const char *name)
{
    l->next = l->h->links;
    if (l->next)
        l->next->prev = l;
    l->h->links = l;
    fc_conn_deadline(&l->conn, now_of(l->h) + SHAKE_MS);
    l->conn.out_high = OUT_HIGH;
    l->conn.out_low = OUT_LOW;
    if (securer && securer->secure(securer, &l->conn, name, l->peer ? l->peer->id : 0) < 0)
        link_close(l);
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

static socklen_t socket_address(const fc_addr *addr, struct sockaddr_storage *to)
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

int link_call(peer *p)
{
    link_t *l = link_new(p->h);
    if (!l)
        return -ENOMEM;
    struct sockaddr_storage to;
    socklen_t n = socket_address(&p->addr, &to);
    int error = fc_conn_connect(&l->conn, p->h->loop, (const struct sockaddr *)&to, n, &ops);
    if (error < 0) {
        free(l);
        return error;
    }
    l->caller = true;
    l->peer = p;
    p->link = l;
    char name[FC_ADDR_TEXT_MAX];
    fc_addr_text(&p->addr, name);
    join(l, p->h->o.outgoing, name);
    return 0;
}

void link_make_room(host *h)
{
    link_t *oldest = NULL;
    for (link_t *l = h->links; l; l = l->next)
        oldest = l->peer ? oldest : l;
    if (oldest)
        refuse(oldest, NULL);
}

int link_accept(host *h, int fd)
{
    link_t *l = link_new(h);
    int error = l ? fc_conn_open(&l->conn, h->loop, fd, &ops) : -ENOMEM;
    if (error < 0) {
        free(l);
        return error;
    }
    l->stage = LINK_HELLO;
    h->strangers++;
    join(l, h->o.incoming, NULL);
    return 0;
}
