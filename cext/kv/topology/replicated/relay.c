/* The relay of Pub/Sub messages (relay.h).
 *
 * A PEER_RELAY packet has the fields of `packet` as varints, and then a message, unless it is a probe or a response. A
 * message has the log index that it follows (8 bytes), a byte that is 1 for SPUBLISH, the channel's length (4 bytes),
 * the channel and the text. The outbox and the inbox hold messages, each after its length (4 bytes). */
#include <stdlib.h>
#include <string.h>

#include "fc/base/event.h"
#include "forward.h"
#include "kv/core/server.h"
#include "relay.h"

#define MESSAGE_HEAD_BYTES 13u
#define WINDOW_BYTES (4u << 20) /* Publishers wait while an outbox or a send queue is longer. */
#define PROBE_BYTES (WINDOW_BYTES / 8)
#define INBOX_BYTES_MAX (64u << 20)
#define RETAINED_BYTES 65536u

typedef enum packet_type {
    TO_LEADER,    /* A message, or a probe that asks whether the messages up to `sequence` have arrived. */
    TO_FOLLOWERS, /* The same, as the leader passes it on. */
    CONFIRM,      /* The leader has passed on the messages up to `sequence`. */
    RESEND,
} packet_type;

typedef struct packet {
    uint64_t type, origin, epoch, sequence;
    uint64_t confirmed; /* TO_LEADER: the origin can send only the messages after this one again. */
} packet;
#define FIELDS(p) {&(p).type, &(p).origin, &(p).epoch, &(p).sequence, &(p).confirmed}

static void send_packet(server *s, uint64_t to, packet p, fc_slice message)
{
    uint64_t *fields[] = FIELDS(p);
    kvs_peers_send_fields(s, PEER_RELAY, to, fields, FC_ARRAY_LEN(fields), message);
}

/* Adds room for a message of `n` bytes to a box, and returns it. */
static char *append(fc_grow *box, size_t n)
{
    box->max = SIZE_MAX / 2;
    if (!fc_grow_reserve(box, 4 + n))
        fc_out_of_memory(n);
    fc_put32(box->p + box->len, (uint32_t)n);
    box->len += 4 + n;
    return box->p + box->len - n;
}

/* Returns the message at offset *at of a box, and advances *at. */
static fc_slice next_message(const fc_grow *box, size_t *at)
{
    fc_slice message = {box->p + *at + 4, fc_get32(box->p + *at)};
    *at += 4 + message.n;
    return message;
}

static void remove_prefix(fc_grow *box, size_t n)
{
    if (n == box->len)
        fc_grow_reset(box, RETAINED_BYTES);
    else if (n)
        memmove(box->p, box->p + n, box->len -= n);
}

/* --- sending ------------------------------------------------------------------------------------------------------ */

static void confirm(relay *r, uint64_t sequence)
{
    size_t at = 0;
    for (; r->confirmed < sequence && at < r->outbox.len; r->confirmed++)
        next_message(&r->outbox, &at);
    remove_prefix(&r->outbox, at);
}

static void send_own(shard *sh, uint64_t sequence, fc_slice message)
{
    const relay *r = relay_of(sh);
    uint64_t self = sh->s->settings.id, leader = replica_of(sh)->leader;
    packet p = {leader == self ? TO_FOLLOWERS : TO_LEADER, self, r->sent.epoch, sequence, r->confirmed};
    if (leader)
        send_packet(sh->s, leader == self ? 0 : leader, p, message);
}

static void probe(shard *sh)
{
    relay *r = relay_of(sh);
    r->unprobed_bytes = 0;
    send_own(sh, r->sent.sequence, (fc_slice){"", 0});
    if (sh->is_leader)
        confirm(r, r->sent.sequence);
}

void kvs_relay_publish(shard *sh, bool sharded, fc_slice channel, fc_slice text)
{
    relay *r = relay_of(sh);
    size_t n = MESSAGE_HEAD_BYTES + channel.n + text.n;
    char *p = append(&r->outbox, n);
    fc_put64(p, sh->committed);
    p[8] = sharded;
    fc_put32(p + 9, (uint32_t)channel.n);
    fc_slice_write(fc_slice_write(p + MESSAGE_HEAD_BYTES, channel), text);
    if (!r->sent.epoch)
        r->sent.epoch = fc_hash_next(&sh->s->rng) | 1;
    send_own(sh, ++r->sent.sequence, (fc_slice){p, n});
    if ((r->unprobed_bytes += n) >= PROBE_BYTES)
        probe(sh);
}

void kvs_relay_resend(shard *sh)
{
    const relay *r = relay_of(sh);
    uint64_t sequence = r->confirmed;
    for (size_t at = 0; at < r->outbox.len;)
        send_own(sh, ++sequence, next_message(&r->outbox, &at));
}

