/* Peer nodes: reconnection with backoff, keepalives and the send queue. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "fc/base/varint.h"
#include "internal.h"

#define FRAME_BYTES (256u << 10) /* Size at which a batch of Raft messages continues in a new frame. */
#define BACKOFF_MS 20u           /* Initial reconnect backoff, doubled after each attempt. */
/* Maximum reconnect delay. It is short because a node that restarts after a power loss waits only a limited time for a
 * leader to restore its log. */
#define BACKOFF_MAX_MS 750u
#define KEEPALIVE_MS 200u
#define SILENT_MS (5 * KEEPALIVE_MS)
#define OUT_KEPT (64u << 10)
#define FLUSH_BYTES (2u << 20)     /* Bytes that a connection's output queue takes from the event loop's buffer pool. */
#define LARGE_BYTES_MAX (1u << 30) /* Once this much is queued in large messages, further ones count as ordinary. */

/* --- connecting --------------------------------------------------------------------------------------------------- */

/* The node with the lower ID connects, so that each pair has one connection. The other node also tries after a delay,
 * in case the first does not know its address. */
static bool connects_first(const peer *p) { return p->h->o.id < p->id; }

static void schedule_reconnect(peer *p)
{
    host *h = p->h;
    if (!p->addr.is_ip || p->dropped || h->stopped)
        return;
    /* Add jitter, so that nodes do not all reconnect at the same moment. */
    uint64_t pause = p->backoff_ms / 2 + fc_hash_next(&h->rng) % (p->backoff_ms / 2 + 1);
    uint32_t longest = h->o.election_ms < BACKOFF_MAX_MS ? h->o.election_ms : BACKOFF_MAX_MS;
    if (!connects_first(p))
        pause += 2 * longest;
    fc_loop_timer(h->loop, &p->retry, now_of(h) + pause);
    p->backoff_ms = p->backoff_ms ? p->backoff_ms * 2 : BACKOFF_MS;
    if (p->backoff_ms > longest)
        p->backoff_ms = longest;
}

static void on_retry(fc_timer *timer, void *ctx)
{
    peer *p = FC_CONTAINER_OF(timer, peer, retry);
    int error = p->link ? 0 : raft_link_connect(p);
    if (error < 0) {
        p->last_error = strerror(-error);
        schedule_reconnect(p);
    }
}

/* Return whether to keep the peer's existing connection instead of the new one, `l`. A connection that has received
 * nothing for SILENT_MS is replaced, because a peer that loses power leaves its connections half-open. */
bool raft_peer_prefers_existing(const peer *p, const link_t *l)
{
    return p->connected && l->initiator != connects_first(p) && now_of(p->h) < p->link->last_receive_ms + SILENT_MS;
}

/* Make `l` the peer's connection. An older one exists if the peer restarted unnoticed or both nodes connected at
 * once. */
void raft_peer_connected(peer *p, link_t *l)
{
    link_t *before = p->link;
    p->link = l;
    if (before && before != l) {
        raft_link_close(before);
        raft_peer_disconnected(p);
    }
    fc_loop_timer_cancel(p->h->loop, &p->retry);
    fc_event_log(FC_EVENT_INFO, FC_EVENT_NO_GROUP, "connected to node %" PRIu64, p->id);
    p->connected = true;
    p->dropped = false;
    p->last_error = p->logged_error = NULL;
    p->backoff_ms = 0;
    p->since_ms = now_of(p->h);
    p->h->stats.connected++;
}

/* Mark the peer as disconnected, and notify all groups that messages in flight may be lost. */
void raft_peer_disconnected(peer *p)
{
    host *h = p->h;
    if (!p->connected)
        return;
    p->connected = false;
    p->disk = p->announced_disk = FC_RAFT_DISK_HAS_ROOM;
    p->since_ms = now_of(h);
    h->stats.connected--;
    fc_grow_reset(&p->out, OUT_KEPT);
    p->out_at = p->large_bytes = p->parts.len = 0;
    p->has_messages = false;
    raft_snapshot_abort_peer(p);
    for (uint32_t i = 0; i < h->groups.len; i++) {
        group *g = h->groups.all[i];
        fc_raft_unreachable(g->r, p->id);
        raft_group_schedule(g);
    }
}

