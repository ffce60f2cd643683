/* What the other nodes' `available` settings require of this node: larger quorums, or refusing a prefix altogether. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

int fc_kvserver_set_prefixes(fc_kvserver *s, const fc_kv_prefix *prefixes, uint32_t count)
{
    fc_kv_prefix *refused = malloc((count + 1) * sizeof *refused);
    if (!refused)
        return -ENOMEM;
    free(s->refused);
    s->refused = refused;
    s->refused_count = 0;
    for (const fc_kv_prefix *p = prefixes; p < prefixes + count; p++) {
        if (p->error[0])
            refused[s->refused_count++] = *p;
        if (available_keys(s))
            fc_available_adjust(available_keys(s), p->prefix, p->r, p->w, p->error[0]);
    }
    return 0;
}

static const char *find_key_refusal(const server *s, fc_slice key)
{
    for (const fc_kv_prefix *p = s->refused; p < s->refused + s->refused_count; p++) {
        size_t n = strlen(p->prefix);
        if (key.n >= n && memcmp(key.p, p->prefix, n) == 0)
            return p->error;
    }
    return NULL;
}

const char *find_prefix_refusal(const server *s, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (!command) /* Leaderless keys have commands of their own. */
        return argc > 1 ? find_key_refusal(s, args[1]) : NULL;
    if (own_of(command) || !has_arity(command, argc))
        return NULL;
    uint32_t *at = malloc(argc * sizeof *at);
    if (!at)
        return "OOM no memory for so many arguments";
    const char *error = NULL;
    for (int i = 0, n = command_keys(command, args, argc, at, argc); i < n && !error; i++)
        error = find_key_refusal(s, args[at[i]]);
    free(at);
    return error;
}
