/* Replicated mode: every node tells the others about its subscribers and blocked clients (kv/core/registry.h), so
 * that PUBLISH and PUBSUB count all subscribers, and blocked clients are served in order of arrival across nodes.
 *
 * The information is advisory. The delivery of messages and elements does not depend on it. */
#pragma once

#include "kv/core/registry.h"

/* Sends the state of an entry whose local clients have changed to all other nodes. */
void kvs_shared_registry_update(server *s, registry_kind kind, const registry_entry *p);
void kvs_shared_registry_receive(server *s, uint64_t from, fc_slice payload);
/* Forgets the clients of disconnected nodes, and lets the others detect lost updates. Called periodically. */
void kvs_shared_registry_tick(server *s);
