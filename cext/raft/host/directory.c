/* Things by number: sorted, as there are hundreds and they seldom change. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "internal.h"

static uint64_t number_of(const void *thing)
{
    uint64_t number;
    memcpy(&number, thing, sizeof number);
    return number;
}

/* The place of the first that is not below. */
static uint32_t place_of(const directory *d, uint64_t number)
{
    uint32_t low = 0, high = d->len;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (number_of(d->all[middle]) < number)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

void *directory_find(const directory *d, uint64_t number)
{
    uint32_t at = place_of(d, number);
    return at < d->len && number_of(d->all[at]) == number ? d->all[at] : NULL;
}

void *directory_after(const directory *d, uint64_t number)
{
    uint32_t at = number == UINT64_MAX ? d->len : place_of(d, number + 1);
    return at < d->len ? d->all[at] : NULL;
}

int directory_add(directory *d, void *thing)
{
    if (d->len == d->cap) {
        uint32_t cap = d->cap ? d->cap * 2 : 8;
        void **all = realloc(d->all, cap * sizeof *all);
        if (!all)
            return -ENOMEM;
        d->all = all;
        d->cap = cap;
    }
    uint32_t at = place_of(d, number_of(thing));
    memmove(d->all + at + 1, d->all + at, (d->len - at) * sizeof *d->all);
    d->all[at] = thing;
    d->len++;
    return 0;
}

void directory_remove(directory *d, uint64_t number)
{
    uint32_t at = place_of(d, number);
    if (at == d->len || number_of(d->all[at]) != number)
        return;
    memmove(d->all + at, d->all + at + 1, (--d->len - at) * sizeof *d->all);
}
