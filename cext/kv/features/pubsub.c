/* Pub/Sub. Messages are delivered to the current subscribers and are not stored. */
#include <stdlib.h>
#include <string.h>

#include "fc/base/glob.h"
#include "kv/commands/rows.h"
#include "kv/core/client_output.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/core/subcommands.h"

#define FRAMING_BYTES_MAX 1024u /* Room for what the RESP encoding adds to a message. */

/* --- subscribing -------------------------------------------------------------------------------------------------- */

/* Confirms that a subscription was added or removed, with `event`, the channel (null if `name` is NULL) and `count`. */
static void confirm_count(client *c, const char *event, const fc_slice *name, uint32_t count)
{
    /* A confirmation is a push, except in a transaction, where it is an element of the reply to EXEC, if any. */
    fc_resp_out push = fc_resp_out_growing(SIZE_MAX / 2, c->protocol);
    fc_resp_out *out = c->multi.executing && c->replies.mode == REPLY_ON ? &c->s->out : &push;
    fc_resp_put_aggregate(out, FC_RESP_PUSH, 3);
    kvs_reply_text(out, event);
    if (name)
        fc_resp_put_blob(out, name->p, name->n);
    else
        fc_resp_put_null(out);
    fc_resp_put_integer(out, count);
    if (push.failed)
        kvs_client_close_after_reply(c);
    else if (push.n)
        kvs_client_push(c, push.p, push.n);
    fc_resp_out_free(&push);
}

/* Like confirm_count, with the client's number of subscriptions. */
static void confirm(client *c, const char *event, registry_kind kind, const fc_slice *name)
{
    uint32_t count = c->memberships[CHANNELS].count + c->memberships[PATTERNS].count;
    if (kind == SHARD_CHANNELS) /* As in Redis, they are counted separately. */
        count = c->memberships[SHARD_CHANNELS].count;
    confirm_count(c, event, name, count);
}

/* Sends changed subscriber counts to the other nodes before the reply, after which the client may use any node. */
static void announce(server *s)
{
    if (s->topology->flush_registry)
        s->topology->flush_registry(s);
}

/* Subscribes the client to each channel or pattern in args[1..], and confirms each with `event`. */
static void add_subscriptions(client *c, const fc_slice *args, uint32_t argc, registry_kind kind, const char *event)
{
    bool was_subscriber = subscription_count(c) > 0;
    for (uint32_t i = 1; i < argc; i++)
        if (args[i].n > UINT16_MAX) {
            PUT_ERROR(&c->s->out, "ERR cannot subscribe: a channel name must not exceed 65535 bytes");
            return;
        }
    for (uint32_t i = 1; i < argc; i++) {
        if (kvs_registry_add(c, kind, args[i]) < 0)
            kvs_client_close_after_reply(c);
        else
            confirm(c, event, kind, &args[i]);
    }
    /* The first subscriber must not get "expired" events for keys that have already expired. Replaying the log
     * recreates such keys, but their events were published before the restart. */
    if (!c->s->stats.subscribers)
        FOR_SHARDS (c->s, sh)
            fc_keyspace_skip_expired_events(sh->keyspace);
    if (!was_subscriber && subscription_count(c))
        c->s->stats.subscribers++;
    announce(c->s);
}

/* Ends all subscriptions of one kind. There is a confirmation for each, or one without a name if there are none. */
static void remove_subscriptions_of_kind(client *c, registry_kind kind, const char *event)
{
    if (!c->memberships[kind].count)
        confirm(c, event, kind, NULL);
    while (c->memberships[kind].count) {
        registry_entry *entry = c->memberships[kind].first->entry;
        /* Copy the channel name for the reply, because unsubscribing may free the original. */
        char *copy = malloc(entry->n + 1); /* If this fails, the confirmation has an empty name. */
        fc_slice name = {copy, copy ? entry->n : 0};
        if (copy)
            memcpy(copy, entry->name, entry->n);
        kvs_registry_remove(c, kind, registry_entry_name(entry));
        confirm(c, event, kind, &name);
        free(copy);
    }
}

/* Ends the subscriptions in args[1..], or all of this kind if none is named, and confirms each with `event`. */
static void remove_subscriptions(client *c, const fc_slice *args, uint32_t argc, registry_kind kind, const char *event)
{
    bool was_subscriber = subscription_count(c) > 0;
    if (argc == 1)
        remove_subscriptions_of_kind(c, kind, event);
    for (uint32_t i = 1; i < argc; i++) {
        kvs_registry_remove(c, kind, args[i]);
        confirm(c, event, kind, &args[i]);
    }
    if (was_subscriber && !subscription_count(c))
        c->s->stats.subscribers--;
    announce(c->s);
}

