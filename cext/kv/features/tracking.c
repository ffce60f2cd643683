#include <stdlib.h>

#include "kv/core/client_output.h"
#include "kv/core/dispatch.h"
#include "kv/core/reply.h"
#include "tracking.h"

#define CHANNEL "__redis__:invalidate" /* RESP2 clients receive the messages on this channel. */
/* Limits of the table of tracked keys, beyond which keys are invalidated although they have not changed. */
#define TRACKED_KEYS_MAX 1000000u
#define TRACKED_BYTES_MAX (256u << 20)
#define PREFIXES_MAX 1024u /* Per client. Every write is compared with every prefix. */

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

typedef struct tracking_client {
    tracking_state *tracking; /* NULL unless CLIENT TRACKING is on. */
    bool is_redirect_target;  /* Some client has redirected its invalidation messages to this one. */
} tracking_client;

typedef struct tracking_server {
    uint32_t client_count; /* Number of clients that use CLIENT TRACKING. */
} tracking_server;

extern feature kvs_tracking_feature;

static tracking_server *server_of(const server *s) { return server_state(s, &kvs_tracking_feature); }
static tracking_client *state_of(const client *c) { return client_state(c, &kvs_tracking_feature); }
static tracking_state *tracking_of(const client *c) { return state_of(c)->tracking; }
static bool is_in_use(const server *s) { return server_of(s)->client_count > 0; }

uint32_t kvs_tracking_client_count(const server *s) { return server_of(s)->client_count; }

int64_t kvs_tracking_redirect_id(const client *c)
{
    const tracking_state *t = tracking_of(c);
    return t ? (int64_t)t->redirect_id : -1;
}

/* Derives the client's flags in the core from its tracking state. Call it after every change of that state. */
static void update_flags(client *c)
{
    const tracking_state *t = tracking_of(c);
    c->is_tracking = t != NULL;
    if (!t || t->mode == TRACK_BROADCAST)
        c->caches_reads = false;
    else if (t->mode == TRACK_OPT_IN)
        c->caches_reads = t->caching;
    else
        /* Otherwise reads are tracked, except after CLIENT CACHING NO. */
        c->caches_reads = !t->caching;
}

/* --- invalidation ------------------------------------------------------------------------------------------------- */

static void send_and_free(client *to, fc_resp_out *message)
{
    if (message->failed) /* The client would keep a stale value. */
        kvs_client_close_after_reply(to);
    else
        kvs_client_push(to, message->p, message->n);
    fc_resp_out_free(message);
}

/* Records that an invalidation was lost because its redirect target has disconnected. Only RESP3 can push that news to
 * the client. */
static void report_broken_redirect(client *c)
{
    tracking_of(c)->redirect_broken = true;
    if (c->protocol < 3)
        return;
    fc_resp_out message = fc_resp_out_growing(SIZE_MAX / 2, /*protocol=*/3);
    fc_resp_put_aggregate(&message, FC_RESP_PUSH, 2);
    PUT_TEXT(&message, "tracking-redir-broken");
    fc_resp_put_integer(&message, kvs_tracking_redirect_id(c));
    send_and_free(c, &message);
}

/* Tells the client, or its redirect target, that `key` has changed. If key.p is NULL, all keys have. */
static void send_invalidation(client *c, fc_slice key)
{
    /* If the redirect target has disconnected, redirect_id is still set, but `redirect` is NULL. */
    client *to = tracking_of(c)->redirect_id ? tracking_of(c)->redirect : c;
    if (!to) {
        report_broken_redirect(c);
        return;
    }
    /* RESP2 has no pushes, so the message can only go to another connection that is in Pub/Sub mode. */
    if (to->protocol < 3 && (to == c || !subscription_count(to)))
        return;
    fc_resp_out message = fc_resp_out_growing(SIZE_MAX / 2, to->protocol);
    if (to->protocol < 3) {
        fc_resp_put_aggregate(&message, FC_RESP_PUSH, 3);
        PUT_TEXT(&message, "message");
        kvs_reply_text(&message, CHANNEL);
    } else {
        fc_resp_put_aggregate(&message, FC_RESP_PUSH, 2);
        kvs_reply_text(&message, "invalidate");
    }
    if (key.p) {
        fc_resp_put_aggregate(&message, FC_RESP_ARRAY, 1);
        fc_resp_put_blob(&message, key.p, key.n);
    } else {
        fc_resp_put_null(&message);
    }
    send_and_free(to, &message);
}

