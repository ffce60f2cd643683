/* An upper bound on the work of a sequence of writes, none of which has been applied yet. */
#ifndef FC_KV_COMMANDS_LIMITS_H
#define FC_KV_COMMANDS_LIMITS_H

#include "fc/kv/keyspace.h"

/* Returns whether this call of a write is cheap, as fc_command.cheap defines it. */
bool ks_is_cheap(const fc_command *c, const fc_slice *args, uint32_t argc);

/* What the earlier writes of the sequence may have done to the keyspace. */
typedef struct cost_forecast {
    uint64_t unseen_bytes; /* Any key may have gained this much data. */
    bool may_shrink;       /* Any string may have been deleted or shortened. */
} cost_forecast;

/* Returns the most bytes that a write may scan or allocate after the writes in `f`, and adds it to `f`. Returns 0
 * unless the command is FC_COMMAND_COSTLY. */
uint64_t ks_worst_cost(fc_keyspace *k, uint8_t db, const fc_command *c, const fc_slice *args, uint32_t argc,
                       cost_forecast *f);

#endif