static void unsubscribe_all(client *c)
{
    if (subscription_count(c))
        c->s->stats.subscribers--;
    for (registry_kind kind = CHANNELS; kind <= SHARD_CHANNELS; kind++)
        kvs_registry_remove_all(c, kind);
}

static void remove_subscriptions_in_shard(client *c, const shard *sh)
{
    server *s = c->s;
    for (membership *m = c->memberships[SHARD_CHANNELS].first, *next; m; m = next) {
        next = m->client_next;
        fc_slice name = registry_entry_name(m->entry);
        if (shard_of_slot(s, slot_of_key(s, name)) != sh)
            continue;
        /* The confirmation comes first, because unsubscribing may free the name. */
        confirm_count(c, "sunsubscribe", &name, c->memberships[SHARD_CHANNELS].count - 1);
        kvs_registry_remove(c, SHARD_CHANNELS, name);
        if (!subscription_count(c))
            s->stats.subscribers--;
    }
}

static void unsubscribe_shard(const shard *sh)
{
    if (!sh->s->registries[SHARD_CHANNELS].count)
        return;
    for (client *c = sh->s->connections.first; c; c = c->next)
        remove_subscriptions_in_shard(c, sh);
}

static void subscribe(client *c, const fc_slice *args, uint32_t argc)
{
    add_subscriptions(c, args, argc, CHANNELS, "subscribe");
}

static void psubscribe(client *c, const fc_slice *args, uint32_t argc)
{
    add_subscriptions(c, args, argc, PATTERNS, "psubscribe");
}

static void ssubscribe(client *c, const fc_slice *args, uint32_t argc)
{
    add_subscriptions(c, args, argc, SHARD_CHANNELS, "ssubscribe");
}

static void unsubscribe(client *c, const fc_slice *args, uint32_t argc)
{
    remove_subscriptions(c, args, argc, CHANNELS, "unsubscribe");
}

static void punsubscribe(client *c, const fc_slice *args, uint32_t argc)
{
    remove_subscriptions(c, args, argc, PATTERNS, "punsubscribe");
}

static void sunsubscribe(client *c, const fc_slice *args, uint32_t argc)
{
    remove_subscriptions(c, args, argc, SHARD_CHANNELS, "sunsubscribe");
}

/* --- publishing --------------------------------------------------------------------------------------------------- */

typedef struct message { /* A message, encoded at most once per RESP version. */
    const char *kind;
    const fc_slice *pattern; /* NULL unless the subscription is to a pattern. */
    fc_slice channel, text;
    fc_resp_out encoded[2];
} message;

/* Returns the message in the given RESP version. It is encoded at its first use, and kept for other subscribers. */
static const fc_resp_out *encode_message(message *m, uint8_t protocol)
{
    fc_resp_out *out = &m->encoded[protocol == 3];
    if (out->n || out->failed)
        return out;
    size_t content_bytes = m->channel.n + m->text.n + (m->pattern ? m->pattern->n : 0);
    *out = fc_resp_out_growing(content_bytes + FRAMING_BYTES_MAX, protocol);
    fc_resp_put_aggregate(out, FC_RESP_PUSH, m->pattern ? 4 : 3);
    kvs_reply_text(out, m->kind);
    if (m->pattern)
        fc_resp_put_blob(out, m->pattern->p, m->pattern->n);
    fc_resp_put_blob(out, m->channel.p, m->channel.n);
    fc_resp_put_blob(out, m->text.p, m->text.n);
    return out;
}

/* Sends a message to the local subscribers of an entry, and returns the number of its subscribers on all nodes. */
static uint32_t send_to(registry_entry *entry, message *m)
{
    for (membership *to = entry->first; to; to = to->next) {
        const fc_resp_out *encoded = encode_message(m, to->client->protocol);
        if (!encoded->failed)
            kvs_client_push(to->client, encoded->p, encoded->n);
    }
    fc_resp_out_free(&m->encoded[0]);
    fc_resp_out_free(&m->encoded[1]);
    return registry_entry_subscribers(entry);
}