/* `writer` is the client that changed the key, or NULL. */
static void notify_clients(const registry_entry *entry, fc_slice key, const client *writer)
{
    for (const membership *m = entry->first; m; m = m->next) {
        client *c = m->client;
        if (c == writer && tracking_of(c)->no_loop)
            continue;
        /* A prefix needs no permission, so it must not reveal the names of other users' keys. */
        if (tracking_of(c)->mode == TRACK_BROADCAST && !c->s->access->may_read_key(c, key))
            continue;
        send_invalidation(c, key);
    }
}

/* A tracked key is reported once, and is tracked again when the client next reads it. */
static void invalidate_tracked(registry_entry *entry, const client *writer)
{
    notify_clients(entry, registry_entry_name(entry), writer);
    for (uint32_t left = entry->count; left > 0; left--) /* Removing the last client frees the entry. */
        kvs_registry_remove(entry->first->client, TRACKED_KEYS, registry_entry_name(entry));
}

/* Tells the tracking clients to discard everything that they have cached. */
static void invalidate_all(shard *sh)
{
    if (!is_in_use(sh->s))
        return;
    for (client *c = sh->s->connections.first; c; c = c->next)
        if (tracking_of(c)) {
            send_invalidation(c, (fc_slice){NULL, 0}); /* A NULL key stands for all keys. */
            kvs_registry_remove_all(c, TRACKED_KEYS);
        }
}

/* Sends invalidations to the clients that track the key or a prefix of it. If key.p is NULL, all keys have changed. */
static void on_key_changed(shard *sh, uint8_t db, fc_slice key, bool by_command)
{
    server *s = sh->s;
    /* A client with NOLOOP is not told about its own writes. */
    const client *writer = by_command ? s->current : NULL;
    if (!key.p) {
        invalidate_all(sh);
        return;
    }
    const registry *prefixes = &s->registries[TRACKED_PREFIXES];
    for (uint32_t i = 0; i < prefixes->capacity; i++)
        for (const registry_entry *entry = prefixes->slots[i]; entry; entry = entry->next)
            if (key.n >= entry->n && !memcmp(key.p, entry->name, entry->n))
                notify_clients(entry, key, writer);
    registry_entry *entry = kvs_registry_find(s, TRACKED_KEYS, key);
    if (entry)
        invalidate_tracked(entry, writer);
}

/* --- tracking reads ----------------------------------------------------------------------------------------------- */

/* Ends the effect of CLIENT CACHING, which applies to one command or transaction, when the request after that
 * arrives. */
static admission end_caching(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    tracking_state *t = tracking_of(c);
    if (!t || !t->caching || c->multi.commands)
        return ADMIT;
    /* Directly after CLIENT CACHING comes the command to which it applies. */
    bool follows_client_command = c->info.last_command && !strcmp(c->info.last_command->name, "client");
    if (follows_client_command)
        return ADMIT;
    if (c->pending) /* That command has yet to run, and still needs the flag. */
        return admit_later(c, HELD_ORDER);
    t->caching = false;
    update_flags(c);
    return ADMIT;
}

/* Returns a random entry of a registry that is not empty. */
static registry_entry *random_entry(server *s, const registry *r)
{
    uint32_t mask = r->capacity - 1;
    uint32_t slot = (uint32_t)fc_hash_next(&s->rng) & mask;
    while (!r->slots[slot])
        slot = (slot + 1) & mask;
    return r->slots[slot];
}

