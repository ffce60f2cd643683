/* client.h - a connection: requests in, replies out, and what keeps it from going on. */
#ifndef FC_KV_SERVER_CLIENT_H
#define FC_KV_SERVER_CLIENT_H

#include "batch.h"
#include "fc/base/addr.h"
#include "fc/kv/kvserver.h"
#include "fc/net/conn.h"
#include "fc/proto/resp.h"
#include "registry.h"

enum {                   /* client.held: why its next request must wait */
       HELD_ORDER = 1,   /* until those before it are answered */
       HELD_BLOCKED = 2, /* it waits for a key */
       HELD_OUTPUT = 4,  /* until the client has read some of its replies */
       HELD_ROOM = 8,    /* until the log has taken some of what waits for it, or somebody leads */
       HELD_SLICE = 16,  /* It has used up its time slice, and continues in the next loop iteration. */
};

typedef enum reply_mode { REPLY_ON, REPLY_OFF, REPLY_SKIP } reply_mode;

typedef struct waiting { /* of a blocking command */
    client *who;
    shard *at;
    const fc_command *command;
    fc_grow args;
    fc_timer timer;
    bool asked; /* it is in a batch once more */
    bool ended; /* while it was asked: this is the last time, then answer `error`, or nothing if there is none */
    const char *error;
} waiting;

typedef struct early { /* an answer that has to wait for one before it */
    uint32_t turn;
    size_t n;
    char p[];
} early;

#define NO_SLOT UINT32_MAX

struct client {
    fc_conn conn; /* first: callbacks come with its address */
    server *s;
    client *next, *prev;
    client *next_held; /* for HELD_ROOM */
    uint64_t id;
    fc_resp_request request;
    fc_grow in; /* requests that wait: from in_at on */
    size_t in_at;
    fc_task turn;                  /* to go on, and to flush */
    fc_buf *tail;                  /* of the connection's queue, with room for more */
    uint32_t unanswered;           /* its commands in batches */
    uint32_t last_turn, next_turn; /* given to a command in a batch; whose answer is next */
    early **early;                 /* each at its turn modulo early_room, a power of two; NULL: none came too early */
    uint32_t early_room, early_count;
    size_t early_bytes;
    uint32_t last_shard; /* number of that whose batch has its last command */
    uint32_t parts;      /* of one command in several shards, that have not been answered */
    uint8_t held;
    uint8_t protocol;
    uint8_t reply;
    bool authenticated, no_evict;
    bool readonly;          /* READONLY: what this node has is good enough */
    int8_t read, write;     /* fc_kv_read, fc_kv_write, as it has chosen; negative: it has not */
    bool closing;           /* nothing more is read, and it goes when what is queued has been sent */
    bool at_end;            /* it has said all it will, and goes when it has its answers */
    bool gone;              /* closed; it is here for its commands in batches */
    bool spoilt;            /* a command since MULTI was wrong */
    bool part_failed;       /* one of the parts was */
    bool saves;             /* SAVE: copies are being made */
    uint32_t copy_failures; /* The server's count when this client last asked for a snapshot. */
    batch *transaction;     /* commands since MULTI */
    uint32_t slot;          /* of all keys that are watched or in the transaction, among several nodes */
    fc_grow watched;
    uint32_t watched_count;
    waiting *waiting;
    joined joined[ROSTERS];
    const fc_command *last;
    uint64_t since_ms, heard_ms;
    uint64_t auth_deadline_ms; /* 0: authenticated, or no deadline is configured */
    uint64_t *seen;            /* of each group's log, by number: what it has been told by other nodes */
    uint32_t seen_room;
    uint64_t session_until_ms;   /* this node is to have that; 0: it has */
    uint64_t written_groups;     /* for WAIT: bit (number % 64) of each group that may hold an uncommitted write */
    bool writes_in_doubt;        /* this node has lost leadership of one of those groups */
    struct wait_point *wait_for; /* WAIT: NULL, it is not under way */
    uint32_t wait_count;
    uint64_t wait_until_ms; /* 0: any time */
    fc_file *backup;        /* BACKUP OPEN */
    fc_kv_call *call;       /* it is no connection: this hears its answer */
    char *name, *lib_name, *lib_version;
    fc_addr peer;
};

/* securer: NULL, it speaks plainly. 0 or -errno: fd stays the caller's. */
int client_open(server *s, int fd, const fc_addr *peer, fc_securer *securer);
/* One without a connection, for a single command. NULL: no memory. */
client *client_for_call(server *s, fc_kv_call *call);
/* What the server's `out` has from `begin` on, to him. */
void client_deliver(client *c, size_t begin);
/* Bytes that are no answer of the command that runs. */
void client_push(client *c, const char *p, size_t n);
void client_hold(client *c, uint8_t why);
void client_release(client *c, uint8_t why);
/* Those who waited for a log may write again, if there is room. */
void clients_release_held(server *s);
/* Lets every client that is held with HELD_ROOM try again. */
void clients_release_all_held(server *s);
/* A reply is complete, which `out` has from there on: a client may have wished for none. */
void client_answer_done(client *c, size_t from);
/* A command has gone into a batch of this shard. */
void client_expects(client *c, const shard *sh);
/* The answer with this turn is complete. Commands of different shards may be done in another order than they were asked
 * in: what comes too early is kept, and follows the one before it. */
void client_in_turn(client *c, uint32_t turn, size_t from);
/* So many of its commands in batches have been answered. May free it. */
void client_answered(client *c, uint32_t count);
void client_close(client *c);
/* Request limits follow from who it is. */
void client_limits(client *c);
/* What it had begun is over: subscriptions, transaction, waiting. */
void client_forget(client *c);
/* After what is queued has been sent. */
void client_close_soon(client *c);

#endif
