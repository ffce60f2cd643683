/* The features of the server, in the order in which their hooks run (core/feature.h). FEATURE(name) stands for the
 * variable kvs_name_feature, which that feature's file defines. The list also has the parts of topologies that need
 * state, hooks or commands. The order matters in these cases:
 *
 *     admit        tracking must see every request, also one that acl refuses; monitor must not show such a request
 *     key_event    transaction notices a new key before a subscriber is told
 *     key_missed   scripting postpones the event until the script is committed; notifications publishes it
 *     open         config reads the ACL file before leaderless creates its directory
 *     free         cluster closes the connections to the peers before leaderless closes its store
 *
 * Commands are also looked up in this order, so the frequent ones come first. */
#include "kv/assembly.h"
#include "kv/core/spec.h"
#include "kv/features/introspection/introspection.h"

/* clang-format off */
#define FEATURES \
    FEATURE(standalone) \
    FEATURE(cluster) \
    FEATURE(forwarder) \
    FEATURE(relay) \
    FEATURE(coverage) \
    FEATURE(node_lists) \
    FEATURE(roll_call) \
    FEATURE(follower_memory) \
    FEATURE(cross_shard) \
    FEATURE(connection) \
    FEATURE(client_command) \
    FEATURE(transaction) \
    FEATURE(blocking) \
    FEATURE(tracking) \
    FEATURE(acl) \
    FEATURE(pubsub) \
    FEATURE(introspection) \
    FEATURE(config) \
    FEATURE(parameters) \
    FEATURE(config_command) \
    FEATURE(info) \
    FEATURE(wait) \
    FEATURE(role) \
    FEATURE(slowlog) \
    FEATURE(cluster_command) \
    FEATURE(scripting) \
    FEATURE(consistency) \
    FEATURE(acl_command) \
    FEATURE(backup) \
    FEATURE(monitor) \
    FEATURE(latency) \
    FEATURE(save) \
    FEATURE(sentinel) \
    FEATURE(memory) \
    FEATURE(leaderless) \
    FEATURE(once) \
    FEATURE(notifications) \
    FEATURE(unsupported)
/* clang-format on */

#define FEATURE(name) extern feature kvs_##name##_feature;
FEATURES
#undef FEATURE

static void register_features(void)
{
#define FEATURE(name) kvs_register_feature(&kvs_##name##_feature);
    FEATURES
#undef FEATURE
    kvs_index_commands();
    kvs_index_specs();
}

void kvs_load_features(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, register_features);
}

/* It needs no server, so the features may not have been loaded yet. */
void fc_kvserver_command_docs(fc_resp_out *out)
{
    kvs_load_features();
    kvs_put_command_docs(out);
}
