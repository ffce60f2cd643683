/* Maps keys to hash slots, and slots to the shards of this node and to the nodes that serve them. */
#include <stdlib.h>
#include <string.h>

#include "kv/topology/cluster/leaders.h"
#include "slots.h"

uint32_t kvs_slot_of_key(fc_slice key) { return fc_crc16_slot(key.p, key.n); }

/* Sets *slot to the hash slot of a command's keys, or to NO_SLOT if it has none. Returns false if the keys are in
 * different slots, or if memory is exhausted. */
bool kvs_slot_of_keys(const fc_command *command, const fc_slice *args, uint32_t argc, uint32_t *slot)
{
    *slot = NO_SLOT;
    if (has_fixed_key(command)) {
        uint32_t first = fc_command_first_key(command);
        if (first) /* The position 0 means that the command has no key. */
            *slot = fc_crc16_slot(args[first].p, args[first].n);
        return true;
    }
    uint32_t *positions = malloc(argc * sizeof *positions);
    if (!positions)
        return false;
    int count = kvs_command_keys(command, args, argc, positions, argc);
    bool same = true;
    for (int i = 0; i < count && same; i++) {
        uint32_t key_slot = fc_crc16_slot(args[positions[i]].p, args[positions[i]].n);
        same = i == 0 || key_slot == *slot;
        *slot = key_slot;
    }
    free(positions);
    return same;
}

static uint32_t slot_of_item(server *s, const batch *b, const item *it)
{
    if (it->kind == ITEM_RESULT)
        return kvs_batch_result(b, it).slot;
    if (!it->command->run) /* It is a server command. */
        return NO_SLOT;
    uint32_t slot = NO_SLOT;
    uint32_t argc;
    const fc_slice *args = kvs_batch_args(s, b, it, &argc);
    if (args)
        kvs_slot_of_keys(it->command, args, argc, &slot);
    return slot;
}

/* Returns the hash slot of a queued request, or NO_SLOT. All keys of a transaction share one slot, so its first command
 * with a key decides. */
uint32_t kvs_slot_of_batch(server *s, const batch *b, const item *it)
{
    if (it->kind != ITEM_TRANSACTION)
        return slot_of_item(s, b, it);
    for (uint32_t i = 1; i <= it->count; i++) {
        uint32_t slot = slot_of_item(s, b, &it[i]);
        if (slot != NO_SLOT)
            return slot;
    }
    return NO_SLOT;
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

/* A wildcard before the end of the hash tag could match a brace, so that part of the pattern must be literal. */
uint32_t kvs_slot_of_pattern(fc_slice pattern)
{
    size_t literal = 0;
    while (literal < pattern.n && !memchr("*?[\\", pattern.p[literal], 4))
        literal++;
    bool has_tag = fc_crc16_tag(pattern.p, literal).n < literal;
    return has_tag || literal == pattern.n ? fc_crc16_slot(pattern.p, literal) : NO_SLOT;
}

static bool has_address(const server *s, uint64_t id) { return id == s->settings.id || kvs_peers_find(s, id); }

uint64_t kvs_primary_of(const server *s, uint32_t number)
{
    uint64_t leader = kvs_leader_of(s, number);
    if (has_address(s, leader))
        return leader;
    const slot_group *g = &cluster_of(s)->groups[number];
    uint64_t fallback = 0;
    for (uint32_t i = 0; i < g->replica_count; i++) {
        if (!has_address(s, g->replicas[i]))
            continue;
        if (kvs_is_node_up(s, g->replicas[i]))
            return g->replicas[i];
        fallback = g->replicas[i];
    }
    return fallback;
}
