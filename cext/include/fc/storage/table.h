/* SSTables: immutable files of sorted internal keys and values.
 *
 * Data blocks are followed by a Bloom filter of user keys, range tombstones, properties, an index with one separator
 * key per block, and a footer (see docs/storage/table.md). Checksums cover the whole file and are seeded with the table
 * ID and offset, which detects misplaced blocks.
 *
 * Readers keep the single-level index and the filter in memory: about 450 KiB for a 64 MiB table with 8 KiB blocks, and
 * 640 KiB for half a million keys. A partitioned index would save memory for cold tables, but cost an extra block read
 * per lookup.
 *
 * Keys are prefix-compressed, with a restart point every 16 keys. A lookup binary-searches the restart points and then
 * scans. A per-block hash index would save only two of about five comparisons.
 *
 * Invariants:
 *   1. Entries must be added in strictly ascending internal key order (FC_TABLE_EORDER).
 *   2. Readers verify checksums and also bounds-check all decoded values. Corruption gives FC_TABLE_ECORRUPT (see
 *   fc_table_damage), never wrong data.
 *   3. The caller must call fc_table_writer_sync and fc_names_sync before referring to a finished table.
 *   4. Writer errors are sticky. The caller must delete the file.
 *   5. A writer holds one block, FC_TABLE_WRITE_BYTES of output, the index, 8 bytes per user key and the range
 *   tombstones.
 *
 * An open table is thread-safe. Writers and iterators are not. */
#pragma once

#include "fc/storage/block_cache.h"
#include "fc/storage/codec.h"
#include "fc/storage/disk.h"
#include "fc/storage/iter.h"
#include "fc/storage/range_set.h"

typedef struct fc_table fc_table;
typedef struct fc_table_writer fc_table_writer;

enum {
    FC_TABLE_ECORRUPT = -10501, /* Corruption; fc_damage has the location. */
    FC_TABLE_EFORMAT = -10502,  /* The footer has an unsupported format version. */
    FC_TABLE_EORDER = -10503,   /* The entry does not sort after the previous one. */
    FC_TABLE_ESIZE = -10504,    /* Oversized key or value, over 2^32 blocks, or unknown entry type. */
    FC_TABLE_ECODEC = -10505,   /* The block's compression library is not installed. */
};

#define FC_TABLE_WRITE_BYTES (128u << 10)
#define FC_TABLE_BLOCK_MIN 512u
#define FC_TABLE_BLOCK_MAX (1u << 20)

typedef struct fc_table_options {
    uint32_t block_bytes;      /* Target uncompressed data block size. */
    uint32_t restart_interval; /* Keys between restart points, from 1 to 128. */
    uint32_t filter_bits;      /* Bloom filter bits per key, from 0 (no filter) to 32. 10 gives 1% false positives. */
    /* Compression type. A block is compressed only if the library is installed and it shrinks by 1/8. */
    fc_codec codec;
    const fc_codecs *codecs; /* Compression libraries, or NULL. */
    /* Secret key of the Bloom filter's hash function. If it differs from fc_lookup.hash_key, lookups cannot reuse their
     * precomputed hash. */
    fc_hash_key hash_key;
    uint64_t id; /* Table ID, usually the file number. */
    /* ID of the table's keyspace. It is stored in the file, so that repair can work without a manifest. */
    uint32_t owner;
} fc_table_options;

/* Defaults: 8 KiB blocks, restart interval 16, 10 filter bits, no compression. */
extern const fc_table_options FC_TABLE_OPTIONS;

/* Table statistics. Slices are owned by the table or writer that returned them. */
typedef struct fc_table_properties {
    uint64_t id;
    uint32_t owner;
    uint64_t entries, keys; /* Number of entries and of distinct user keys. */
    uint64_t deletes, expiring, ranges;
    /* Total uncompressed sizes. Keys include their tag (sequence number and entry type). */
    uint64_t key_bytes, value_bytes;
    uint64_t blocks, data_bytes, file_bytes;
    uint64_t first_seq, last_seq;       /* Sequence range, including range tombstones. 0 if empty. */
    uint64_t first_expiry, last_expiry; /* Earliest and latest expiry in Unix milliseconds. */
    fc_slice smallest, largest;         /* Inclusive user key bounds, including range tombstones. */
} fc_table_properties;