/* Arranges for the client to be told about the next change of `key`, in any database, if it tracks reads. */
static void track_key(client *c, fc_slice key)
{
    const registry *r = &c->s->registries[TRACKED_KEYS];
    if (!c->caches_reads)
        return;
    /* Make room by invalidating random keys early, which costs their clients only a cache miss. */
    while (r->count >= TRACKED_KEYS_MAX || r->bytes > TRACKED_BYTES_MAX)
        invalidate_tracked(random_entry(c->s, r), NULL);
    /* A key that cannot be tracked must not be cached. */
    if (kvs_registry_add(c, TRACKED_KEYS, key) < 0)
        send_invalidation(c, key);
}

static void track_reads(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (c->caches_reads)
        kvs_each_read_key(c, command, args, argc, track_key);
}

static void stop(client *c)
{
    tracking_client *state = state_of(c);
    if (!state->tracking)
        return;
    kvs_registry_remove_all(c, TRACKED_KEYS);
    kvs_registry_remove_all(c, TRACKED_PREFIXES);
    free(state->tracking);
    state->tracking = NULL;
    update_flags(c);
    server_of(c->s)->client_count--;
    if (!is_in_use(c->s))
        kvs_update_observed_events(c->s);
}

/* Ends the redirections to a client that is disconnecting. */
static void forget_target(client *c)
{
    if (!state_of(c)->is_redirect_target)
        return;
    for (client *other = c->s->connections.first; other; other = other->next) {
        tracking_state *t = tracking_of(other);
        if (t && t->redirect == c)
            t->redirect = NULL;
    }
}

/* --- commands ----------------------------------------------------------------------------------------------------- */

typedef struct tracking_request {
    bool broadcast, opt_in, opt_out, no_loop;
    client *redirect;
    uint32_t prefix_count;
    fc_slice prefixes[PREFIXES_MAX];
} tracking_request;

/* Parses the options of CLIENT TRACKING into `r`. Returns an error, or NULL. */
static const char *parse_options(const server *s, const fc_slice *args, uint32_t argc, tracking_request *r)
{
    for (uint32_t i = 3; i < argc; i++) {
        int64_t id;
        if (arg_is(args[i], "redirect") && i + 1 < argc) {
            if (r->redirect)
                return "ERR A client can only redirect to a single other client";
            i++;
            if (!arg_number(args[i], &id))
                return "ERR value is not an integer or out of range";
            r->redirect = kvs_client_find(s, (uint64_t)id);
            if (!r->redirect)
                return "ERR The client ID you want redirect to does not exist";
        } else if (arg_is(args[i], "prefix") && i + 1 < argc) {
            if (r->prefix_count == PREFIXES_MAX)
                return "ERR A client must not track more than 1024 prefixes";
            i++;
            r->prefixes[r->prefix_count++] = args[i];
        } else if (arg_is(args[i], "bcast")) {
            r->broadcast = true;
        } else if (arg_is(args[i], "optin")) {
            r->opt_in = true;
        } else if (arg_is(args[i], "optout")) {
            r->opt_out = true;
        } else if (arg_is(args[i], "noloop")) {
            r->no_loop = true;
        } else {
            return "ERR syntax error";
        }
    }
    return NULL;
}

#define SWITCH_ERROR(mode)                                                                                     \
    "ERR You can't switch " mode " before disabling tracking for this client, and then re-enabling it with a " \
    "different mode."

/* Returns the error if the options contradict each other or the client's current mode, or NULL. */
static const char *check_mode(const client *c, const tracking_request *r)
{
    const tracking_state *t = tracking_of(c);
    if (r->prefix_count && !r->broadcast)
        return "ERR PREFIX option requires BCAST mode to be enabled";
    if (t && r->broadcast != (t->mode == TRACK_BROADCAST))
        return SWITCH_ERROR("BCAST mode on/off");
    if (r->broadcast && (r->opt_in || r->opt_out))
        return "ERR OPTIN and OPTOUT are not compatible with BCAST";
    if (r->opt_in && r->opt_out)
        return "ERR You can't specify both OPTIN mode and OPTOUT mode";
    if (t && ((r->opt_in && t->mode == TRACK_OPT_OUT) || (r->opt_out && t->mode == TRACK_OPT_IN)))
        return SWITCH_ERROR("OPTIN/OPTOUT mode");
    if (c->memberships[TRACKED_PREFIXES].count + r->prefix_count > PREFIXES_MAX)
        return "ERR A client must not track more than 1024 prefixes";
    return NULL;
}

