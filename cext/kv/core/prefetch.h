/* CPU cache prefetching of the keys of upcoming commands. */
#pragma once

#include "server.h"

/* Prefetches the keys of the first few RESP requests at `p`. Returns the number of bytes examined. */
size_t kvs_prefetch_requests(const server *s, uint8_t db, const char *p, size_t n);
/* Prefetches the keys of the first few log entry commands at `p`. Returns the end of those commands. */
const char *kvs_prefetch_entry(const shard *sh, const char *p, const char *end);
