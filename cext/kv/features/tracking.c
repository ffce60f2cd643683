#include <stdlib.h>

#include "kv/core/reply.h"
#include "kv/features/pubsub/notifications.h"
#include "tracking.h"

#define CHANNEL "__redis__:invalidate" /* RESP2 clients receive the messages on this channel. */
/* Limits of the table of tracked keys, beyond which keys are invalidated although they have not changed. */
#define TRACKED_KEYS_MAX 1000000u
#define TRACKED_BYTES_MAX (256u << 20)
#define PREFIXES_MAX 1024u /* Per client. Every write is compared with every prefix. */

/* --- invalidation ------------------------------------------------------------------------------------------------- */

static void send_and_free(client *to, fc_resp_out *message)
{
    if (message->failed) /* The client would keep a stale value. */
        kvs_client_close_after_reply(to);
    else
        kvs_client_push(to, message->p, message->n);
    fc_resp_out_free(message);
}

static void report_broken_redirect(client *c)
{
    c->tracking->redirect_broken = true;
    if (c->protocol < 3)
        return;
    fc_resp_out message = fc_resp_out_growing(SIZE_MAX / 2, 3);
    fc_resp_put_aggregate(&message, FC_RESP_PUSH, 2);
    PUT_TEXT(&message, "tracking-redir-broken");
    fc_resp_put_integer(&message, tracking_redirect_id(c));
    send_and_free(c, &message);
}

static void send_invalidation(client *c, fc_slice key)
{
    client *to = c->tracking->redirect_id ? c->tracking->redirect : c;
    if (!to) {
        report_broken_redirect(c);
        return;
    }
    /* A RESP2 connection can receive pushes only while it is subscribed. */
    if (to->protocol < 3 && (to == c || !subscription_count(to)))
        return;
    fc_resp_out message = fc_resp_out_growing(SIZE_MAX / 2, to->protocol);
    fc_resp_put_aggregate(&message, FC_RESP_PUSH, to->protocol < 3 ? 3 : 2);
    if (to->protocol < 3)
        PUT_TEXT(&message, "message");
    kvs_reply_text(&message, to->protocol < 3 ? CHANNEL : "invalidate");
    if (key.p) {
        fc_resp_put_aggregate(&message, FC_RESP_ARRAY, 1);
        fc_resp_put_blob(&message, key.p, key.n);
    } else {
        fc_resp_put_null(&message);
    }
    send_and_free(to, &message);
}

/* `writer` is the client that changed the key, or NULL. */
static void notify_clients(const registry_entry *p, fc_slice key, const client *writer)
{
    for (const membership *m = p->first; m; m = m->next)
        if (m->client != writer || !writer->tracking->no_loop)
            send_invalidation(m->client, key);
}

/* A tracked key is reported once, and is tracked again when the client next reads it. */
static void invalidate_tracked(registry_entry *p, const client *writer)
{
    notify_clients(p, registry_entry_name(p), writer);
    for (uint32_t left = p->count; left > 0; left--) /* Removing the last client frees `p`. */
        kvs_registry_remove(p->first->client, TRACKED_KEYS, registry_entry_name(p));
}

void kvs_tracking_invalidate_all(server *s)
{
    for (client *c = s->connections.tracking_count ? s->connections.first : NULL; c; c = c->next)
        if (c->tracking) {
            send_invalidation(c, (fc_slice){NULL, 0});
            kvs_registry_remove_all(c, TRACKED_KEYS);
        }
}

void kvs_on_key_changed(void *owner, fc_slice key, bool by_command)
{
    server *s = ((shard *)owner)->s;
    const client *writer = by_command ? s->current : NULL;
    if (!key.p) {
        kvs_tracking_invalidate_all(s);
        return;
    }
    const registry *prefixes = &s->registries[TRACKED_PREFIXES];
    for (uint32_t i = 0; i < prefixes->capacity; i++)
        for (const registry_entry *p = prefixes->slots[i]; p; p = p->next)
            if (key.n >= p->n && !memcmp(key.p, p->name, p->n))
                notify_clients(p, key, writer);
    registry_entry *p = kvs_registry_find(s, TRACKED_KEYS, key);
    if (p)
        invalidate_tracked(p, writer);
}