/* Replies with an error and returns true if one prefix starts with the other. */
static bool reject_overlap(client *c, fc_slice prefix, fc_slice other, const char *description)
{
    size_t shorter = prefix.n < other.n ? prefix.n : other.n;
    if (memcmp(prefix.p, other.p, shorter) != 0)
        return false;
    const size_t shown_max = 128;
    int prefix_shown = (int)(prefix.n < shown_max ? prefix.n : shown_max);
    int other_shown = (int)(other.n < shown_max ? other.n : shown_max);
    kvs_reply_error(&c->s->out,
                    "ERR Prefix '%.*s' overlaps with %s prefix '%.*s'. Prefixes for a single client must not overlap.",
                    prefix_shown, prefix.p, description, other_shown, other.p);
    return true;
}

/* Replies with an error and returns true if a requested prefix overlaps another one, or one that the client already
 * tracks. */
static bool reject_overlaps(client *c, const tracking_request *r)
{
    for (uint32_t i = 0; i < r->prefix_count; i++) {
        for (const membership *m = c->memberships[TRACKED_PREFIXES].first; m; m = m->client_next)
            if (reject_overlap(c, r->prefixes[i], registry_entry_name(m->entry), "an existing"))
                return true;
        for (uint32_t j = i + 1; j < r->prefix_count; j++)
            if (reject_overlap(c, r->prefixes[i], r->prefixes[j], "another provided"))
                return true;
    }
    return false;
}

static tracking_mode mode_of(const tracking_request *r)
{
    if (r->broadcast)
        return TRACK_BROADCAST;
    if (r->opt_in)
        return TRACK_OPT_IN;
    return r->opt_out ? TRACK_OPT_OUT : TRACK_READS;
}

/* Turns tracking on, or replaces its options and adds the requested prefixes. Returns false if memory is exhausted. */
static bool start(client *c, tracking_request *r)
{
    tracking_client *state = state_of(c);
    if (!state->tracking) {
        state->tracking = malloc(sizeof *state->tracking);
        if (!state->tracking)
            return false;
        server_of(c->s)->client_count++;
        if (server_of(c->s)->client_count == 1) { /* Changes of keys are observed only while some client tracks. */
            kvs_update_observed_events(c->s);
            kvs_update_active_features(c->s);
        }
    }
    *state->tracking = (tracking_state){
        .mode = mode_of(r),
        .no_loop = r->no_loop,
        .redirect = r->redirect,
        .redirect_id = r->redirect ? r->redirect->id : 0,
    };
    update_flags(c);
    if (r->redirect)
        state_of(r->redirect)->is_redirect_target = true;
    /* The empty prefix matches every key. */
    if (r->broadcast && !r->prefix_count)
        r->prefixes[r->prefix_count++] = (fc_slice){"", 0};
    for (uint32_t i = 0; i < r->prefix_count; i++)
        if (kvs_registry_add(c, TRACKED_PREFIXES, r->prefixes[i]) < 0)
            return false;
    return true;
}

void kvs_client_tracking(client *c, const fc_slice *args, uint32_t argc)
{
    tracking_request r = {0};
    bool on = arg_is(args[2], "on");
    const char *error = parse_options(c->s, args, argc, &r);
    if (!error && on)
        error = check_mode(c, &r);
    else if (!error && !arg_is(args[2], "off"))
        error = "ERR syntax error";
    /* Leaderless keys are not in a keyspace, so their changes would go unreported. */
    if (!error && on && c->s->settings.spaces_count)
        error = "ERR CLIENT TRACKING is not available in a cluster with leaderless prefixes";
    if (error) {
        fc_resp_put_error(&c->s->out, error, strlen(error));
    } else if (!on) {
        stop(c);
        PUT_OK(&c->s->out);
    } else if (reject_overlaps(c, &r)) {
        return; /* It has replied with the error. */
    } else if (start(c, &r)) {
        PUT_OK(&c->s->out);
    } else { /* Memory is exhausted, so the client would miss invalidations. */
        kvs_client_close_after_reply(c);
    }
}

