#include <stdlib.h>

#include "fc/base/event.h"
#include "internal.h"

void *take_memory(size_t n)
{
    void *p = malloc(n);
    if (FC_UNLIKELY(p == NULL))
        fc_out_of_memory(n);
    return p;
}

void *resize_memory(void *p, size_t n)
{
    p = realloc(p, n);
    if (FC_UNLIKELY(p == NULL))
        fc_out_of_memory(n);
    return p;
}
