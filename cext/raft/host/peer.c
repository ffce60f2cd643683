/* Another node: how it is reached, and what waits for it. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "fc/base/varint.h"
#include "internal.h"

#define FRAME_BYTES (256u << 10) /* of messages; then another begins */
#define PAUSE_MS 20u             /* before the second attempt; twice as long before each next */
#define PAUSE_MAX_MS 750u        /* A node that has lost power waits for its peers by its own timeout, not by theirs. */
#define KEEPALIVE_MS 200u
#define SILENT_MS (5 * KEEPALIVE_MS)
#define OUT_KEPT (64u << 10)

/* --- connecting --------------------------------------------------------------------------------------------------- */

/* The one with the smaller id calls, so that there is one connection. The other does when he has waited in vain:
 * perhaps nobody has said where he is. */
static bool calls_first(const peer *p) { return p->h->o.id < p->id; }

static void call_later(peer *p)
{
    host *h = p->h;
    if (!p->addr.is_ip || p->dropped || h->stopped)
        return;
    /* Those who lost the same node do not come back to it at the same moment. */
    uint64_t pause = p->pause_ms / 2 + fc_hash_next(&h->chance) % (p->pause_ms / 2 + 1);
    uint32_t longest = h->o.election_ms < PAUSE_MAX_MS ? h->o.election_ms : PAUSE_MAX_MS;
    if (!calls_first(p))
        pause += 2 * longest;
    fc_loop_timer(h->loop, &p->retry, now_of(h) + pause);
    p->pause_ms = p->pause_ms ? p->pause_ms * 2 : PAUSE_MS;
    if (p->pause_ms > longest)
        p->pause_ms = longest;
}

static void on_retry(fc_timer *timer, void *ctx)
{
    (void)ctx;
    peer *p = FC_CONTAINER_OF(timer, peer, retry);
    int error = p->link ? 0 : link_call(p);
    if (error < 0) {
        p->trouble = strerror(-error);
        call_later(p);
    }
}

/* A silent connection is not better: the peer may have lost power, which closes nothing. */
bool peer_has_better(const peer *p, const link_t *l)
{
    return p->stands && l->caller != calls_first(p) && now_of(p->h) < p->link->heard_ms + SILENT_MS;
}

/* If there is another connection he has begun anew, and we had not noticed that he was gone; or both have called. */
void peer_stands(peer *p, link_t *l)
{
    link_t *before = p->link;
    p->link = l;
    if (before && before != l) {
        link_close(before);
        peer_lost(p);
    }
    fc_loop_timer_cancel(p->h->loop, &p->retry);
    fc_event_log(FC_EVENT_INFO, FC_EVENT_NO_GROUP, "connected to node %" PRIu64, p->id);
    p->stands = true;
    p->dropped = false;
    p->trouble = p->logged_trouble = NULL;
    p->pause_ms = 0;
    p->since_ms = now_of(p->h);
    p->h->stats.connected++;
}

/* What was on its way to him may be lost. */
void peer_lost(peer *p)
{
    host *h = p->h;
    if (!p->stands)
        return;
    p->stands = false;
    p->since_ms = now_of(h);
    h->stats.connected--;
    p->out.len = 0;
    p->has_messages = false;
    copy_give_up(p);
    for (uint32_t i = 0; i < h->groups.len; i++) {
        group *g = h->groups.all[i];
        fc_raft_unreachable(g->r, p->id);
        group_busy(g);
    }
}

static void log_disconnect(peer *p)
{
    char ip[FC_ADDR_TEXT_MAX];
    if (p->stands) {
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP, "lost the connection to node %" PRIu64, p->id);
    } else if (p->trouble && p->trouble != p->logged_trouble) {
        p->logged_trouble = p->trouble;
        fc_addr_text(&p->addr, ip);
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP, "cannot connect to node %" PRIu64 " at %s port %u: %s", p->id,
                     ip, p->addr.port, p->trouble);
    }
}

void peer_broke(peer *p)
{
    if (!p->h->stopped && !p->dropped)
        log_disconnect(p);
    p->link = NULL;
    peer_lost(p);
    call_later(p);
}

/* --- what waits for him ------------------------------------------------------------------------------------------- */

size_t peer_waiting(const peer *p) { return p->out.len + (p->stands ? p->link->conn.out.bytes : 0); }

static void end_messages(peer *p)
{
    if (p->has_messages)
        frame_end(&p->out, p->messages_at);
    p->has_messages = false;
}