void kvs_client_caching(client *c, fc_slice choice)
{
    fc_resp_out *out = &c->s->out;
    bool yes = arg_is(choice, "yes");
    if (!tracking_of(c)) {
        PUT_ERROR(out, "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT "
                       "mode enabled");
    } else if (!yes && !arg_is(choice, "no")) {
        PUT_ERROR(out, "ERR syntax error");
    } else if (tracking_of(c)->mode != (yes ? TRACK_OPT_IN : TRACK_OPT_OUT)) {
        kvs_reply_error(out, "ERR CLIENT CACHING %s is only valid when tracking is enabled in %s mode.",
                        yes ? "YES" : "NO", yes ? "OPTIN" : "OPTOUT");
    } else {
        tracking_of(c)->caching = true;
        update_flags(c);
        PUT_OK(out);
    }
}

void kvs_client_tracking_info(client *c)
{
    static const char *const MODES[] = {NULL, "optin", "optout", "bcast"};
    fc_resp_out *out = &c->s->out;
    /* A client that does not track is described by an empty state, which has no flags. */
    const tracking_state *t = tracking_of(c) ? tracking_of(c) : &(tracking_state){0};
    const char *flags[5];
    size_t count = 0;
    flags[count++] = tracking_of(c) ? "on" : "off";
    if (MODES[t->mode])
        flags[count++] = MODES[t->mode];
    if (t->caching)
        flags[count++] = t->mode == TRACK_OPT_IN ? "caching-yes" : "caching-no";
    if (t->no_loop)
        flags[count++] = "noloop";
    if (t->redirect_broken)
        flags[count++] = "broken_redirect";
    fc_resp_put_aggregate(out, FC_RESP_MAP, 3);
    PUT_TEXT(out, "flags");
    fc_resp_put_aggregate(out, FC_RESP_SET, count);
    for (size_t i = 0; i < count; i++)
        kvs_reply_text(out, flags[i]);
    put_integer_field(out, "redirect", kvs_tracking_redirect_id(c));
    PUT_TEXT(out, "prefixes");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, c->memberships[TRACKED_PREFIXES].count);
    for (const membership *m = c->memberships[TRACKED_PREFIXES].first; m; m = m->client_next)
        fc_resp_put_blob(out, m->entry->name, m->entry->n);
}

static void describe_client(const client *c, client_description *d)
{
    if (!c->is_tracking)
        return;
    /* The stand-in for a client of another node has no tracking state. */
    const tracking_state *t = tracking_of(c) ? tracking_of(c) : &(tracking_state){0};
    /* These are the flags that Redis shows in CLIENT LIST. */
    d->flags[d->flag_count++] = 't';
    if (t->redirect_broken)
        d->flags[d->flag_count++] = 'R';
    if (t->mode == TRACK_BROADCAST)
        d->flags[d->flag_count++] = 'B';
    d->redirect_id = (int64_t)t->redirect_id;
}

static uint32_t observed_events(const server *s) { return is_in_use(s) ? FC_NOTIFY_CHANGES : 0; }

feature kvs_tracking_feature = {
    .server_bytes = sizeof(tracking_server),
    .client_bytes = sizeof(tracking_client),
    .client_reset = stop,
    .client_close = forget_target,
    .describe_client = describe_client,
    .is_in_use = is_in_use,
    .admit = end_caching,
    .before_apply = track_reads,
    .script_read = track_key,
    .observed_events = observed_events,
    .key_changed = on_key_changed,
    .keyspace_replaced = invalidate_all,
    .shard_removed = invalidate_all, /* This node will not see later changes of the shard's keys. */
};