/* Returns whether a peer lags behind. One that has not caught up within an election timeout delays nobody any more. */
static bool has_slow_peer(shard *sh)
{
    relay *r = relay_of(sh);
    uint64_t now_ms = fc_loop_now_ms(sh->s->loop);
    bool is_slow = false;
    for (fc_raft_peer_status p = {0}; !is_slow && fc_raft_host_next_peer(raft_host(sh->s), p.id, &p);)
        is_slow = p.connected && p.queued_bytes > WINDOW_BYTES;
    r->congested_ms = !is_slow ? 0 : r->congested_ms ? r->congested_ms : now_ms;
    return is_slow && now_ms < r->congested_ms + sh->s->settings.election_ms;
}

bool kvs_relay_is_congested(shard *sh)
{
    return relay_of(sh)->outbox.len > WINDOW_BYTES || (sh->is_leader && has_slow_peer(sh));
}

void kvs_relay_tick(shard *sh)
{
    relay *r = relay_of(sh);
    if (sh->is_cut_off) /* They would arrive too late to be of use. */
        confirm(r, r->sent.sequence);
    if (r->sent.epoch)
        probe(sh);
    kvs_relay_deliver(sh);
}

/* --- receiving ---------------------------------------------------------------------------------------------------- */

static void report_loss(shard *sh)
{
    if (!sh->s->stats.subscribers)
        return;
    fc_event_log(FC_EVENT_WARNING, sh->number, "this node has missed Pub/Sub messages, so it closes its subscribers");
    kvs_forward_close_listeners(sh->s, false);
}

void kvs_relay_deliver(shard *sh)
{
    fc_grow *inbox = &relay_of(sh)->inbox;
    size_t at = 0;
    while (at < inbox->len && fc_get64(inbox->p + at + 4) <= sh->committed) {
        fc_slice message = next_message(inbox, &at),
                 channel = {message.p + MESSAGE_HEAD_BYTES, fc_get32(message.p + 9)};
        sh->s->pubsub->deliver(sh->s, message.p[8], channel,
                               (fc_slice){channel.p + channel.n, message.n - MESSAGE_HEAD_BYTES - channel.n});
    }
    if (at)
        remove_prefix(inbox, at);
}

static void accept_message(shard *sh, fc_slice message)
{
    fc_grow *inbox = &relay_of(sh)->inbox;
    if (inbox->len > INBOX_BYTES_MAX) {
        remove_prefix(inbox, inbox->len);
        report_loss(sh);
    }
    bool is_valid = message.n >= MESSAGE_HEAD_BYTES && fc_get32(message.p + 9) <= message.n - MESSAGE_HEAD_BYTES;
    if (is_valid && sh->s->stats.subscribers)
        fc_slice_write(append(inbox, message.n), message);
    kvs_relay_deliver(sh);
}

static void pass_on(shard *sh, packet p, fc_slice message)
{
    p.type = TO_FOLLOWERS;
    for (fc_raft_peer_status peer = {0}; fc_raft_host_next_peer(raft_host(sh->s), peer.id, &peer);)
        if (peer.id != p.origin)
            send_packet(sh->s, peer.id, p, message);
    p.type = CONFIRM;
    if (!message.n && !has_slow_peer(sh))
        send_packet(sh->s, p.origin, p, message);
}

static void on_packet(shard *sh, relay_position *received, packet p, fc_slice message)
{
    uint64_t previous = p.sequence - (message.n > 0);
    uint64_t final = p.type == TO_LEADER ? p.confirmed : previous; /* Messages up to here will not be sent again. */
    bool is_new = received->epoch != p.epoch;
    if (!is_new && received->sequence < final)
        report_loss(sh);
    *received = (relay_position){p.epoch, is_new || received->sequence < final ? final : received->sequence};
    if (received->sequence < previous) {
        p.type = RESEND;
        if (!message.n)
            send_packet(sh->s, p.origin, p, message);
        return;
    }
    if (p.type == TO_LEADER)
        pass_on(sh, p, message);
    if (received->sequence < p.sequence) {
        received->sequence = p.sequence;
        accept_message(sh, message);
    }
}

void kvs_relay_receive(server *s, fc_slice text)
{
    shard *sh = data_shard(s);
    packet p = {0};
    uint64_t *fields[] = FIELDS(p);
    fc_slice message = kvs_peers_read_fields(text, fields, FC_ARRAY_LEN(fields));
    if (!message.p || !p.origin || !sh || !sh->forwards || !replica_of(sh)->group)
        return;
    peer_info *peer = p.type <= TO_FOLLOWERS ? kvs_peers_get(s, p.origin) : NULL;
    if (peer) {
        on_packet(sh, &peer->relayed, p, message);
    } else if (p.epoch == relay_of(sh)->sent.epoch && p.type == CONFIRM) {
        confirm(relay_of(sh), p.sequence);
        kvs_clients_release_held(s);
    } else if (p.type == RESEND) {
        kvs_relay_resend(sh);
    }
}

static void free_boxes(shard *sh)
{
    free(relay_of(sh)->outbox.p);
    free(relay_of(sh)->inbox.p);
}

feature kvs_relay_feature = {
    .shard_bytes = sizeof(relay),
    .shard_removed = free_boxes,
};
