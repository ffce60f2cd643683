/* Handles key prefixes that use leaderless (Dynamo-style) replication but are configured differently on different
 * nodes. Commands on such keys either use larger quorums or are rejected. */
#include <errno.h>
#include <stdlib.h>

#include "fc/kv/args.h"
#include "kv/topology/cluster/cluster.h"
#include "leaderless_keys.h"

/* Applies the policy for prefixes on which the nodes' settings disagree. Each gets new quorums, and one that has an
 * error text is refused with it from now on. Returns 0 or -ENOMEM. */
int fc_kvserver_set_prefixes(fc_kvserver *s, const fc_kv_prefix *prefixes, uint32_t count)
{
    fc_kv_prefix *refused = malloc((count + 1) * sizeof *refused); /* The 1 avoids malloc(0). */
    if (!refused)
        return -ENOMEM;
    free(cluster_of(s)->refused);
    cluster_of(s)->refused = refused;
    cluster_of(s)->refused_count = 0;
    for (const fc_kv_prefix *p = prefixes; p < prefixes + count; p++) {
        bool is_refused = p->error[0] != '\0';
        if (is_refused)
            refused[cluster_of(s)->refused_count++] = *p;
        if (kvs_leaderless_store(s))
            fc_leaderless_adjust(kvs_leaderless_store(s), p->prefix, p->r, p->w, is_refused);
    }
    return 0;
}

static const char *find_key_error(const server *s, fc_slice key)
{
    const cluster_state *cluster = cluster_of(s);
    for (uint32_t i = 0; i < cluster->refused_count; i++)
        if (fc_arg_starts_with(key, cluster->refused[i].prefix))
            return cluster->refused[i].error;
    return NULL;
}

const char *kvs_find_prefix_error(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (!command) /* An unknown command may be a leaderless one, such as SIBLINGS, whose key is args[1]. */
        return argc > 1 ? find_key_error(s, args[1]) : NULL;
    if (as_server_command(command) || !has_arity(command, argc))
        return NULL;
    uint32_t *positions = malloc(argc * sizeof *positions);
    if (!positions)
        return "OOM not enough memory for the command's arguments";
    const char *error = NULL;
    int count = kvs_command_keys(command, args, argc, positions, argc);
    for (int i = 0; i < count && !error; i++)
        error = find_key_error(s, args[positions[i]]);
    free(positions);
    return error;
}
