/* A map from 64-bit IDs to objects. It is a sorted array, because it holds only hundreds of items and rarely
 * changes. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/array.h"
#include "internal.h"

static uint64_t number_of(const void *item)
{
    uint64_t number;
    memcpy(&number, item, sizeof number);
    return number;
}

/* Return the index of the first item whose ID is at least `number`. */
static uint32_t lower_bound(const id_map *d, uint64_t number)
{
    uint32_t low = 0, high = d->len;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (d->ids[middle] < number)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

void *raft_id_map_find(const id_map *d, uint64_t number)
{
    uint32_t at = lower_bound(d, number);
    return at < d->len && d->ids[at] == number ? d->all[at] : NULL;
}

void *raft_id_map_next(const id_map *d, uint64_t number)
{
    uint32_t at = number == UINT64_MAX ? d->len : lower_bound(d, number + 1);
    return at < d->len ? d->all[at] : NULL;
}

int raft_id_map_add(id_map *d, void *item)
{
    if (d->len == d->cap && !FC_ARRAY_GROW(d->all, d->cap, 8))
        return -ENOMEM;
    if (d->len == d->ids_cap && !FC_ARRAY_GROW(d->ids, d->ids_cap, 8))
        return -ENOMEM;
    uint32_t at = lower_bound(d, number_of(item));
    memmove(d->all + at + 1, d->all + at, (d->len - at) * sizeof *d->all);
    memmove(d->ids + at + 1, d->ids + at, (d->len - at) * sizeof *d->ids);
    d->all[at] = item;
    d->ids[at] = number_of(item);
    d->len++;
    return 0;
}

void raft_id_map_remove(id_map *d, uint64_t number)
{
    uint32_t at = lower_bound(d, number);
    if (at == d->len || d->ids[at] != number)
        return;
    d->len--;
    memmove(d->all + at, d->all + at + 1, (d->len - at) * sizeof *d->all);
    memmove(d->ids + at, d->ids + at + 1, (d->len - at) * sizeof *d->ids);
}

void raft_id_map_free(id_map *d)
{
    free(d->all);
    free(d->ids);
}
