/* Maps keys to hash slots, and slots to the shards of this node. */
#include <stdlib.h>

#include "slots.h"

uint32_t kvs_slot_of_key(fc_slice key) { return fc_crc16_slot(key.p, key.n); }

bool kvs_slot_of_keys(const fc_command *command, const fc_slice *args, uint32_t argc, uint32_t *slot)
{
    *slot = NO_SLOT;
    if (has_fixed_key(command)) {
        uint32_t first = fc_command_first_key(command);
        if (first)
            *slot = fc_crc16_slot(args[first].p, args[first].n);
        return true;
    }
    uint32_t *at = malloc(argc * sizeof *at);
    if (!at)
        return false;
    int n = kvs_command_keys(command, args, argc, at, argc);
    bool same = true;
    for (int i = 0; i < n && same; i++) {
        uint32_t one = fc_crc16_slot(args[at[i]].p, args[at[i]].n);
        same = i == 0 || one == *slot;
        *slot = one;
    }
    free(at);
    return same;
}

uint32_t kvs_slot_of_batch(server *s, const batch *b, const item *it)
{
    uint32_t slot = NO_SLOT, count = it->kind == ITEM_TRANSACTION ? it->count : 1;
    for (it += it->kind == ITEM_TRANSACTION; count-- && slot == NO_SLOT; it++) {
        if (it->kind == ITEM_RESULT) {
            slot = kvs_batch_result(b, it).slot;
            continue;
        }
        uint32_t argc;
        const fc_slice *args = it->command->run ? kvs_batch_args(s, b, it, &argc) : NULL;
        if (args)
            kvs_slot_of_keys(it->command, args, argc, &slot);
    }
    return slot;
}

static shard *any_led_shard(const server *s)
{
    FOR_SHARDS (s, sh)
        if (!sh->is_metadata && sh->is_leader)
            return sh;
    return NULL;
}

shard *kvs_shard_of_slot(const server *s, uint32_t slot)
{
    if (slot == NO_SLOT)
        return any_led_shard(s);
    uint32_t number = cluster_of(s)->group_of[slot];
    return number ? s->shards[number] : NULL;
}
