/* Fan-out of channel messages (fc/shm/channels.h) to the WebSocket clients of one process.
 *
 * Publications are not queued per client. The process reads encoded frames from the shared ring buffer and writes them
 * directly to the subscribers' sockets. A client whose socket is full is "lagging": it keeps its own cursor into the
 * ring and catches up when the socket becomes writable. A slow client therefore costs only the remainder of one frame.
 * If the ring overwrites its cursor (an overrun), the owner decides what to do.
 *
 * Records are delivered in batches of up to 64. Each client gets a bitmask of the records that it should receive, and
 * then all of them in one write, in ring order. Clients with the same mask share the assembled or compressed bytes.
 * Sixteen messages to 5,000 clients thus take 5,000 calls of send(2) instead of 80,000.
 *
 * Direct messages, such as replies (fc_client_send), use a per-client queue. Publications wait until it is empty.
 *
 * A client or a single subscription can have an encoding, which the owner implements. Each record of a batch is
 * converted once per encoding, when the first client needs it. An encoding without WebSocket framing makes the client a
 * stream, such as the body of an HTTP response.
 *
 * Each client belongs to an account, such as its user, which has a share of the connections and of the buffer memory
 * (fc/base/budget.h). Beyond that share, publications wait in the ring, and a client that sends or is sent a direct
 * message is closed with FC_FANOUT_TRY_LATER. Messages of a few kilobytes always pass.
 *
 * Invariants
 *  1. fc_client is embedded in its owner, which must stay allocated until the single call of ops->closed.
 *  2. A subscription receives every record of its topic after its start position once and in order, unless ops->overrun
 *     was called for the client.
 *  3. A long batch yields to the event loop after budget_ns.
 *  4. All calls must come from the loop's thread. Callbacks may close any client, subscribe and unsubscribe, except for
 *     ops->encode, ops->accepts and ops->close_message, which must not call the fan-out. */
#pragma once

#include "fc/base/budget.h"
#include "fc/base/hist.h"
#include "fc/net/conn.h"
#include "fc/proto/ws_reader.h"
#include "fc/shm/channels.h"

typedef struct fc_fanout fc_fanout;
typedef struct fc_client fc_client;
typedef struct fc_client_input fc_client_input;
typedef struct fc_encoding fc_encoding;
typedef struct fc_topic fc_topic;
typedef struct fc_subscription fc_subscription;

#define FC_FANOUT_SLOW 3008u /* Close code for a client that does not read its output. */
#define FC_FANOUT_NO_PONG 3012u
#define FC_FANOUT_TOO_MANY_REQUESTS 3013u /* Close code for a stream whose fc_client_receive backlog is full. */
#define FC_FANOUT_TRY_LATER 1013u

/* Keepalive settings and limits shared by a group of clients. Must outlive those clients. */
typedef struct fc_client_policy {
    uint32_t ping_ms;  /* Ping interval; 0 disables pings. */
    uint32_t pong_ms;  /* Time to wait for a pong; 0 if the client sends none. */
    uint32_t write_ms; /* A client that reads none of its pending output for this long is disconnected. */
    /* Maximum bytes that fc_client_send may queue for one client. Above it, the client is disconnected as too slow. */
    uint32_t queue_max;
    /* Message to use as the ping, because browser scripts cannot see WebSocket Ping frames. The same message from the
     * client counts as the pong. If it is empty, Ping frames are sent instead, which a stream does not support. */
    fc_slice ping;
    fc_encoding *encoding; /* How published messages are sent, or NULL to send them unchanged. */
    /* If set, messages already received from a client are still passed to ops->message after its connection fails. */
    bool reads_to_end;
    uint16_t too_big_code; /* Close code for a message that exceeds message_max; 0 selects the standard code, 1009. */
} fc_client_policy;

/* Settings of a subscription whose messages are filtered or encoded differently from the client's other messages. */
typedef struct fc_custom_delivery {
    fc_encoding *encoding; /* NULL selects the client's encoding. */
    void *filter;          /* The argument for ops->accepts, or NULL to receive every message. */
    uint64_t last_sent;    /* Private: the ring buffer position of the subscription's last message. */
} fc_custom_delivery;

