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

#define MESSAGE_SHARDED_AT 8u
#define MESSAGE_CHANNEL_LENGTH_AT 9u
#define MESSAGE_HEAD_BYTES 13u
#define LENGTH_BYTES 4u         /* Size of the length that precedes each message in a box. */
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
    box->max = UNLIMITED_BYTES;
    if (!fc_grow_reserve(box, LENGTH_BYTES + n))
        fc_out_of_memory(n);
    fc_put32(box->p + box->len, (uint32_t)n);
    box->len += LENGTH_BYTES + n;
    return box->p + box->len - n;
}

/* Returns the message at offset *at of a box, and advances *at. */
static fc_slice next_message(const fc_grow *box, size_t *at)
{
    fc_slice message = {box->p + *at + LENGTH_BYTES, fc_get32(box->p + *at)};
    *at += LENGTH_BYTES + message.n;
    return message;
}

static void remove_prefix(fc_grow *box, size_t n)
{
    if (n == box->len) {
        fc_grow_reset(box, RETAINED_BYTES);
    } else if (n) {
        box->len -= n;
        memmove(box->p, box->p + n, box->len);
    }
}

/* --- sending ------------------------------------------------------------------------------------------------------ */

/* Removes the messages up to `sequence` from the outbox. */
static void confirm(relay *r, uint64_t sequence)
{
    size_t at = 0;
    for (; r->confirmed < sequence && at < r->outbox.len; r->confirmed++)
        next_message(&r->outbox, &at);
    remove_prefix(&r->outbox, at);
}

/* Sends one of this node's messages to the leader or, if this node leads, to all followers. */
static void send_own(shard *sh, uint64_t sequence, fc_slice message)
{
    const relay *r = relay_of(sh);
    uint64_t self = sh->s->settings.id;
    uint64_t leader = replica_of(sh)->leader;
    if (!leader)
        return;
    bool leads = leader == self;
    packet p = {.type = leads ? TO_FOLLOWERS : TO_LEADER,
                .origin = self,
                .epoch = r->sent.epoch,
                .sequence = sequence,
                .confirmed = r->confirmed};
    send_packet(sh->s, leads ? ALL_NODES : leader, p, message);
}

/* Sends the number of the last message, so that the receivers notice a loss and the leader confirms the rest. */
static void probe(shard *sh)
{
    relay *r = relay_of(sh);
    r->unprobed_bytes = 0;
    send_own(sh, r->sent.sequence, (fc_slice){"", 0}); /* A probe is a packet without a message. */
    if (sh->is_leader)                                 /* The leader has passed its own messages on by sending them. */
        confirm(r, r->sent.sequence);
}

/* Sends a Pub/Sub message to the other nodes, and keeps it in the outbox until the leader confirms it. */
void kvs_relay_publish(shard *sh, bool sharded, fc_slice channel, fc_slice text)
{
    relay *r = relay_of(sh);
    size_t n = MESSAGE_HEAD_BYTES + channel.n + text.n;
    char *p = append(&r->outbox, n);
    fc_put64(p, sh->committed); /* Receivers hold the message until they have applied this log index. */
    p[MESSAGE_SHARDED_AT] = sharded;
    fc_put32(p + MESSAGE_CHANNEL_LENGTH_AT, (uint32_t)channel.n);
    char *channel_end = fc_slice_write(p + MESSAGE_HEAD_BYTES, channel);
    fc_slice_write(channel_end, text);
    if (!r->sent.epoch)
        r->sent.epoch = fc_hash_next(&sh->s->rng) | 1; /* The epoch 0 means that nothing has been sent. */
    r->sent.sequence++;
    send_own(sh, r->sent.sequence, (fc_slice){p, n});
    r->unprobed_bytes += n;
    if (r->unprobed_bytes >= PROBE_BYTES)
        probe(sh);
}

void kvs_relay_resend(shard *sh)
{
    const relay *r = relay_of(sh);
    size_t at = 0;
    for (uint64_t sequence = r->confirmed + 1; at < r->outbox.len; sequence++) {
        fc_slice message = next_message(&r->outbox, &at);
        send_own(sh, sequence, message);
    }
}

/* Returns whether publishers should wait for a peer whose send queue is long. They wait for at most one election
 * timeout, so that a stuck peer cannot stop them. */
static bool has_slow_peer(shard *sh)
{
    relay *r = relay_of(sh);
    uint64_t now_ms = fc_loop_now_ms(sh->s->loop);
    bool is_slow = false;
    fc_raft_peer_status peer = {0};
    while (!is_slow && fc_raft_host_next_peer(raft_host(sh->s), peer.id, &peer))
        is_slow = peer.connected && peer.queued_bytes > WINDOW_BYTES;
    if (!is_slow) {
        r->congested_ms = 0;
        return false;
    }
    if (!r->congested_ms)
        r->congested_ms = now_ms;
    return now_ms < r->congested_ms + sh->s->settings.election_ms;
}

bool kvs_relay_is_congested(shard *sh)
{
    return relay_of(sh)->outbox.len > WINDOW_BYTES || (sh->is_leader && has_slow_peer(sh));
}

void kvs_relay_tick(shard *sh)
{
    relay *r = relay_of(sh);
    if (sh->is_cut_off) /* Drop the unconfirmed messages, which would arrive too late to be of use. */
        confirm(r, r->sent.sequence);
    if (r->sent.epoch) /* The epoch is 0 until this node has published a message. */
        probe(sh);
    kvs_relay_deliver(sh);
}