/* --- tracking reads ----------------------------------------------------------------------------------------------- */

bool kvs_tracking_before_request(client *c)
{
    if (!c->tracking->caching || c->multi.commands ||
        (c->info.last_command && !strcmp(c->info.last_command->name, "client")))
        return true;
    if (c->pending)
        return defer_request(c, HELD_ORDER);
    c->tracking->caching = false;
    return true;
}

bool kvs_tracks_reads(const client *c)
{
    const tracking_state *t = c->tracking;
    return t && t->mode != TRACK_BROADCAST && t->caching == (t->mode == TRACK_OPT_IN);
}

void kvs_tracking_add_key(client *c, fc_slice key)
{
    const registry *r = &c->s->registries[TRACKED_KEYS];
    if (!kvs_tracks_reads(c))
        return;
    while (r->count >= TRACKED_KEYS_MAX || r->bytes > TRACKED_BYTES_MAX) {
        uint32_t i = (uint32_t)fc_hash_next(&c->s->rng);
        while (!r->slots[i & (r->capacity - 1)])
            i++;
        invalidate_tracked(r->slots[i & (r->capacity - 1)], NULL);
    }
    if (kvs_registry_add(c, TRACKED_KEYS, key) < 0)
        send_invalidation(c, key);
}

void kvs_tracking_each_key(client *c, const fc_command *command, const fc_slice *args, uint32_t argc,
                           void (*each)(client *c, fc_slice key))
{
    if (command->flags & FC_COMMAND_WRITES)
        return;
    uint32_t *at = malloc(argc * sizeof *at);
    if (!at) /* The client would keep a stale value. */
        kvs_client_close_after_reply(c);
    for (int i = 0, n = at ? fc_command_keys(command, args, argc, at, argc) : 0; i < n; i++)
        each(c, args[at[i]]);
    free(at);
}

void kvs_tracking_stop(client *c)
{
    if (!c->tracking)
        return;
    kvs_registry_remove_all(c, TRACKED_KEYS);
    kvs_registry_remove_all(c, TRACKED_PREFIXES);
    free(c->tracking);
    c->tracking = NULL;
    if (--c->s->connections.tracking_count == 0)
        kvs_update_observed_events(c->s);
}

void kvs_tracking_forget_target(client *c)
{
    for (client *other = c->is_redirect_target ? c->s->connections.first : NULL; other; other = other->next)
        if (other->tracking && other->tracking->redirect == c)
            other->tracking->redirect = NULL;
}

/* --- commands ----------------------------------------------------------------------------------------------------- */

typedef struct tracking_request {
    bool broadcast, opt_in, opt_out, no_loop;
    client *redirect;
    uint32_t prefix_count;
    fc_slice prefixes[PREFIXES_MAX];
} tracking_request;