static void log_disconnect(peer *p)
{
    char ip[FC_ADDR_TEXT_MAX];
    if (p->connected) {
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP, "lost the connection to node %" PRIu64, p->id);
    } else if (p->last_error && p->last_error != p->logged_error) {
        p->logged_error = p->last_error;
        fc_addr_text(&p->addr, ip);
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP, "cannot connect to node %" PRIu64 " at %s port %u: %s", p->id,
                     ip, p->addr.port, p->last_error);
    }
}

void raft_peer_link_closed(peer *p)
{
    if (!p->h->stopped && !p->dropped)
        log_disconnect(p);
    p->link = NULL;
    raft_peer_disconnected(p);
    schedule_reconnect(p);
}

/* --- send queue --------------------------------------------------------------------------------------------------- */

size_t raft_peer_queued_bytes(const peer *p)
{
    return p->out.len - p->out_at + (p->connected ? p->link->conn.out.bytes : 0);
}

static bool has_room(const peer *p, size_t n)
{
    return p->connected && raft_peer_queued_bytes(p) + n <= p->h->o.queue_bytes + p->large_bytes;
}

static void end_messages(peer *p)
{
    if (p->has_messages)
        raft_frame_end(&p->out, p->messages_at);
    p->has_messages = false;
}

/* Queue a Raft message for the peer. The receiver knows both node IDs from the connection, so `from` and `to` are
 * replaced with the placeholder 1, which has a shorter encoding. */
void raft_peer_send(peer *p, group *g, const fc_raft_message *m)
{
    host *h = p->h;
    fc_raft_message brief = *m;
    brief.from = brief.to = 1;
    h->scratch.len = 0;
    bool fits = p->connected && fc_raft_message_write(g->r, &brief, &h->scratch) == 0 &&
                (!raft_peer_queued_bytes(p) || has_room(p, h->scratch.len));
    if (fits && p->has_messages && p->out.len - p->messages_at + h->scratch.len > FRAME_BYTES)
        end_messages(p);
    if (fits && !p->has_messages)
        fits = p->has_messages = raft_frame_begin(&p->out, FRAME_MESSAGES, &p->messages_at);
    if (!fits || !fc_grow_reserve(&p->out, 2 * FC_VARINT64_MAX + h->scratch.len)) {
        h->stats.dropped++;
        return;
    }
    char *at = fc_put_varint(p->out.p + p->out.len, g->number);
    at = fc_put_varint(at, h->scratch.len);
    p->out.len = (size_t)(at - p->out.p);
    fc_grow_add(&p->out, h->scratch.p, h->scratch.len);
    h->stats.messages_out++;
    raft_host_schedule(h);
}

bool raft_peer_write(peer *p, uint8_t kind, const uint64_t *fields, uint32_t count, fc_slice rest)
{
    end_messages(p);
    raft_host_schedule(p->h);
    return has_room(p, rest.n) && raft_frame_write(&p->out, kind, fields, count, rest);
}

/* Queue all parts of an application message, or none. */
static void send_application(peer *p, fc_slice text)
{
    size_t at = 0, bytes = text.n + (text.n / FRAME_BYTES + 1) * (FRAME_HEAD + FC_VARINT64_MAX);
    bool is_large = text.n > FLUSH_BYTES && p->large_bytes < LARGE_BYTES_MAX;
    if (!has_room(p, is_large ? 0 : bytes) || !fc_grow_reserve(&p->out, bytes))
        return;
    p->large_bytes += is_large ? bytes : 0;
    do {
        fc_slice part;
        uint64_t flags = fc_part_take(text, &at, FRAME_BYTES, &part);
        raft_peer_write(p, FRAME_APPLICATION, &flags, 1, part);
    } while (at < text.n);
}

void fc_raft_host_send(host *h, uint64_t to, fc_slice text)
{
    for (uint32_t i = 0; i < h->peers.len; i++) {
        peer *p = h->peers.all[i];
        if (!to || p->id == to)
            send_application(p, text);
    }
}

/* Report a change of this node's disk status. The report precedes the acknowledgement of the first entry in the WAL's
 * reserved space, so the leader can stop accepting writes before that space is used up. */
static void announce_disk_status(peer *p)
{
    fc_raft_disk_state state = p->h->owner_disk;
    if (p->h->full && state == FC_RAFT_DISK_HAS_ROOM)
        state = FC_RAFT_DISK_FULL;
    if (p->connected && p->announced_disk != state &&
        raft_peer_write(p, FRAME_DISK_STATUS, (uint64_t[]){state}, 1, (fc_slice){"", 0}))
        p->announced_disk = state;
}

