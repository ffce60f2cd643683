/* Channels: what is published reaches who is subscribed right now, and nobody else ever. */
#include <stdlib.h>
#include <string.h>

#include "fc/base/glob.h"
#include "kv/server/internal.h"

uint32_t subscriptions(const client *c)
{
    return c->joined[CHANNELS].count + c->joined[PATTERNS].count + c->joined[SHARD_CHANNELS].count;
}

/* --- subscribing -------------------------------------------------------------------------------------------------- */

static void confirm(client *c, const char *what, roster_kind kind, const fc_slice *name)
{
    fc_resp_out *out = &c->s->out;
    uint32_t count =
        kind == SHARD_CHANNELS ? c->joined[kind].count : c->joined[CHANNELS].count + c->joined[PATTERNS].count;
    fc_resp_put_aggregate(out, FC_RESP_PUSH, 3);
    answer_text(out, what);
    if (name)
        fc_resp_put_blob(out, name->p, name->n);
    else
        fc_resp_put_null(out);
    fc_resp_put_integer(out, count);
}

static void join(client *c, const fc_slice *args, uint32_t argc, roster_kind kind, const char *what)
{
    bool before = subscriptions(c) > 0;
    for (uint32_t i = 1; i < argc; i++) {
        if (args[i].n > UINT16_MAX || roster_join(c, kind, args[i]) < 0)
            PUT_ERROR(&c->s->out, "ERR the channel's name is too long, or there is no memory");
        else
            confirm(c, what, kind, &args[i]);
    }
    c->s->stats.subscribers += !before && subscriptions(c);
}

static void leave(client *c, const fc_slice *args, uint32_t argc, roster_kind kind, const char *what)
{
    bool before = subscriptions(c) > 0;
    for (uint32_t i = 1; i < argc; i++) {
        roster_leave(c, kind, args[i]);
        confirm(c, what, kind, &args[i]);
    }
    if (argc == 1 && !c->joined[kind].count)
        confirm(c, what, kind, NULL);
    while (argc == 1 && c->joined[kind].count) {
        place *p = c->joined[kind].first->at;
        char *copy = malloc(p->n + 1); /* the place goes with its last member, and the answer names it after that */
        fc_slice name = {copy, copy ? p->n : 0};
        if (copy)
            memcpy(copy, p->name, p->n);
        roster_leave(c, kind, place_name(p));
        confirm(c, what, kind, &name);
        free(copy);
    }
    c->s->stats.subscribers -= before && !subscriptions(c);
}

void subscriptions_end(client *c)
{
    c->s->stats.subscribers -= subscriptions(c) > 0;
    for (roster_kind kind = CHANNELS; kind <= SHARD_CHANNELS; kind++)
        roster_leave_all(c, kind);
}

static void subscribe(client *c, const fc_slice *a, uint32_t n) { join(c, a, n, CHANNELS, "subscribe"); }
static void psubscribe(client *c, const fc_slice *a, uint32_t n) { join(c, a, n, PATTERNS, "psubscribe"); }
static void ssubscribe(client *c, const fc_slice *a, uint32_t n) { join(c, a, n, SHARD_CHANNELS, "ssubscribe"); }
static void unsubscribe(client *c, const fc_slice *a, uint32_t n) { leave(c, a, n, CHANNELS, "unsubscribe"); }
static void punsubscribe(client *c, const fc_slice *a, uint32_t n) { leave(c, a, n, PATTERNS, "punsubscribe"); }
static void sunsubscribe(client *c, const fc_slice *a, uint32_t n) { leave(c, a, n, SHARD_CHANNELS, "sunsubscribe"); }

/* --- publishing --------------------------------------------------------------------------------------------------- */

typedef struct message { /* written once for each protocol that somebody speaks */
    const char *kind;
    const fc_slice *pattern; /* or NULL */
    fc_slice channel, text;
    fc_resp_out form[2];
} message;

static const fc_resp_out *form_of(message *m, uint8_t protocol)
{
    fc_resp_out *out = &m->form[protocol == 3];
    if (out->n || out->failed)
        return out;
    *out = fc_resp_out_growing(m->channel.n + m->text.n + (m->pattern ? m->pattern->n : 0) + 1024, protocol);
    fc_resp_put_aggregate(out, FC_RESP_PUSH, m->pattern ? 4 : 3);
    answer_text(out, m->kind);
    if (m->pattern)
        fc_resp_put_blob(out, m->pattern->p, m->pattern->n);
    fc_resp_put_blob(out, m->channel.p, m->channel.n);
    fc_resp_put_blob(out, m->text.p, m->text.n);
    return out;
}

static uint32_t send_to(place *p, message *m)
{
    for (member *to = p->first; to; to = to->next) {
        const fc_resp_out *form = form_of(m, to->who->protocol);
        if (!form->failed)
            client_push(to->who, form->p, form->n);
    }
    fc_resp_out_free(&m->form[0]);
    fc_resp_out_free(&m->form[1]);
    return p->count;
}

static uint32_t publish_to(server *s, roster_kind kind, fc_slice channel, fc_slice text)
{
    message m = {.kind = kind == CHANNELS ? "message" : "smessage", .channel = channel, .text = text};
    place *p = roster_find(s, kind, channel);
    return p ? send_to(p, &m) : 0;
}

uint32_t pubsub_publish(server *s, fc_slice channel, fc_slice text)
{
    uint32_t reached = publish_to(s, CHANNELS, channel, text);
    const roster *patterns = &s->rosters[PATTERNS];
    for (uint32_t i = 0; i < patterns->room; i++)
        for (place *p = patterns->slots[i]; p; p = p->next) {
            fc_slice pattern = place_name(p);
            if (!fc_glob(pattern, channel, false))
                continue;
            message m = {.kind = "pmessage", .pattern = &pattern, .channel = channel, .text = text};
            reached += send_to(p, &m);
        }
    s->stats.published++;
    return reached;
}

