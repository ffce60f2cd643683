/* The questions that features ask the topology about where a request can run. */
#pragma once

#include "server.h"

static inline uint32_t slot_of_key(const server *s, fc_slice key)
{
    return s->topology->slot_of_key ? s->topology->slot_of_key(key) : NO_SLOT;
}

static inline uint32_t slot_of_request(server *s, const batch *b, const item *request)
{
    return s->topology->slot_of_request ? s->topology->slot_of_request(s, b, request) : NO_SLOT;
}

static inline shard *shard_of_slot(const server *s, uint32_t slot) { return s->topology->shard_of_slot(s, slot); }

/* Returns a shard for a command without keys, or NULL. */
static inline shard *any_shard(const server *s) { return shard_of_slot(s, NO_SLOT); }

/* Returns the shard whose log carries the changes of settings and users, or NULL. */
static inline shard *settings_shard(const server *s)
{
    return s->topology->settings_shard ? s->topology->settings_shard(s) : NULL;
}

/* Returns whether CONFIG SET and ACL are logged. Otherwise each node has only its own configuration. */
static inline bool logs_settings(const server *s) { return s->topology->settings_shard != NULL; }

static inline exec_mode exec_mode_of(client *c, const shard *sh, bool writes, fc_kv_read read)
{
    return c->s->topology->exec_mode(c->s, sh, writes, read);
}

static inline void reply_redirect(server *s, uint32_t slot)
{
    const char *error = s->topology->redirect_error(s, slot);
    fc_resp_put_error(&s->out, error, strlen(error));
}

/* Returns whether the request names a key that belongs to no shard; see topology.intercept. */
static inline bool has_intercepted_key(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    return s->topology->has_intercepted_key && s->topology->has_intercepted_key(s, command, args, argc);
}