/* --- receiving ---------------------------------------------------------------------------------------------------- */

static void report_loss(shard *sh)
{
    if (!sh->s->stats.subscribers)
        return;
    fc_event_log(FC_EVENT_WARNING, sh->number, "this node has missed Pub/Sub messages, so it closes its subscribers");
    kvs_forward_close_listeners(sh->s, /* also_blocked */ false);
}

static void deliver_message(server *s, fc_slice message)
{
    bool sharded = message.p[MESSAGE_SHARDED_AT];
    fc_slice channel = {message.p + MESSAGE_HEAD_BYTES, fc_get32(message.p + MESSAGE_CHANNEL_LENGTH_AT)};
    fc_slice text = {channel.p + channel.n, message.n - MESSAGE_HEAD_BYTES - channel.n};
    s->pubsub->deliver(s, sharded, channel, text);
}

/* Delivers the messages of the inbox in order, up to the first one that follows a log entry that is not applied yet. */
void kvs_relay_deliver(shard *sh)
{
    fc_grow *inbox = &relay_of(sh)->inbox;
    size_t at = 0;
    while (at < inbox->len) {
        uint64_t follows_index = fc_get64(inbox->p + at + LENGTH_BYTES);
        if (follows_index > sh->committed)
            break;
        fc_slice message = next_message(inbox, &at);
        deliver_message(sh->s, message);
    }
    if (at)
        remove_prefix(inbox, at);
}

/* Queues a relayed message for this node's subscribers. An inbox that has grown too large is discarded first, which
 * counts as a loss. */
static void accept_message(shard *sh, fc_slice message)
{
    fc_grow *inbox = &relay_of(sh)->inbox;
    if (inbox->len > INBOX_BYTES_MAX) {
        remove_prefix(inbox, inbox->len);
        report_loss(sh);
    }
    bool is_valid = message.n >= MESSAGE_HEAD_BYTES &&
                    fc_get32(message.p + MESSAGE_CHANNEL_LENGTH_AT) <= message.n - MESSAGE_HEAD_BYTES;
    if (is_valid && sh->s->stats.subscribers)
        fc_slice_write(append(inbox, message.n), message);
    kvs_relay_deliver(sh);
}

/* Sends a follower's packet to the other followers. A probe is confirmed, unless its sender must slow down. */
static void pass_on(shard *sh, packet p, fc_slice message)
{
    p.type = TO_FOLLOWERS;
    fc_raft_peer_status peer = {0};
    while (fc_raft_host_next_peer(raft_host(sh->s), peer.id, &peer))
        if (peer.id != p.origin)
            send_packet(sh->s, peer.id, p, message);
    bool is_probe = !message.n;
    if (is_probe && !has_slow_peer(sh)) {
        p.type = CONFIRM;
        send_packet(sh->s, p.origin, p, message);
    }
}

/* Handles a message or a probe. `received` is this node's position in the messages of the packet's origin. */
static void on_packet(shard *sh, relay_position *received, packet p, fc_slice message)
{
    bool is_probe = !message.n;
    /* This is the last message that should have arrived before the packet. A probe repeats that message's number. */
    uint64_t predecessor = is_probe ? p.sequence : p.sequence - 1;
    /* The messages up to this number will not be sent again. An origin resends only to the leader, and only the
     * messages that are unconfirmed. */
    uint64_t last_settled = p.type == TO_LEADER ? p.confirmed : predecessor;
    if (received->epoch != p.epoch) { /* This is the first packet of its epoch here, so nothing counts as missed. */
        *received = (relay_position){.epoch = p.epoch, .sequence = last_settled};
    } else if (received->sequence < last_settled) {
        report_loss(sh);
        /* Skip the lost messages. The epoch is set again, because report_loss may have cleared it. */
        *received = (relay_position){.epoch = p.epoch, .sequence = last_settled};
    }
    if (received->sequence < predecessor) { /* There is a gap, which the origin can still fill. */
        if (is_probe) {
            p.type = RESEND;
            send_packet(sh->s, p.origin, p, message);
        }
        return;
    }
    if (p.type == TO_LEADER)
        pass_on(sh, p, message);
    if (received->sequence < p.sequence) { /* Otherwise the packet is a probe or a duplicate. */
        received->sequence = p.sequence;
        accept_message(sh, message);
    }
}

/* Decodes a PEER_RELAY packet, which is another node's message or probe, or a response to this node's. */
void kvs_relay_receive(server *s, fc_slice encoded)
{
    shard *sh = data_shard(s);
    packet p = {0};
    uint64_t *fields[] = FIELDS(p);
    fc_slice message = kvs_peers_read_fields(encoded, fields, FC_ARRAY_LEN(fields));
    if (!message.p || !p.origin || !sh || !sh->forwards || !replica_of(sh)->group)
        return;
    bool is_response = p.type != TO_LEADER && p.type != TO_FOLLOWERS;
    peer_info *peer = is_response ? NULL : kvs_peers_get(s, p.origin);
    if (peer) {
        on_packet(sh, &peer->relayed, p, message);
    } else if (p.epoch == relay_of(sh)->sent.epoch && p.type == CONFIRM) {
        confirm(relay_of(sh), p.sequence);
        kvs_clients_release_held(s); /* Publishers may have been waiting for room in the outbox. */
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
