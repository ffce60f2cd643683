/* Keyspace notifications: Pub/Sub messages for the events that a keyspace reports.
 *
 * Every replica sees the events of a write when it applies the write, and publishes them to its own subscribers. In a
 * sharded cluster, only the group's leader does, because clients subscribe on every node, as in Redis Cluster.
 *
 * A node that replays its log publishes nothing twice: in replicated mode, SUBSCRIBE waits until the node has caught
 * up, and subscribers are disconnected when a snapshot replaces the keyspace. */
#pragma once

#include "kv/admin/config/parameter.h"

/* Accessors of the parameter notify-keyspace-events. */
const char *kvs_notifications_check(const server *s, fc_slice text, char value[PARAMETER_TEXT_MAX]);
void kvs_notifications_get(const server *s, char value[PARAMETER_TEXT_MAX]);
void kvs_notifications_set(server *s, const char *value);

/* Returns the FC_NOTIFY_* classes that are published. */
uint32_t kvs_notification_classes(const server *s);
/* Callbacks for fc_keyspace_ops. `owner` is the shard. */
void kvs_on_key_event(void *owner, uint8_t db, const char *event, fc_slice key);
void kvs_on_key_missed(void *owner, uint8_t db, fc_slice key);