typedef struct fc_fanout_ops {
    /* Handle a complete FC_WS_TEXT or FC_WS_BINARY message, valid during the call. Use fc_client_pause for
     * back-pressure. */
    void (*message)(fc_client *c, int opcode, const char *p, size_t n);
    /* Called when client `c` has lost messages, because the shared ring buffer overwrote them before delivery. Unless
     * the callback closes the client, delivery continues with new messages. */
    void (*overrun)(fc_client *c);
    /* Called when messages of the channel in `slot` were lost or its history was reset. It runs before any further
     * delivery, so that clients that must not miss messages can be unsubscribed. For channels registered with
     * fc_fanout_listen, it is also called when the ring buffer overwrote unread messages. */
    void (*gap)(void *owner, uint32_t slot);
    /* Handle a message on a channel registered with fc_fanout_listen. The bytes are valid during the call. */
    void (*channel_message)(void *owner, uint32_t slot, const char *p, size_t n);
    /* Called when the client's connection has closed, so that the owner can free the client. `code` is the status code
     * in the first Close frame that either side sent, or 1006 if there was none. */
    void (*closed)(fc_client *c, uint16_t code);
    /* Append the payload that represents `message` in an encoding to `out`. `arg` is from fc_fanout_add_encoding.
     * `previous` is the channel's previous message if the encoding uses it and the recipients have it; otherwise it is
     * empty. `is_shared` is false if the result is for a single client that has fallen behind. Returns false on
     * failure, which the recipients experience as an overrun. */
    bool (*encode)(void *arg, fc_slice message, fc_slice previous, bool is_shared, fc_grow *out);
    /* Return whether a subscription with `filter` receives `message`, which is at `position` in the ring buffer. */
    bool (*accepts)(void *owner, void *filter, uint64_t position, fc_slice message);
    /* Append to `out` the last bytes to send to a stream, which take the place of a Close frame. */
    void (*close_message)(fc_client *c, uint16_t code, fc_slice reason, fc_grow *out);
} fc_fanout_ops;

typedef struct fc_fanout_stats {
    uint64_t deliveries; /* Number of published messages delivered to clients. */
    uint64_t sends;      /* Number of socket writes made to deliver published messages. */
    uint64_t bytes;
    uint64_t messages; /* Messages received from clients. */
    uint64_t lagged;   /* Number of times that a client fell behind the published messages. */
    uint64_t overrun;
    uint64_t slow;          /* Number of clients disconnected because they read their messages too slowly. */
    uint64_t ping_timeouts; /* Clients closed for not replying to a ping. */
    /* Number of times that the shared ring buffer overwrote messages before this process read them. */
    uint64_t process_overruns;
    uint32_t clients, lagging, topics, subscriptions;
} fc_fanout_stats;

typedef struct fc_client_options {
    uint32_t message_max; /* Maximum size of a received message, in bytes. */
    fc_account account;
    const fc_client_policy *policy;
    const fc_deflate_params *deflate; /* Negotiated compression parameters, or NULL. */
    fc_transport *transport;          /* TLS state from fc_conn_release, or NULL. The client takes ownership of it. */
    fc_slice response;                /* The HTTP 101 handshake response to send first; empty if it was already sent. */
} fc_client_options;

/* Node of an intrusive list of clients. `next` is NULL while it is unlinked. */
typedef struct fc_client_link {
    struct fc_client_link *next, *prev;
} fc_client_link;

struct fc_client {
    fc_conn conn;
    fc_client_input *input; /* NULL while the client is idle. */
    fc_fanout *fanout;
    const fc_client_policy *policy;
    fc_subscription *subscriptions;
    /* Link in the list of recipients of the current message batch, or in the list of clients that are catching up on
     * older messages. */
    fc_client_link link;
    /* Messages are delivered in batches of up to 64. Bit i is set if this client must receive message i of the current
     * batch. */
    uint64_t due;
    /* Position in the shared ring buffer from which delivery resumes if this client has fallen behind. */
    uint64_t cursor;
    uint64_t ping_at_ms;
    uint64_t progress_at_ms; /* Start of the write timeout: the last write progress, or when output became pending. */
    uint32_t message_max;
    uint32_t charged; /* Bytes of input and output that are charged to `account`. */
    fc_account account;
    uint16_t excess; /* Bytes of small messages that were queued beyond the share since the queue was empty. */
    fc_deflate_params deflate; /* Valid if `decompresses` is set. */
    uint16_t code;
    uint16_t too_big_code; /* Initially that of the policy. The application may change it. */
    bool lagging : 1, missed : 1, pinged : 1, closing : 1, compresses : 1, decompresses : 1, reading : 1;
    /* A write to the client has failed. The connection stays open only until the messages already received from the
     * client have been passed to the application (see reads_to_end). */
    bool broken : 1;
    bool customized : 1; /* A subscription has, or has had, an fc_custom_delivery. */
    uint8_t pongs;       /* Number of pongs of either kind that were received, modulo 256. */
};

/* Create the fan-out that delivers messages from `channels` to this process's clients; call fc_channels_join first.
 * Delivery yields to the loop after `budget_ns`. `owner` is passed to ops->gap and ops->channel_message. Returns NULL
 * and sets errno on failure. */
fc_fanout *fc_fanout_new(fc_loop *loop, fc_channels *channels, const fc_fanout_ops *ops, void *owner,
                         uint64_t budget_ns);
/* Free the fan-out. All clients must be closed. Must not be called from a callback. */
void fc_fanout_free(fc_fanout *f);
const fc_fanout_stats *fc_fanout_stats_of(const fc_fanout *f);
/* Return the budgets of buffered bytes and of clients. They are unlimited until the owner sets their totals. The owner
 * may charge its own buffers to the first, and must consult the second before fc_client_open. */