/* Returns an error, or NULL. */
static const char *parse_options(const server *s, const fc_slice *args, uint32_t argc, tracking_request *r)
{
    for (uint32_t i = 3; i < argc; i++) {
        int64_t id;
        if (arg_is(args[i], "redirect") && i + 1 < argc) {
            if (r->redirect)
                return "ERR A client can only redirect to a single other client";
            if (!arg_number(args[++i], &id))
                return "ERR value is not an integer or out of range";
            if (!(r->redirect = kvs_client_find(s, (uint64_t)id)))
                return "ERR The client ID you want redirect to does not exist";
        } else if (arg_is(args[i], "prefix") && i + 1 < argc) {
            if (r->prefix_count == PREFIXES_MAX)
                return "ERR A client must not track more than 1024 prefixes";
            r->prefixes[r->prefix_count++] = args[++i];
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
    const tracking_state *t = c->tracking;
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
    if (memcmp(prefix.p, other.p, prefix.n < other.n ? prefix.n : other.n))
        return false;
    kvs_reply_error(
        &c->s->out, "ERR Prefix '%.*s' overlaps with %s prefix '%.*s'. Prefixes for a single client must not overlap.",
        (int)(prefix.n < 128 ? prefix.n : 128), prefix.p, description, (int)(other.n < 128 ? other.n : 128), other.p);
    return true;
}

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

/* Returns false if memory is exhausted. */
static bool start(client *c, tracking_request *r)
{
    if (!c->tracking) {
        if (!(c->tracking = malloc(sizeof *c->tracking)))
            return false;
        if (c->s->connections.tracking_count++ == 0)
            kvs_update_observed_events(c->s);
    }
    *c->tracking = (tracking_state){
        .mode = r->broadcast ? TRACK_BROADCAST
                : r->opt_in  ? TRACK_OPT_IN
                : r->opt_out ? TRACK_OPT_OUT
                             : TRACK_READS,
        .no_loop = r->no_loop,
        .redirect = r->redirect,
        .redirect_id = r->redirect ? r->redirect->id : 0,
    };
    if (r->redirect)
        r->redirect->is_redirect_target = true;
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
    if (!error)
        error = on ? check_mode(c, &r) : arg_is(args[2], "off") ? NULL : "ERR syntax error";
    /* Leaderless keys are not in a keyspace, so their changes would go unreported. */
    if (!error && on && c->s->leaderless)
        error = "ERR CLIENT TRACKING is not available in a cluster with leaderless prefixes";
    if (error) {
        fc_resp_put_error(&c->s->out, error, strlen(error));
    } else if (!on) {
        kvs_tracking_stop(c);
        PUT_OK(&c->s->out);
    } else if (reject_overlaps(c, &r)) {
        return;
    } else if (start(c, &r)) {
        PUT_OK(&c->s->out);
    } else {
        kvs_client_close_after_reply(c);
    }
}

void kvs_client_caching(client *c, fc_slice choice)
{
    fc_resp_out *out = &c->s->out;
    bool yes = arg_is(choice, "yes");
    if (!c->tracking) {
        PUT_ERROR(out, "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT "
                       "mode enabled");
    } else if (!yes && !arg_is(choice, "no")) {
        PUT_ERROR(out, "ERR syntax error");
    } else if (c->tracking->mode != (yes ? TRACK_OPT_IN : TRACK_OPT_OUT)) {
        kvs_reply_error(out, "ERR CLIENT CACHING %s is only valid when tracking is enabled in %s mode.",
                        yes ? "YES" : "NO", yes ? "OPTIN" : "OPTOUT");
    } else {
        c->tracking->caching = true;
        PUT_OK(out);
    }
}

void kvs_client_tracking_info(client *c)
{
    static const char *const MODES[] = {NULL, "optin", "optout", "bcast"};
    fc_resp_out *out = &c->s->out;
    const tracking_state *t = c->tracking ? c->tracking : &(tracking_state){0};
    const char *caching = t->mode == TRACK_OPT_IN ? "caching-yes" : "caching-no";
    const char *flags[] = {c->tracking ? "on" : "off", MODES[t->mode], t->caching ? caching : NULL,
                           t->no_loop ? "noloop" : NULL, t->redirect_broken ? "broken_redirect" : NULL};
    uint64_t count = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(flags); i++)
        count += flags[i] != NULL;
    fc_resp_put_aggregate(out, FC_RESP_MAP, 3);
    PUT_TEXT(out, "flags");
    fc_resp_put_aggregate(out, FC_RESP_SET, count);
    for (size_t i = 0; i < FC_ARRAY_LEN(flags); i++)
        if (flags[i])
            kvs_reply_text(out, flags[i]);
    put_integer_field(out, "redirect", tracking_redirect_id(c));
    PUT_TEXT(out, "prefixes");
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, c->memberships[TRACKED_PREFIXES].count);
    for (const membership *m = c->memberships[TRACKED_PREFIXES].first; m; m = m->client_next)
        fc_resp_put_blob(out, m->entry->name, m->entry->n);
}
