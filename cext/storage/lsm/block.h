/* Data blocks: sorted, prefix-compressed entries with restart points (see docs/storage/table.md). Readers bounds-check
 * every length, even if the checksum is valid. */
#pragma once

#include "bytes.h"
#include "fc/storage/ikey.h"

/* --- building --------------------------------------------------------------------------------------------------- */

typedef struct block_builder {
    bytes out, key; /* `out` is the block encoded so far, and `key` is the last key added. */
    uint32_t *restarts;
    uint32_t restart_n, restart_cap, interval, since_restart;
} block_builder;

void block_builder_free(block_builder *b);
/* Append an entry, which must sort after the previous one. Returns false if out of memory. */
bool block_add(block_builder *b, fc_slice user, uint64_t tag, fc_slice value);
/* Append the restart array, completing the block in b->out. */
bool block_finish(block_builder *b);
void block_reset(block_builder *b);
static inline size_t block_bytes(const block_builder *b) { return b->out.n + 4 * (size_t)b->restart_n + 4; }

/* --- reading ---------------------------------------------------------------------------------------------------- */

/* An iterator position within a block. */
typedef struct block_cursor {
    const char *p;
    uint32_t end;       /* Offset at which the entries end and the restart array starts. */
    uint32_t restart_n; /* Number of restart points. */
    uint32_t at, next;  /* Offsets of the current and next entry. at == end if there is none. */
    bytes key;
    uint64_t tag;
    fc_slice value;
} block_cursor;

typedef enum block_status {
    BLOCK_END = 0, /* No more entries. */
    BLOCK_OK = 1,
    BLOCK_CORRUPT = -1,
    BLOCK_NO_MEMORY = -2,
} block_status;

/* Attach the cursor to a block, reusing its key buffer. */
block_status block_open(block_cursor *c, const char *p, size_t n);
/* Return whether the restart offsets ascend and each points to an entry with a full key, as binary search requires. */
bool block_restarts_valid(const block_cursor *c);
block_status block_first(block_cursor *c);
block_status block_last(block_cursor *c);
block_status block_next(block_cursor *c);
block_status block_prev(block_cursor *c);
block_status block_seek(block_cursor *c, fc_slice user, uint64_t tag);
/* Find the newest version of the key `user` whose tag (sequence number and type) is <= `tag`. Sets the cursor's tag and
 * value, but not its key. */
block_status block_get(block_cursor *c, fc_slice user, uint64_t tag);