fc_budget *fc_fanout_memory(fc_fanout *f);
fc_budget *fc_fanout_connections(fc_fanout *f);
/* Record the latency from publication to the last socket write in `cells`, an FC_HIST_LATENCY_US histogram that must
 * outlive the fan-out. */
void fc_fanout_measure(fc_fanout *f, uint64_t *cells);
/* Compress messages of at least `min_bytes` for clients that negotiated it. UINT32_MAX (the default) disables this. */
void fc_fanout_compress(fc_fanout *f, uint32_t min_bytes);
/* Register an encoding, which lives as long as the fan-out. `arg` is passed to ops->encode. `byte0` is the opcode of
 * the encoded messages with FC_WS_FIN, or 0 to send them to streams, without framing. Returns NULL if out of memory. */
fc_encoding *fc_fanout_add_encoding(fc_fanout *f, void *arg, uint8_t byte0, bool uses_previous);

/* Start serving a WebSocket client on socket `fd`, after the upgrade. `rest` holds any bytes already read beyond the
 * handshake. Callbacks run later from the event loop, never during this call. Returns 0 and takes ownership of `fd`, or
 * returns -errno. */
int fc_client_open(fc_client *c, fc_fanout *f, int fd, const fc_client_options *o, const char *rest, size_t rest_len);
/* Move the client to another account. Returns false, and changes nothing, if that has its share of connections. */
bool fc_client_set_account(fc_client *c, fc_account account);
/* Return whether the client's share of memory has room for a message of `n` bytes. */
bool fc_client_has_room(const fc_client *c, size_t n);
/* Send a message to one client. `byte0` is the opcode with FC_WS_FIN. Returns 0, -ENOMEM, or -EPIPE if the client is
 * closing or has exceeded queue_max or its share of memory. */
int fc_client_send(fc_client *c, uint8_t byte0, const char *p, size_t n);
/* Queue a message for a stream client's ops->message, as if the client had sent it over a WebSocket. A stream's own
 * input is discarded. A backlog above queue_max closes the client. Returns 0, -ENOMEM, -EPIPE if the client is closing,
 * or -EINVAL if it is not a stream or if this is called from its ops->message. */
int fc_client_receive(fc_client *c, uint8_t byte0, const char *p, size_t n);
/* Send a WebSocket Close frame and ignore further messages from the client. ops->closed is called once the connection
 * has closed. */
void fc_client_close(fc_client *c, uint16_t code, fc_slice reason);
void fc_client_pause(fc_client *c);
void fc_client_resume(fc_client *c);
/* Record an application-level pong. Returns false if no ping was outstanding. */
bool fc_client_pong(fc_client *c);
/* Ping the client now. If it is alive, c->pongs changes. A WebSocket client gets a Ping frame, which does not affect
 * its keepalive deadline. A stream gets its next keepalive ping early, unless its policy has none. */
void fc_client_probe(fc_client *c);
/* Return whether a live client's pong could be delayed, because its input is paused or it is reading a backlog. */
bool fc_client_is_busy(fc_client *c);

/* Subscribe to a channel and store its current position in *from. Delivery starts only with fc_client_follow. Returns 0
 * or an error code of fc/shm/channels.h. */
int fc_client_subscribe(fc_client *c, fc_slice channel, fc_channels_position *from);
/* Start delivering messages of the subscribed channel in `slot` to the client. `ring` is the position in the shared
 * ring buffer at which reading starts. `offset` is the channel's sequence number of the last message that the client
 * already has, for example from the history; messages up to it are skipped. */
void fc_client_follow(fc_client *c, uint32_t slot, uint64_t ring, uint64_t offset);
/* Apply `custom`, which must outlive the subscription, to the channel in `slot`. Its encoding must be for streams if
 * and only if the client is one. Returns false if the client is not subscribed. */
bool fc_client_customize(fc_client *c, uint32_t slot, fc_custom_delivery *custom);
/* Unsubscribe from the channel in `slot`. Returns false if the client was not subscribed. */
bool fc_client_unsubscribe(fc_client *c, uint32_t slot);
/* Call ops->channel_message for each new message on the channel. Returns 0 or an error code of fc/shm/channels.h. */
int fc_fanout_listen(fc_fanout *f, fc_slice channel, fc_channels_position *where);
/* Stop calling ops->channel_message for the channel in `slot`. May be called from that callback. */
void fc_fanout_unlisten(fc_fanout *f, uint32_t slot);
/* Call `fn` for each subscriber of the channel in `slot`. `fn` may unsubscribe or close that client. */
void fc_fanout_each(fc_fanout *f, uint32_t slot, void (*fn)(fc_client *c, void *arg), void *arg);
/* Return the number of this process's clients that subscribe to the channel in `slot`. */
uint32_t fc_fanout_subscribers(const fc_fanout *f, uint32_t slot);
