/* The life of a cluster node. These functions implement the members of `topology` that both modes share. */
#pragma once

#include "cluster.h"

#define QUEUED_COPIES 2u /* topology.queued_copies of a node with two followers. */

/* Opens the data directory and loads its snapshots. Log entries are applied later, once a leader has established the
 * commit index. */
int kvs_cluster_open(server *s, const cluster_mode *mode, fc_kv_diagnostic *diagnostic);
int kvs_cluster_start(server *s);
void kvs_cluster_tick(server *s);
/* Returns whether a node that is shutting down has served clients for long enough. It does so for one more election
 * timeout, because other nodes redirect clients to it until they learn of the new leaders. */
bool kvs_cluster_is_leaving(const server *s);
/* Returns whether shutdown can stop waiting for other nodes to take over. `is_done` tells whether a client needs this
 * node no longer. */
bool kvs_cluster_is_drained(const server *s, bool (*is_done)(const client *c));
int kvs_cluster_stop(server *s);

void kvs_cluster_add_stats(server *s, fc_kv_stats *stats);
void kvs_cluster_report_log(const server *s, fc_wal_report *report);
bool kvs_cluster_is_own_disk_full(const server *s);
