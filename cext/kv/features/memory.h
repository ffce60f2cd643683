/* The memory use that MEMORY and INFO report. */
#pragma once

#include "kv/core/server.h"

typedef struct memory_usage { /* Sizes are in bytes. */
    uint64_t used, peak, resident, system;
    double ratio; /* Fragmentation ratio: resident bytes divided by used bytes. */
} memory_usage;
memory_usage kvs_memory_usage(server *s);
