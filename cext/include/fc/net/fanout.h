/* fc/net/fanout.h - the WebSocket clients of one process, and what they subscribe to (fc/shm/channels.h).
 *
 * There is no queue for a client. The process follows the ring of finished frames and sends each client what is his,
 * straight from what it has read. Who cannot take it is left with a position in the ring (he lags) and goes on from
 * there by himself once his socket has room; the cost of a client who does not read is the rest of one frame. When the
 * ring has come round and overtaken him, his owner decides.
 *
 * What is new is handled in turns of up to 64 records. A turn is first matched with topics and clients: a client gets a
 * word with a bit for each record he is due. Then each client is sent his records in one piece: all with the same word
 * get the same bytes, which are put together (or compressed) once. So sixteen messages to 5,000 clients are 5,000 calls
 * of send(2) and not 80,000, and the order of the ring is kept for everybody.
 *
 * Beside that, a client has a queue of its own for what is said to him alone (replies): fc_client_send. What he is due
 * from the ring waits until it is empty.
 *
 * Invariants
 *  1. fc_client is embedded in its owner, whose memory stays until ops->closed, which is called once.
 *  2. A subscription gets each record of its topic behind the position it began with once and in order, unless
 *     ops->overtaken has been called for the client.
 *  3. A long turn is interrupted after budget_ns, so that others on the loop get theirs.
 *  4. Everything belongs to the loop's thread. Callbacks may close any client, subscribe and unsubscribe.
 */
#ifndef FC_NET_FANOUT_H
#define FC_NET_FANOUT_H

#include "fc/base/hist.h"
#include "fc/net/conn.h"
#include "fc/proto/ws_reader.h"
#include "fc/shm/channels.h"

typedef struct fc_fanout fc_fanout;
typedef struct fc_client fc_client;
typedef struct fc_topic fc_topic;
typedef struct fc_subscription fc_subscription;

#define FC_FANOUT_SLOW 3008u /* close codes of our own making: does not read */
#define FC_FANOUT_NO_PONG 3012u
#define FC_FANOUT_TRY_LATER 1013u

/* How a kind of clients is kept alive. Outlives its clients. */
typedef struct fc_client_manner {
    uint32_t ping_ms;   /* between pings; 0: none are sent */
    uint32_t pong_ms;   /* for the answer */
    uint32_t write_ms;  /* a client who takes nothing for so long is too slow */
    uint32_t queue_max; /* and so is one who has so many bytes to take that were said to him alone */
    /* A text message instead of a Ping frame, for browsers, whose scripts cannot see those; its answer is the same
     * text. */
    fc_slice ping; /* empty: Ping frames */
    /* Total bytes of this process's incomplete messages of more than 64 KB; 0: no limit. Beyond it, the sender of the
     * oldest one is closed with FC_FANOUT_TRY_LATER if that is older than write_ms, or else the sender of the newest.
     */
    uint64_t incomplete_max;
    /* After a reset or a failed write, still deliver the messages that have arrived, and only then close. */
    bool reads_to_end;
} fc_client_manner;

typedef struct fc_fanout_ops {
    /* A whole message (FC_WS_TEXT, FC_WS_BINARY), valid during the call; to have no more for now: fc_client_pause. */
    void (*message)(fc_client *c, int opcode, const char *p, size_t n);
    /* The ring has overtaken him, or his process. He goes on with what comes from now on, unless he is closed. */
    void (*overtaken)(fc_client *c);
    /* Something is missing between what subscribers of this channel got and what comes next, or it began a new epoch.
     * Called before they get any more: who must not miss anything is unsubscribed here. Also for what the process
     * itself listens to, when the ring has overtaken it. */
    void (*gap)(void *owner, uint32_t slot);
    /* A message to a channel that this process itself listens to (fc_fanout_listen); valid during the call. */
    void (*heard)(void *owner, uint32_t slot, const char *p, size_t n);
    /* Over; the memory may go. code: what the client said, or 1006, or why we closed. */
    void (*closed)(fc_client *c, uint16_t code);
} fc_fanout_ops;

typedef struct fc_fanout_stats {
    uint64_t deliveries; /* records sent to clients */
    uint64_t sends;      /* calls of the kernel for them */
    uint64_t bytes;
    uint64_t messages; /* received */
    uint64_t lagged;   /* times that a client could not take all */
    uint64_t overtaken;
    uint64_t slow;   /* closed for taking nothing */
    uint64_t silent; /* closed for not answering a ping */
    uint64_t lost;   /* times that this process was overtaken by the ring */
    uint32_t clients, lagging, topics, subscriptions;
} fc_fanout_stats;

