/* Client-side caching (CLIENT TRACKING): tells clients when keys that they may have cached change.
 *
 * Each node serves its own clients as it applies the log, so a client of a follower is also told about writes that were
 * sent to other nodes. */
#pragma once

#include "kv/core/server.h"

typedef enum tracking_mode {
    TRACK_READS,     /* Every key that the client reads. */
    TRACK_OPT_IN,    /* Only the keys that it reads after CLIENT CACHING YES. */
    TRACK_OPT_OUT,   /* Not the keys that it reads after CLIENT CACHING NO. */
    TRACK_BROADCAST, /* Every key with one of its prefixes. */
} tracking_mode;

typedef struct tracking_state {
    tracking_mode mode;
    bool no_loop;         /* The client is not told about its own writes. */
    uint64_t redirect_id; /* The ID of the client that receives the messages instead, or 0. */
    client *redirect;     /* That client, or NULL if it has disconnected. */
    bool redirect_broken; /* A message was lost for that reason. */
    bool caching;         /* CLIENT CACHING applies to the next or current command or transaction. */
} tracking_state;

/* The subcommands of CLIENT. */
void kvs_client_tracking(client *c, const fc_slice *args, uint32_t argc);
void kvs_client_caching(client *c, fc_slice choice);
void kvs_client_tracking_info(client *c);
/* Returns the reply to CLIENT GETREDIR. */
static inline int64_t tracking_redirect_id(const client *c)
{
    return c->tracking ? (int64_t)c->tracking->redirect_id : -1;
}

void kvs_tracking_stop(client *c);
/* Ends the redirections to a client that is disconnecting. */
void kvs_tracking_forget_target(client *c);

/* Ends the effect of CLIENT CACHING once its command has run. Returns false if the next request must wait for that.
 * REQUIRES: c->tracking is set. */
bool kvs_tracking_before_request(client *c);
/* Returns whether the client may cache what it reads now. */
bool kvs_tracks_reads(const client *c);
/* Calls `each` for the keys of a command, unless it is a write. */
void kvs_tracking_each_key(client *c, const fc_command *command, const fc_slice *args, uint32_t argc,
                           void (*each)(client *c, fc_slice key));
/* Arranges for the client to be told about the next change of `key`, in any database, if it tracks reads. */
void kvs_tracking_add_key(client *c, fc_slice key);
/* Tracks the keys that a command reads. Call it just before the command runs. */
static inline void track_reads(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (FC_UNLIKELY(c->tracking != NULL) && kvs_tracks_reads(c))
        kvs_tracking_each_key(c, command, args, argc, kvs_tracking_add_key);
}
/* Implements fc_keyspace_ops.changed. `owner` is the shard. */
void kvs_on_key_changed(void *owner, fc_slice key, bool by_command);
/* Tells the tracking clients to discard everything that they have cached. */
void kvs_tracking_invalidate_all(server *s);
