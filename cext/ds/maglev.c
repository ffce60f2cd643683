#include "fc/ds/maglev.h"

#include <stdlib.h>

/* A node's permutation of the slots: offset, offset + skip, ... modulo the prime table size. */
typedef struct preference {
    uint32_t next;
    uint32_t skip;
    uint32_t credit;
} preference;

/* Nodes claim their next preferred free slot in round-robin order. Each round gives a node `weight` credits, and a slot
 * costs the largest weight, so a node of half that weight claims a slot every second round. */
int fc_maglev_fill(uint16_t *slots, uint32_t size, const fc_maglev_node *nodes, uint32_t n)
{
    preference *preferences = calloc(n, sizeof *preferences);
    if (preferences == NULL)
        return -1;
    uint32_t max_weight = 0;
    for (uint32_t i = 0; i < n; i++) {
        preferences[i].next = (uint32_t)(fc_hash_mix(nodes[i].id) % size);
        preferences[i].skip = (uint32_t)(fc_hash_mix(~nodes[i].id) % (size - 1)) + 1;
        if (nodes[i].weight > max_weight)
            max_weight = nodes[i].weight;
    }
    for (uint32_t i = 0; i < size; i++)
        slots[i] = FC_MAGLEV_NONE;
    for (uint32_t filled = 0, i = 0; max_weight > 0 && filled < size; i = (i + 1) % n) {
        preference *pref = &preferences[i];
        pref->credit += nodes[i].weight;
        if (pref->credit < max_weight)
            continue;
        pref->credit -= max_weight;
        while (slots[pref->next] != FC_MAGLEV_NONE)
            pref->next = (pref->next + pref->skip) % size;
        slots[pref->next] = (uint16_t)i;
        filled++;
    }
    free(preferences);
    return 0;
}