typedef struct fc_client_options {
    uint32_t message_max; /* bytes of a message received */
    const fc_client_manner *manner;
    const fc_deflate_params *deflate; /* what was negotiated, or NULL */
    fc_transport *transport;          /* from fc_conn_release, or NULL; taken over with the descriptor */
    fc_slice response;                /* the HTTP response of the handshake, if it is still to be sent */
} fc_client_options;

/* In a line of clients; next is NULL outside. */
typedef struct fc_place {
    struct fc_place *next, *prev;
} fc_place;

struct fc_client {
    fc_conn conn;
    fc_ws_reader reader;
    fc_fanout *fanout;
    const fc_client_manner *manner;
    fc_subscription *subscriptions;
    fc_place place;  /* among those who are due something of this turn, or who go on soon */
    uint64_t due;    /* records of this turn */
    uint64_t cursor; /* lagging: from here on */
    uint64_t ping_at_ms;
    uint64_t taken_at_ms; /* when he last took anything, or began to be offered it */
    char *rest;           /* received, and not read since he was paused */
    uint32_t rest_len, rest_at;
    fc_place incomplete; /* in the fan-out's list while incomplete_bytes is not 0 */
    uint64_t incomplete_since_ms;
    uint32_t incomplete_bytes;
    uint16_t code;
    bool lagging, missed, pinged, closing, packs, reading;
    bool broken; /* Nothing can be sent, but the remaining input is being delivered (reads_to_end). */
};

/* owner: for ops->gap. NULL with errno set. REQUIRES: fc_channels_join. */
fc_fanout *fc_fanout_new(fc_loop *loop, fc_channels *channels, const fc_fanout_ops *ops, void *owner,
                         uint64_t budget_ns);
/* REQUIRES: no client is left, and not from a callback. */
void fc_fanout_free(fc_fanout *f);
const fc_fanout_stats *fc_fanout_stats_of(const fc_fanout *f);
/* Cells of FC_HIST_LATENCY_US, which outlive it: from publishing a record to the last of its subscribers' sockets. */
void fc_fanout_measure(fc_fanout *f, uint64_t *cells);
/* Messages of at least so many bytes are compressed for clients who agreed to it; UINT32_MAX: none (the default). */
void fc_fanout_compress(fc_fanout *f, uint32_t min_bytes);

/* Take a connected socket after the handshake, and what was read behind it: no callback before the loop runs. 0 or
 * -errno; the descriptor is taken on success. */
int fc_client_open(fc_client *c, fc_fanout *f, int fd, const fc_client_options *o, const char *rest, size_t rest_len);
/* A message for him alone; byte0 with FC_WS_FIN. 0, or -errno: he is closing, or closed for being slow. */
int fc_client_send(fc_client *c, uint8_t byte0, const char *p, size_t n);
/* Say so and close; ops->closed follows. Nothing is received any more. */
void fc_client_close(fc_client *c, uint16_t code, fc_slice reason);
void fc_client_pause(fc_client *c);
void fc_client_resume(fc_client *c);
/* He has answered the ping in another way. False: there was none to answer. */
bool fc_client_pong(fc_client *c);

/* Subscribe. `from`: where the channel stands; what comes behind it is kept for him until he is told so and follows. 0,
 * or an error of fc/shm/channels.h. */
int fc_client_enter(fc_client *c, fc_slice channel, fc_channels_position *from);
/* He gets what lies behind this place of the ring, but for records up to that offset: he has them from the history. */
void fc_client_follow(fc_client *c, uint32_t slot, uint64_t ring, uint64_t offset);
/* False: he was not subscribed. */
bool fc_client_exit(fc_client *c, uint32_t slot);
/* ops->heard is called for each message to this channel from now on. 0 or an error of fc/shm/channels.h. */
int fc_fanout_listen(fc_fanout *f, fc_slice channel, fc_channels_position *where);
/* Until here. Allowed in ops->heard. */
void fc_fanout_unlisten(fc_fanout *f, uint32_t slot);
/* Calls fn for each client subscribed to it; it may unsubscribe or close him. */
void fc_fanout_each(fc_fanout *f, uint32_t slot, void (*fn)(fc_client *c, void *arg), void *arg);
/* How many clients of this process have subscribed to it. */
uint32_t fc_fanout_subscribers(const fc_fanout *f, uint32_t slot);

#endif