/* Sends a message to this node's subscribers of the channel and of matching patterns, and returns the number of
 * receivers. Patterns do not apply to shard channels. */
static uint32_t deliver(server *s, bool sharded, fc_slice channel, fc_slice text)
{
    message direct = {.kind = sharded ? "smessage" : "message", .channel = channel, .text = text};
    registry_entry *exact = kvs_registry_find(s, sharded ? SHARD_CHANNELS : CHANNELS, channel);
    uint32_t reached = exact ? send_to(exact, &direct) : 0;
    const registry *patterns = &s->registries[PATTERNS];
    for (uint32_t i = 0; !sharded && i < patterns->capacity; i++)
        for (registry_entry *entry = patterns->slots[i]; entry; entry = entry->next) {
            fc_slice pattern = registry_entry_name(entry);
            if (!fc_glob(pattern, channel, /*ignore_case=*/false))
                continue;
            message m = {.kind = "pmessage", .pattern = &pattern, .channel = channel, .text = text};
            reached += send_to(entry, &m);
        }
    s->stats.published++;
    return reached;
}

/* Returns the number of subscribers that `deliver` would report, without sending anything. */
static uint32_t count_receivers(server *s, bool sharded, fc_slice channel)
{
    const registry *patterns = &s->registries[PATTERNS];
    const registry_entry *exact = kvs_registry_find(s, sharded ? SHARD_CHANNELS : CHANNELS, channel);
    uint32_t count = exact ? registry_entry_subscribers(exact) : 0;
    for (uint32_t i = 0; !sharded && i < patterns->capacity; i++)
        for (const registry_entry *entry = patterns->slots[i]; entry; entry = entry->next)
            if (fc_glob(registry_entry_name(entry), channel, /*ignore_case=*/false))
                count += registry_entry_subscribers(entry);
    return count;
}

/* Implements PUBLISH and SPUBLISH. In a sharded cluster, as in Redis Cluster, the reply counts only this node's
 * subscribers. */
static void publish(client *c, const fc_slice *args, uint32_t argc)
{
    bool sharded = arg_is(args[0], "spublish");
    uint32_t receivers = deliver(c->s, sharded, args[1], args[2]);
    /* As in Redis 7.0, a publisher receives its own message before the reply. */
    if (!c->multi.executing && c->replies.mode == REPLY_ON)
        client_release_pushes(c, &c->s->out);
    fc_resp_put_integer(&c->s->out, receivers);
    /* Forward the message to the other nodes, unless the command is already being broadcast to them. */
    if (!c->is_broadcasting && c->s->topology->publish)
        c->s->topology->publish(c->s, sharded, args[1], args[2]);
}

/* --- PUBSUB ------------------------------------------------------------------------------------------------------- */

static bool is_listed(const registry_entry *channel, const fc_slice *pattern)
{
    return !pattern || fc_glob(*pattern, registry_entry_name(channel), /*ignore_case=*/false);
}

/* Replies with the channels that match `pattern`, or with all of them if it is NULL. */
static void list_channels(server *s, registry_kind kind, const fc_slice *pattern)
{
    const registry *channels = &s->registries[kind];
    uint64_t count = 0;
    for (uint32_t i = 0; i < channels->capacity; i++)
        for (const registry_entry *entry = channels->slots[i]; entry; entry = entry->next)
            count += is_listed(entry, pattern);
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, count);
    for (uint32_t i = 0; i < channels->capacity; i++)
        for (const registry_entry *entry = channels->slots[i]; entry; entry = entry->next)
            if (is_listed(entry, pattern))
                fc_resp_put_blob(&s->out, entry->name, entry->n);
}

static void count_subscribers(server *s, registry_kind kind, const fc_slice *args, uint32_t argc)
{
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, 2 * (uint64_t)argc);
    for (uint32_t i = 0; i < argc; i++) {
        registry_entry *entry = kvs_registry_find(s, kind, args[i]);
        fc_resp_put_blob(&s->out, args[i].p, args[i].n);
        fc_resp_put_integer(&s->out, entry ? registry_entry_subscribers(entry) : 0);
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
    else if (arg_is(args[1], "numpat"))
        fc_resp_put_integer(&s->out, s->registries[PATTERNS].count);
    else
        kvs_reply_subcommand_error(c, args);
}