void raft_peer_flush(peer *p)
{
    announce_disk_status(p);
    end_messages(p);
    if (!p->connected || !p->out.len || p->link->conn.out.bytes >= FLUSH_BYTES)
        return;
    link_t *l = p->link;
    size_t left = p->out.len - p->out_at, n = left < FLUSH_BYTES ? left : FLUSH_BYTES;
    p->h->stats.frames_out++;
    p->h->stats.bytes_out += n;
    bool fits = fc_conn_write_copy(&l->conn, p->out.p + p->out_at, n) == 0;
    p->out_at += n;
    left -= n;
    if (!left) {
        fc_grow_reset(&p->out, OUT_KEPT);
        p->out_at = p->large_bytes = 0;
    } else {
        raft_host_schedule(p->h);
    }
    if (p->out_at / 4 > left) {
        memmove(p->out.p, p->out.p + p->out_at, left);
        p->out.len = left;
        p->out_at = 0;
    }
    if (fits)
        raft_link_flush(l);
    else
        raft_link_close(l); /* A partial frame may have been queued, which would corrupt the stream. */
}

/* Send a keepalive if one is due, and continue any snapshot transfer. The peer closes a connection that is idle for
 * three election timeouts. Its timeout may be shorter than this node's, so the keepalive interval is a constant and not
 * derived from the local setting. */
void raft_peer_tick(peer *p)
{
    host *h = p->h;
    if (!p->parts.len)
        fc_grow_reset(&p->parts, 0);
    if (!p->connected)
        return;
    if (now_of(h) >= p->link->last_send_ms + KEEPALIVE_MS)
        raft_peer_write(p, FRAME_MESSAGES, NULL, 0, (fc_slice){0});
    raft_snapshot_tick(p);
}

/* --- lifecycle ---------------------------------------------------------------------------------------------------- */

peer *raft_peer_get_or_create(host *h, uint64_t id)
{
    peer *p = raft_id_map_find(&h->peers, id);
    if (p || h->peers.len >= h->o.peers_max || !(p = calloc(1, sizeof *p)))
        return p;
    *p = (peer){.id = id, .h = h, .retry.fn = on_retry, .since_ms = now_of(h)};
    fc_grow_init(&p->out, SIZE_MAX);
    fc_grow_init(&p->parts, UINT32_MAX);
    if (raft_id_map_add(&h->peers, p) == 0)
        return p;
    free(p);
    return NULL;
}

void raft_peer_free(peer *p)
{
    free(p->out.p);
    free(p->parts.p);
    free(p);
}

int fc_raft_host_peer(host *h, uint64_t id, const fc_addr *addr)
{
    if (!id || id == h->o.id)
        return -EINVAL;
    peer *p = raft_peer_get_or_create(h, id);
    if (!p)
        return h->peers.len >= h->o.peers_max ? -ENOSPC : -ENOMEM;
    bool moved = memcmp(p->addr.ip, addr->ip, sizeof addr->ip) != 0 || p->addr.port != addr->port;
    p->addr = *addr;
    p->dropped = false;
    if (p->connected || (p->link && !moved))
        return 0;
    p->backoff_ms = 0;
    if (p->link)
        raft_link_close(p->link); /* Abort the attempt to connect to the old address. */
    else
        schedule_reconnect(p);
    return 0;
}

void fc_raft_host_drop_peer(host *h, uint64_t id)
{
    peer *p = raft_id_map_find(&h->peers, id);
    if (!p)
        return;
    p->dropped = true;
    if (p->link)
        raft_link_close(p->link);
    fc_loop_timer_cancel(h->loop, &p->retry);
    raft_host_schedule(h); /* Free the peer later, because one of its frames may still be being processed. */
}

bool fc_raft_host_next_peer(const host *h, uint64_t after, fc_raft_peer_status *status)
{
    const peer *p = raft_id_map_next(&h->peers, after);
    if (!p)
        return false;
    *status = (fc_raft_peer_status){.id = p->id,
                                    .addr = p->addr,
                                    .connected = p->connected,
                                    .since_ms = now_of(h) - p->since_ms,
                                    .queued_bytes = raft_peer_queued_bytes(p),
                                    .last_error = p->last_error};
    return true;
}