uint32_t pubsub_count_receivers(server *s, bool sharded, fc_slice channel)
{
    const roster *patterns = &s->rosters[PATTERNS];
    const place *exact = roster_find(s, sharded ? SHARD_CHANNELS : CHANNELS, channel);
    uint32_t count = exact ? exact->count : 0;
    for (uint32_t i = 0; !sharded && i < patterns->room; i++)
        for (const place *p = patterns->slots[i]; p; p = p->next)
            count += fc_glob(place_name(p), channel, false) ? p->count : 0;
    return count;
}

uint32_t pubsub_publish_shard(server *s, fc_slice channel, fc_slice text)
{
    s->stats.published++;
    return publish_to(s, SHARD_CHANNELS, channel, text);
}

/* As in Redis, the answer counts those of this node. */
static void publish(client *c, const fc_slice *args, uint32_t argc)
{
    (void)argc;
    fc_resp_put_integer(&c->s->out, pubsub_publish(c->s, args[1], args[2]));
    nodes_publish(c->s, false, args[1], args[2]);
}

static void spublish(client *c, const fc_slice *args, uint32_t argc)
{
    (void)argc;
    fc_resp_put_integer(&c->s->out, pubsub_publish_shard(c->s, args[1], args[2]));
    nodes_publish(c->s, true, args[1], args[2]);
}

/* --- PUBSUB ------------------------------------------------------------------------------------------------------- */

static void list_channels(server *s, roster_kind kind, const fc_slice *pattern)
{
    const roster *r = &s->rosters[kind];
    for (int pass = 0, count = 0; pass < 2; pass++) { /* how many, then which */
        for (uint32_t i = 0; i < r->room; i++)
            for (place *p = r->slots[i]; p; p = p->next) {
                if (pattern && !fc_glob(*pattern, place_name(p), false))
                    continue;
                if (pass)
                    fc_resp_put_blob(&s->out, p->name, p->n);
                else
                    count++;
            }
        if (!pass)
            fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, (uint64_t)count);
    }
}

static void count_subscribers(server *s, roster_kind kind, const fc_slice *args, uint32_t argc)
{
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, 2 * (uint64_t)argc);
    for (uint32_t i = 0; i < argc; i++) {
        place *p = roster_find(s, kind, args[i]);
        fc_resp_put_blob(&s->out, args[i].p, args[i].n);
        fc_resp_put_integer(&s->out, p ? p->count : 0);
    }
}

static void pubsub(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    const fc_slice *pattern = argc > 2 ? &args[2] : NULL;
    if (arg_is(args[1], "channels") && argc <= 3)
        list_channels(s, CHANNELS, pattern);
    else if (arg_is(args[1], "shardchannels") && argc <= 3)
        list_channels(s, SHARD_CHANNELS, pattern);
    else if (arg_is(args[1], "numsub"))
        count_subscribers(s, CHANNELS, args + 2, argc - 2);
    else if (arg_is(args[1], "shardnumsub"))
        count_subscribers(s, SHARD_CHANNELS, args + 2, argc - 2);
    else if (arg_is(args[1], "numpat") && argc == 2)
        fc_resp_put_integer(&s->out, s->rosters[PATTERNS].count);
    else
        answer_no_such_form(c, args);
}

#define OWN(words, count, how, text, version) \
    .c = {.name = words, .arity = count, .summary = text, .group = "pubsub", .since = version}, .flags = how

const own_command pubsub_commands[] = {
    {OWN("publish", 3, OWN_IN_ORDER, "Posts a message to a channel.", "2.0.0"), .c.syntax = "channel message",
     .run = publish},
    {OWN("subscribe", -2, OWN_SUBSCRIBED, "Listens for messages published to channels.", "2.0.0"),
     .c.syntax = "channel...", .run = subscribe},
    {OWN("unsubscribe", -1, OWN_SUBSCRIBED, "Stops listening to channels.", "2.0.0"), .c.syntax = "[channel...]",
     .run = unsubscribe},
    {OWN("psubscribe", -2, OWN_SUBSCRIBED, "Listens to channels that match patterns.", "2.0.0"),
     .c.syntax = "pattern...", .run = psubscribe},
    {OWN("punsubscribe", -1, OWN_SUBSCRIBED, "Stops listening to patterns.", "2.0.0"), .c.syntax = "[pattern...]",
     .run = punsubscribe},
    {OWN("spublish", 3, OWN_IN_ORDER, "Posts a message to a shard channel.", "7.0.0"),
     .c.syntax = "shardchannel message", .run = spublish},
    {OWN("ssubscribe", -2, OWN_SUBSCRIBED, "Listens for messages of shard channels.", "7.0.0"),
     .c.syntax = "shardchannel...", .run = ssubscribe},
    {OWN("sunsubscribe", -1, OWN_SUBSCRIBED, "Stops listening to shard channels.", "7.0.0"),
     .c.syntax = "[shardchannel...]", .run = sunsubscribe},
    {OWN("pubsub", -2, 0, "Tells of channels and their subscribers.", "2.8.0"), .run = pubsub,
     .forms =
         "CHANNELS [pattern]\nNUMPAT\nNUMSUB [channel...]\nSHARDCHANNELS [pattern]\nSHARDNUMSUB [shardchannel...]"},
    {.c = {0}},
};
