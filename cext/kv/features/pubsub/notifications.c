#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/slice.h"
#include "kv/admin/config/parameter.h"
#include "notifications.h"
#include "pubsub.h"

/* Bits of server.notifications besides the FC_NOTIFY_* classes. */
enum {
    MODULE = 1 << 16, /* This class is valid, but has no events because there are no modules. */
    KEYSPACE_CHANNELS = 1 << 17,
    KEYEVENT_CHANNELS = 1 << 18,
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

static bool parse_flags(fc_slice text, uint32_t *bits)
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

static void format_flags(uint32_t bits, char *text)
{
    for (size_t i = 0; i < FC_ARRAY_LEN(FLAGS); i++)
        if ((bits & FLAGS[i].bits) == FLAGS[i].bits) {
            *text++ = FLAGS[i].letter;
            bits &= ~FLAGS[i].bits;
        }
    *text = 0;
}

const char *kvs_notifications_check(const server *s, fc_slice text, char value[PARAMETER_TEXT_MAX])
{
    uint32_t bits;
    if (!parse_flags(text, &bits))
        return "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";
    format_flags(bits, value);
    return NULL;
}

void kvs_notifications_get(const server *s, char value[PARAMETER_TEXT_MAX]) { format_flags(s->notifications, value); }

void kvs_notifications_set(server *s, const char *value)
{
    parse_flags((fc_slice){value, strlen(value)}, &s->notifications);
    kvs_update_observed_events(s);
}

uint32_t kvs_notification_classes(const server *s)
{
    return s->notifications & (KEYSPACE_CHANNELS | KEYEVENT_CHANNELS) ? s->notifications & (MODULE - 1) : 0;
}

/* --- publishing --------------------------------------------------------------------------------------------------- */

/* Publishes `text` on the channel `__<kind>@<db>__:<suffix>`. */
static void publish(server *s, const char *kind, uint8_t db, fc_slice suffix, fc_slice text, bool to_peers)
{
    char small[256];
    size_t capacity = sizeof "__keyspace@15__:" + suffix.n;
    char *name = capacity <= sizeof small ? small : malloc(capacity);
    if (!name) /* Pub/Sub delivers at most once, so the message may be dropped. */
        return;
    char *end = fc_slice_write(name + snprintf(name, capacity, "__%s@%u__:", kind, db), suffix);
    fc_slice channel = {name, (size_t)(end - name)};
    if (kvs_pubsub_publish(s, false, channel, text) && to_peers) /* The count includes other nodes' subscribers. */
        kvs_peers_send_publish(s, false, channel, text);
    if (name != small)
        free(name);
}

static void publish_event(server *s, uint8_t db, const char *event, fc_slice key, bool to_peers)
{
    fc_slice name = {event, strlen(event)};
    if (!s->stats.subscribers && !to_peers)
        return;
    if (s->notifications & KEYSPACE_CHANNELS)
        publish(s, "keyspace", db, key, name, to_peers);
    if (s->notifications & KEYEVENT_CHANNELS)
        publish(s, "keyevent", db, name, key, to_peers);
}

void kvs_on_key_event(void *owner, uint8_t db, const char *event, fc_slice key)
{
    shard *sh = owner;
    if (!strcmp(event, "new") && !(sh->s->notifications & FC_NOTIFY_NEW)) /* Another feature observes this class. */
        return;
    if (!is_sharded(sh->s) || sh->replica.is_leader)
        publish_event(sh->s, db, event, key, false);
}

/* Reads are not in the log, so the other nodes of a replicated store must be told. */
void kvs_on_key_missed(void *owner, uint8_t db, fc_slice key)
{
    server *s = ((shard *)owner)->s;

    publish_event(s, db, "keymiss", key, s->settings.replicated);
}
