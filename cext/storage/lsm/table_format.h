/* On-disk table encoding (see docs/storage/table.md) and the state of an open table. */
#pragma once

#include "bytes.h"
#include "fc/storage/table.h"

#define TABLE_MAGIC "fctbl001"
#define TABLE_VERSION 1u
#define TABLE_FOOTER 64u
/* Block trailer size: codec and checksum. */
#define TABLE_TRAILER 5u
#define TABLE_RAW_MAX (FC_KEY_MAX + FC_VALUE_MAX + FC_TABLE_BLOCK_MAX + 4096u) /* Maximum uncompressed block size. */

#define TABLE_NOWAIT_BYTES_MAX 65536u /* Largest block that a non-blocking read copies from the page cache. */

/* Meta blocks in file order. Their sizes in the footer exclude the trailer; 0 means absent. */
enum { META_FILTER, META_RANGES, META_PROPERTIES, META_INDEX, META_COUNT };

typedef struct table_footer {
    uint64_t id, data_bytes;
    uint32_t owner;
    uint32_t meta[META_COUNT];
} table_footer;

static inline uint64_t meta_bytes(uint32_t n) { return n ? (uint64_t)n + TABLE_TRAILER : 0; }

void table_put_footer(char out[TABLE_FOOTER], const table_footer *f);
/* Decode a footer. Returns 0, or FC_TABLE_EFORMAT or FC_TABLE_ECORRUPT with a description in *what. */
int table_get_footer(const char in[TABLE_FOOTER], uint64_t file_bytes, table_footer *f, const char **what);

/* Return the initial CRC value for the block at file offset `offset` of the table `id`. */
uint32_t table_seed(uint64_t id, uint64_t offset);
/* Append the trailer to the `n`-byte block at `p`, which will be written at `offset`. */
void table_seal(char *p, size_t n, fc_codec codec, uint64_t id, uint64_t offset);
/* Return whether the block's checksum is valid. */
bool table_check(const char *p, size_t n, uint64_t id, uint64_t offset);

/* Encode the properties block. Fields stored in the footer are omitted. */
bool table_put_properties(bytes *out, const fc_table_properties *p, const fc_hash_key *hash_key);
/* Decode the properties block. Slices point into `in`. */
bool table_get_properties(fc_slice in, fc_table_properties *p, fc_hash_key *hash_key);

/* In-memory state of an open table */

/* The decoded index block, with one separator key per data block. Separator i is >= all keys in block i and < all keys
 * in block i + 1. For a fast search, `words` holds the first 8 bytes of each separator after the prefix that all of
 * them share. */
typedef struct table_index {
    uint32_t n;
    size_t common; /* Length of the prefix that all index keys share. */
    /* Arrays with one element per data block. `words` has the first 8 bytes of the block's index key after the common
     * prefix, and `tags` has that key's sequence number and type. `offsets` has the block's file offset, plus a final
     * element for the end of the last block. */
    uint64_t *words, *tags, *offsets;
    /* The index keys of all blocks are concatenated in `keys`. key_ends[i] is the offset at which key i ends. */
    uint32_t *key_ends;
    bytes keys;
} table_index;

struct fc_table {
    fc_file *file;
    fc_block_cache *cache;
    const fc_codecs *codecs;
    fc_cached_file *cached; /* NULL if there is no block cache. */
    char *meta;             /* Buffer with the table's meta blocks. The slices below point into it. */
    fc_slice filter;
    fc_hash_key hash_key;
    fc_table_properties properties;
    fc_range_set ranges;
    void *range_memory;
    table_index index;
    /* Whether `damage` describes the first corruption found in this table: 0 if not, 1 while a thread is filling it in,
     * 2 once it is complete. */
    int damaged;
    fc_damage damage;
};

/* Block index functions, defined in table_index.c */

/* Decode the index block. Returns false if it is corrupt or allocation fails; in the latter case *alloc_ok is false. */
bool table_index_open(table_index *x, fc_slice in, uint64_t blocks, uint64_t data_bytes, bool *alloc_ok);
void table_index_close(table_index *x);
/* Return the block that could contain the internal key, or x->n if it sorts after all blocks. */
uint32_t table_index_find(const table_index *x, fc_slice user, uint64_t tag);
static inline fc_slice table_separator(const table_index *x, uint32_t i)
{
    uint32_t from = i ? x->key_ends[i - 1] : 0;
    return (fc_slice){x->keys.p + from, x->key_ends[i] - from};
}

/* Functions defined in table_read.c */

/* Record the table's first corruption and return FC_TABLE_ECORRUPT. */
int table_report_corruption(fc_table *t, uint64_t offset, const char *what);
/* Load data block `i`. The caller must release *out. */
int table_load(fc_table *t, uint32_t i, bool memory_only, bool no_fill_cache, bool bypass_cache, fc_block **out);
