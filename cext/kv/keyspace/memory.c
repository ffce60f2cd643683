#include <stdlib.h>

#include "fc/base/event.h"
#include "internal.h"

void *ks_malloc(size_t n)
{
    void *p = malloc(n);
    if (FC_UNLIKELY(p == NULL))
        fc_out_of_memory(n);
    return p;
}

void *ks_realloc(void *p, size_t n)
{
    p = realloc(p, n);
    if (FC_UNLIKELY(p == NULL))
        fc_out_of_memory(n);
    return p;
}
