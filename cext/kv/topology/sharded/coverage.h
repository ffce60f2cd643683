/* Makes a command on the whole keyspace cover each key once, or fail, although a client sends it to one node after
 * another and each node covers only the groups that it leads. */
#pragma once

#include "kv/topology/cluster/cluster.h"

typedef struct coverage {
    bool must_wait;    /* The client is held, and its request is dispatched again later. */
    const char *error; /* Why the command must fail, or NULL. */
    /* Otherwise it may run, under the leaders that this number identifies. Its lower half is the sum of their terms.
     * The upper half is their hash, because two nodes may each have seen another one of two changes. */
    uint64_t epoch;
} coverage;

/* Decides whether a command on the whole keyspace may run now. Without `is_start` it continues a scan, whose caller
 * compares the epochs. REQUIRES: the client has no pending commands. */
coverage kvs_check_coverage(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, bool is_start);
/* Tells the other nodes that this one runs such a command, which must not have replied yet. */
void kvs_announce_coverage(client *c, const fc_command *command, uint64_t epoch, bool is_start);
/* Takes that message, PEER_COVERAGE, from another node. */
void kvs_coverage_receive(server *s, fc_slice payload);
