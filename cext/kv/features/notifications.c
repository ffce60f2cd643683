/* Keyspace notifications: publishes the events of keys on the channels that notify-keyspace-events selects. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/slice.h"
#include "notifications.h"

/* Bits of notify-keyspace-events besides the FC_NOTIFY_* classes. */
enum {
    MODULE = 1 << 16, /* This class is valid, but has no events because there are no modules. */
    KEYSPACE_CHANNELS = 1 << 17,
    KEYEVENT_CHANNELS = 1 << 18,
    KEYSPACE_CLASSES = MODULE - 1, /* The mask of the FC_NOTIFY_* classes. */
    CLASS_A = FC_NOTIFY_GENERIC | FC_NOTIFY_STRING | FC_NOTIFY_LIST | FC_NOTIFY_SET | FC_NOTIFY_HASH | FC_NOTIFY_ZSET |
        FC_NOTIFY_EXPIRED | FC_NOTIFY_EVICTED | FC_NOTIFY_STREAM | MODULE,
};

/* --- configuration ------------------------------------------------------------------------------------------------ */

static const struct {
    char letter;
    uint32_t bits;
} FLAGS[] = {/* In the order in which CONFIG GET reports them. */
             {'A', CLASS_A},           {'g', FC_NOTIFY_GENERIC}, {'$', FC_NOTIFY_STRING}, {'l', FC_NOTIFY_LIST},
             {'s', FC_NOTIFY_SET},     {'h', FC_NOTIFY_HASH},    {'z', FC_NOTIFY_ZSET},   {'x', FC_NOTIFY_EXPIRED},
             {'e', FC_NOTIFY_EVICTED}, {'t', FC_NOTIFY_STREAM},  {'d', MODULE},           {'n', FC_NOTIFY_NEW},
             {'K', KEYSPACE_CHANNELS}, {'E', KEYEVENT_CHANNELS}, {'m', FC_NOTIFY_MISS}};

bool kvs_notifications_parse(fc_slice text, uint32_t *bits)
{
    *bits = 0;
    for (size_t at = 0; at < text.n; at++) {
        size_t i = 0;
        while (i < FC_ARRAY_LEN(FLAGS) && FLAGS[i].letter != text.p[at])
            i++;
        if (i == FC_ARRAY_LEN(FLAGS))
            return false;
        *bits |= FLAGS[i].bits;
    }
    return true;
}

/* Writes the letters for `bits`. Each letter clears its bits, so "A", which comes first, replaces the classes that it
 * includes. */
void kvs_notifications_format(uint32_t bits, char text[NOTIFICATION_FLAGS_MAX])
{
    for (size_t i = 0; i < FC_ARRAY_LEN(FLAGS); i++)
        if ((bits & FLAGS[i].bits) == FLAGS[i].bits) {
            *text++ = FLAGS[i].letter;
            bits &= ~FLAGS[i].bits;
        }
    *text = 0;
}

extern feature kvs_notifications_feature;

static uint32_t *flags_of(const server *s) { return server_state(s, &kvs_notifications_feature); }

uint32_t kvs_notifications_get(const server *s) { return *flags_of(s); }

static uint32_t published_classes(const server *s)
{
    uint32_t flags = *flags_of(s);
    bool has_channels = flags & (KEYSPACE_CHANNELS | KEYEVENT_CHANNELS);
    return has_channels ? flags & KEYSPACE_CLASSES : 0;
}

void kvs_notifications_set(server *s, const char *text)
{
    kvs_notifications_parse((fc_slice){text, strlen(text)}, flags_of(s));
    s->writes_may_publish = *flags_of(s) != 0;
    s->publishes_expiry = published_classes(s) & (FC_NOTIFY_EXPIRED | FC_NOTIFY_HASH);
    kvs_update_observed_events(s);
}

/* --- publishing --------------------------------------------------------------------------------------------------- */

/* Publishes `text` on the channel `__<kind>@<db>__:<suffix>`. With `to_peers`, the other nodes are told too, because
 * they do not see the event in the log. */
static void publish(server *s, const char *kind, uint8_t db, fc_slice suffix, fc_slice text, bool to_peers)
{
    char stack_buffer[256];
    size_t capacity = sizeof "__keyspace@15__:" + suffix.n; /* No prefix is longer than this one. */
    char *name = capacity <= sizeof stack_buffer ? stack_buffer : malloc(capacity);
    if (!name) /* Pub/Sub delivers at most once, so the message may be dropped. */
        return;
    int prefix_length = snprintf(name, capacity, "__%s@%u__:", kind, db);
    char *end = fc_slice_write(name + prefix_length, suffix);
    fc_slice channel = {name, (size_t)(end - name)};
    uint32_t receivers = s->pubsub->deliver(s, false, channel, text); /* This includes other nodes' subscribers. */
    if (receivers && to_peers)
        s->topology->publish_read_event(s, channel, text);
    if (name != stack_buffer)
        free(name);
}

/* Publishes the event's name on the key's channel, and the key on the event's channel, as far as those are enabled. */
static void publish_event(server *s, uint8_t db, const char *event, fc_slice key, bool to_peers)
{
    fc_slice name = {event, strlen(event)};
    if (!s->stats.subscribers && !to_peers)
        return;
    if (*flags_of(s) & KEYSPACE_CHANNELS)
        publish(s, "keyspace", db, key, name, to_peers);
    if (*flags_of(s) & KEYEVENT_CHANNELS)
        publish(s, "keyevent", db, name, key, to_peers);
}

static void on_key_event(shard *sh, uint8_t db, const char *event, fc_slice key)
{
    if (!strcmp(event, "new") && !(*flags_of(sh->s) & FC_NOTIFY_NEW)) /* Another feature observes this class. */
        return;
    if (shard_serves_clients(sh))
        publish_event(sh->s, db, event, key, /*to_peers=*/false);
}

/* Reads are not in the log, so other nodes that serve the key must be told. */
static bool on_key_missed(shard *sh, uint8_t db, fc_slice key)
{
    publish_event(sh->s, db, "keymiss", key, sh->s->topology->publish_read_event != NULL);
    return false;
}

static void init(server *s) { kvs_notifications_set(s, s->settings.notify_events); }

feature kvs_notifications_feature = {
    .server_bytes = sizeof(uint32_t),
    .init = init,
    .observed_events = published_classes,
    .key_event = on_key_event,
    .key_missed = on_key_missed,
};
