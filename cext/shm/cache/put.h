/* Helpers shared by fc_cache_set and streaming insertion. */
#pragma once

#include "internal.h"

/* Validate an entry's size and tag count. Returns 0, FC_CACHE_EBIG or FC_CACHE_ETAGS. */
int cache_check(const fc_cache *c, const fc_cache_new *n);
cache_entry cache_head_for(const fc_cache_new *n, uint64_t hash, uint64_t now);
/* Write the header, tags, key and metadata to the chain, and return the position of the value. */
cache_cursor cache_write_head(const fc_cache *c, cache_shard *s, uint32_t first, const cache_entry *head,
                              const fc_cache_new *n);
/* Return whether the key has a fresh entry. */
bool cache_fresh(const fc_cache *c, const cache_shard *s, uint64_t hash, fc_slice key, uint64_t now);
/* Begin inserting an entry whose value is written in pieces. Returns 0 on success or a negative error. Returns 1 if the
 * insertion is skipped: either the cache was cleared since the caller created n->stamp, or `absent_only` is set and the
 * key has a fresh entry. */
int cache_put_begin(fc_cache *c, fc_cache_put *put, const fc_cache_new *n, bool absent_only, uint64_t now);
int cache_put_commit(fc_cache *c, fc_cache_put *put, bool absent_only, uint64_t now);