static const fc_command pubsub_subcommands[] = {
    {SUBCOMMAND("pubsub|channels", -2, "[pattern]", FC_COMMAND_PUBSUB | ANY_STATE, 0)},
    {SUBCOMMAND("pubsub|help", 2, "", ANY_STATE, 0)},
    {SUBCOMMAND("pubsub|numpat", 2, "", FC_COMMAND_PUBSUB | ANY_STATE, 0)},
    {SUBCOMMAND("pubsub|numsub", -2, "[channel...]", FC_COMMAND_PUBSUB | ANY_STATE, 0)},
    {SUBCOMMAND("pubsub|shardchannels", -2, "[pattern]", FC_COMMAND_PUBSUB | ANY_STATE, 0)},
    {SUBCOMMAND("pubsub|shardnumsub", -2, "[shardchannel...]", FC_COMMAND_PUBSUB | ANY_STATE, 0)},
    {0},
};

static const server_command commands[] = {
    {COMMAND("publish", 3, "pubsub", "2.0.0", "Posts a message to a channel.", FC_COMMAND_PUBSUB | ANY_STATE | FAST, 0),
     .flags = CMD_BATCHABLE | CMD_BROADCAST, .c.syntax = "channel message", .run = publish},
    {COMMAND("subscribe", -2, "pubsub", "2.0.0", "Listens for messages published to channels.",
             FC_COMMAND_PUBSUB | NOSCRIPT | ANY_STATE, 0),
     .flags = CMD_PUBSUB_OK | CMD_READS_STATE, .c.syntax = "channel...", .run = subscribe},
    {COMMAND("unsubscribe", -1, "pubsub", "2.0.0", "Stops listening to channels.",
             FC_COMMAND_PUBSUB | NOSCRIPT | ANY_STATE, 0),
     .flags = CMD_PUBSUB_OK, .c.syntax = "[channel...]", .run = unsubscribe},
    {COMMAND("psubscribe", -2, "pubsub", "2.0.0", "Listens to channels that match patterns.",
             FC_COMMAND_PUBSUB | NOSCRIPT | ANY_STATE, 0),
     .flags = CMD_PUBSUB_OK | CMD_READS_STATE, .c.syntax = "pattern...", .run = psubscribe},
    {COMMAND("punsubscribe", -1, "pubsub", "2.0.0", "Stops listening to patterns.",
             FC_COMMAND_PUBSUB | NOSCRIPT | ANY_STATE, 0),
     .flags = CMD_PUBSUB_OK, .c.syntax = "[pattern...]", .run = punsubscribe},
    {COMMAND("spublish", 3, "pubsub", "7.0.0", "Posts a message to a shard channel.",
             FC_COMMAND_PUBSUB | ANY_STATE | FAST, 0),
     .c.keys = {KEY(1, KEY_NOT_KEY)}, .flags = CMD_BATCHABLE | CMD_BROADCAST, .c.syntax = "shardchannel message",
     .run = publish},
    {COMMAND("ssubscribe", -2, "pubsub", "7.0.0", "Listens for messages of shard channels.",
             FC_COMMAND_PUBSUB | NOSCRIPT | ANY_STATE, 0),
     .c.keys = {KEYS(1, -1, 1, KEY_NOT_KEY)}, .flags = CMD_PUBSUB_OK | CMD_READS_STATE, .c.syntax = "shardchannel...",
     .run = ssubscribe},
    {COMMAND("sunsubscribe", -1, "pubsub", "7.0.0", "Stops listening to shard channels.",
             FC_COMMAND_PUBSUB | NOSCRIPT | ANY_STATE, 0),
     .c.keys = {KEYS(1, -1, 1, KEY_NOT_KEY)}, .flags = CMD_PUBSUB_OK, .c.syntax = "[shardchannel...]",
     .run = sunsubscribe},
    {COMMAND("pubsub", -2, "pubsub", "2.8.0", "Returns information about channels and their subscribers.", 0, 0),
     .run = pubsub, .flags = CMD_READS_STATE | CMD_BATCHABLE, .c.subcommands = pubsub_subcommands},
    {.c = {0}},
};

static const pubsub_role role = {
    .deliver = deliver,
    .count_receivers = count_receivers,
    .unsubscribe_all = unsubscribe_all,
    .unsubscribe_shard = unsubscribe_shard,
};

static void init(server *s) { s->pubsub = &role; }

feature kvs_pubsub_feature = {
    .commands = commands,
    .init = init,
    .client_reset = unsubscribe_all,
};