/* Ids are left out, as the connection knows them: 1 stands for both, in one byte. */
void peer_say(peer *p, group *g, const fc_raft_message *m)
{
    host *h = p->h;
    fc_raft_message brief = *m;
    brief.from = brief.to = 1;
    h->text.len = 0;
    bool fits = p->stands && fc_raft_message_write(g->r, &brief, &h->text) == 0 &&
                (!peer_waiting(p) || peer_waiting(p) + h->text.len <= h->o.queue_bytes);
    if (fits && p->has_messages && p->out.len - p->messages_at + h->text.len > FRAME_BYTES)
        end_messages(p);
    if (fits && !p->has_messages)
        fits = p->has_messages = frame_begin(&p->out, FRAME_MESSAGES, &p->messages_at);
    if (!fits || !fc_grow_room(&p->out, 2 * FC_VARINT64_MAX + h->text.len)) {
        h->stats.dropped++;
        return;
    }
    char *at = fc_put_varint(p->out.p + p->out.len, g->number);
    at = fc_put_varint(at, h->text.len);
    p->out.len = (size_t)(at - p->out.p);
    fc_grow_add(&p->out, h->text.p, h->text.len);
    h->stats.messages_out++;
    host_turn(h);
}

bool peer_write(peer *p, uint8_t kind, const uint64_t *numbers, uint32_t count, fc_slice rest)
{
    end_messages(p);
    host_turn(p->h);
    return p->stands && peer_waiting(p) + rest.n <= p->h->o.queue_bytes &&
           frame_write(&p->out, kind, numbers, count, rest);
}

void fc_raft_host_tell(host *h, uint64_t to, fc_slice text)
{
    if (text.n > FRAME_MAX)
        return;
    for (uint32_t i = 0; i < h->peers.len; i++) {
        peer *p = h->peers.all[i];
        if (p->stands && (!to || p->id == to))
            peer_write(p, FRAME_TEXT, NULL, 0, text);
    }
}

void peer_flush(peer *p)
{
    end_messages(p);
    if (!p->stands || !p->out.len)
        return;
    link_t *l = p->link;
    p->h->stats.frames_out++;
    p->h->stats.bytes_out += p->out.len;
    bool fits = fc_conn_write_copy(&l->conn, p->out.p, p->out.len) == 0;
    fc_grow_reset(&p->out, OUT_KEPT);
    if (fits)
        link_flush(l);
    else
        link_close(l); /* half a frame may be queued */
}

/* The peer closes a connection that is silent for three of its own election timeouts, which may be shorter than this
 * node's. The keepalive interval is therefore a constant. */
void peer_tick(peer *p)
{
    host *h = p->h;
    if (!p->stands)
        return;
    if (now_of(h) >= p->link->said_ms + KEEPALIVE_MS)
        peer_write(p, FRAME_MESSAGES, NULL, 0, (fc_slice){0});
    copy_tick(p);
}

/* --- life --------------------------------------------------------------------------------------------------------- */

peer *peer_known(host *h, uint64_t id)
{
    peer *p = directory_find(&h->peers, id);
    if (p || h->peers.len >= h->o.peers_max || !(p = calloc(1, sizeof *p)))
        return p;
    *p = (peer){.id = id, .h = h, .retry.fn = on_retry, .since_ms = now_of(h)};
    fc_grow_init(&p->out, SIZE_MAX);
    if (directory_add(&h->peers, p) == 0)
        return p;
    free(p);
    return NULL;
}

void peer_free(peer *p)
{
    free(p->out.p);
    free(p);
}

int fc_raft_host_peer(host *h, uint64_t id, const fc_addr *addr)
{
    if (!id || id == h->o.id)
        return -EINVAL;
    peer *p = peer_known(h, id);
    if (!p)
        return h->peers.len >= h->o.peers_max ? -ENOSPC : -ENOMEM;
    bool moved = memcmp(p->addr.ip, addr->ip, sizeof addr->ip) != 0 || p->addr.port != addr->port;
    p->addr = *addr;
    p->dropped = false;
    if (p->stands || (p->link && !moved))
        return 0;
    p->pause_ms = 0;
    if (p->link)
        link_close(p->link); /* it was being made to where he is no more */
    else
        call_later(p);
    return 0;
}

void fc_raft_host_drop_peer(host *h, uint64_t id)
{
    peer *p = directory_find(&h->peers, id);
    if (!p)
        return;
    p->dropped = true;
    if (p->link)
        link_close(p->link);
    fc_loop_timer_cancel(h->loop, &p->retry);
    host_turn(h); /* which frees it: we may be inside something it said */
}

bool fc_raft_host_next_peer(const host *h, uint64_t after, fc_raft_peer_status *status)
{
    const peer *p = directory_after(&h->peers, after);
    if (!p)
        return false;
    *status = (fc_raft_peer_status){.id = p->id,
                                    .addr = p->addr,
                                    .connected = p->stands,
                                    .since_ms = now_of(h) - p->since_ms,
                                    .waiting = peer_waiting(p),
                                    .copying = p->giving.g ? p->giving.g->number : 0,
                                    .copied = p->giving.taken,
                                    .trouble = p->trouble};
    return true;
}
