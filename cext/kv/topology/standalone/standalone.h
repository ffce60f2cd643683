/* A node that belongs to no cluster. It has one shard, which it always leads. */
#pragma once

#include "kv/core/server.h"

#define KV_RECORD 1 /* The WAL record type of log entries, plus their FC_PART_* flags. */

typedef struct standalone_state {
    fc_wal *wal; /* Open even if the shard has no log, because it holds the position of snapshots. */
} standalone_state;

extern const topology kvs_standalone;
extern feature kvs_standalone_feature;

static inline standalone_state *standalone_of(const server *s) { return server_state(s, &kvs_standalone_feature); }
static inline shard *only_shard(const server *s) { return s->shards[0]; }

/* Implements topology.open. */
int kvs_standalone_open(server *s, fc_kv_diagnostic *diagnostic);
/* Creates a log whose entries are committed once `wal` has synced them. Returns NULL on failure. */
kv_log *kvs_standalone_log_new(shard *sh, fc_wal *wal);
