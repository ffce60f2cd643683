/* Keyspace notifications: Pub/Sub messages for the events that a keyspace reports.
 *
 * Every replica sees the events of a write when it applies the write, and publishes them to its own subscribers. In a
 * sharded cluster, only the group's leader does, because clients subscribe on every node, as in Redis Cluster.
 *
 * A node that replays its log publishes nothing twice: in replicated mode, SUBSCRIBE waits until the node has caught
 * up, and subscribers are disconnected when a snapshot replaces the keyspace. */
#pragma once

#include "kv/core/server.h"

#define NOTIFICATION_FLAGS_MAX 32u /* Capacity for the text of notify-keyspace-events. */

/* Convert between the text of notify-keyspace-events and its bits. Parsing returns false if a letter is unknown. */
bool kvs_notifications_parse(fc_slice text, uint32_t *bits);
void kvs_notifications_format(uint32_t bits, char text[NOTIFICATION_FLAGS_MAX]);
uint32_t kvs_notifications_get(const server *s);
/* REQUIRES: `text` is valid. */
void kvs_notifications_set(server *s, const char *text);