/* The location and description of corruption in a file. */
typedef struct fc_damage {
    char name[FC_DISK_NAME_MAX + 1];
    uint64_t offset;
    const char *what; /* Description of the corruption, as a static string. */
} fc_damage;

/* --- writing ---------------------------------------------------------------------------------------------------- */

/* Create a table file. Returns 0, -EEXIST if it exists, -EINVAL for invalid options, or another error. */
int fc_table_writer_open(fc_disk *disk, const char *name, const fc_table_options *options, fc_table_writer **out);
/* Append a value or point tombstone, in ascending internal key order. Returns 0 or an error. */
int fc_table_add(fc_table_writer *w, fc_slice user, uint64_t tag, fc_slice value);
/* Add a range tombstone, in any order, before fc_table_finish. Empty ranges are ignored. */
int fc_table_add_range(fc_table_writer *w, const fc_range *range);
/* Estimate the file size if the table were finished now. */
uint64_t fc_table_writer_bytes(const fc_table_writer *w);
/* Write the last block, metadata and footer. Slices in `properties` (optional) are valid until the writer is closed. */
int fc_table_finish(fc_table_writer *w, fc_table_properties *properties);
/* Sync the table file. Returns 0, -EINVAL before fc_table_finish, or the first error of any call on this writer. */
int fc_table_writer_sync(fc_table_writer *w);
/* Close the file, finished or not, and free the writer. */
void fc_table_writer_close(fc_table_writer *w);

/* --- reading ---------------------------------------------------------------------------------------------------- */

/* Open a table for reading. `cache` and `codecs` are optional and must outlive it. `damage` (optional) is filled in on
 * FC_TABLE_ECORRUPT and FC_TABLE_EFORMAT. */
int fc_table_open(fc_disk *disk, const char *name, fc_block_cache *cache, const fc_codecs *codecs, fc_damage *damage,
                  fc_table **out);
/* Close the table and evict its cached blocks. REQUIRES: no iterators or calls are active. */
void fc_table_close(fc_table *t);

const fc_table_properties *fc_table_get_properties(const fc_table *t);
const fc_range_set *fc_table_ranges(const fc_table *t);
/* Return the table's memory usage in bytes, excluding cached blocks. */
uint64_t fc_table_memory(const fc_table *t);
/* Get the first corruption detected in the table. Returns false if there is none. */
bool fc_table_damage(const fc_table *t, fc_damage *out);

/* Look up a key. Returns FC_FOUND, FC_DELETED, FC_ABSENT or an error. */
int fc_table_get(fc_table *t, const fc_lookup *lookup, fc_found *out);
/* Return false if the table definitely has no entry or range tombstone for the key. Does no disk I/O. */
bool fc_table_may_contain(const fc_table *t, const fc_lookup *lookup);

/* Create an iterator, or return NULL if out of memory. `read_options` may be NULL. */
fc_iter *fc_table_iter(fc_table *t, const fc_read_options *read_options);

/* Estimate the size of the data blocks between two keys, without disk I/O. */
uint64_t fc_table_bytes_between(const fc_table *t, fc_slice from, fc_slice to);

/* Progress of fc_table_verify. Zero-initialize before use. */
typedef struct fc_table_check {
    uint64_t block; /* Index of the next block to verify. */
    uint64_t entries, deletes, expiring;
    uint64_t damaged; /* Number of corrupt blocks. */
    bool done;
} fc_table_check;

/* Verify the next block, bypassing the cache. Returns 1 if more remain, 0 when done, or an error. After
 * FC_TABLE_ECORRUPT, verification can continue unless check->done is set. To see each corruption, call
 * fc_table_clear_damage between calls; this requires exclusive access to the table. */
int fc_table_verify(fc_table *t, fc_table_check *check);
/* Clear the recorded corruption, so that fc_table_damage reports the next one. */
void fc_table_clear_damage(fc_table *t);

const char *fc_table_strerror(int error);
