/* The keyspace snapshot format. The first byte of each record is its kind:
 *
 *     'K'         header: format version, timestamp, log index, and each database's number of keys
 *     'D'         one byte: the database of the key that follows immediately. Omitted for database 0.
 *     'P'         part of a large value: 8-byte length, bytes
 *     a kv_type   key of that type: flags, version, optional expiry, key length, key, for a stream its
 *                 counters (stream.h), 8-byte length, value
 *
 * Numbers are varints, except for the 8-byte lengths, which are filled in after the data is written. If a key has the
 * flag SNAPSHOT_IN_PARTS, its value is the concatenation of all 'P' records since the previous key with that flag.
 * Checksums are left to the storage or transport layer. */
#pragma once

#include "entry.h"
#include "fc/base/varint.h"

#define SNAPSHOT_HEADER 'K'
#define SNAPSHOT_FORMAT 4
#define SNAPSHOT_DATABASE 'D'
#define SNAPSHOT_PART 'P'
/* Flag of a key record whose value is stored in the preceding SNAPSHOT_PART records. It shares a byte with entry.flags,
 * so it must use a bit that those flags do not. */
#define SNAPSHOT_IN_PARTS 128u

/* Returns whether an entry of table `t` belongs in the snapshot and has not been written yet. A table that was created
 * during the snapshot has only newer entries. */
static inline bool needs_snapshot(const fc_keyspace *k, const table *t, const entry *e)
{
    if (e->version > k->snapshot.since)
        return false;
    /* The scan visits the databases in order, and within one the keys in order of their bit-reversed hashes. */
    if (t->snapshot_db != k->snapshot.db)
        return t->snapshot_db > k->snapshot.db;
    return reversed(e->hash) >= k->snapshot.at;
}

static inline bool is_scan_complete(const fc_keyspace *k) { return k->snapshot.db == TABLES; }
/* Moves the snapshot's cursor to position `next`. Position 0 ends a table, so the scan continues with the next one. */
void ks_advance_scan(fc_keyspace *k, uint64_t next);

/* Captures the current state of a large collection and queues it for incremental serialization. Returns false if memory
 * is exhausted. */
bool ks_queue_view(fc_keyspace *k, uint8_t db, const entry *e);
void ks_end_first_view(fc_keyspace *k);

/* The keyspace checksum (checksum.c) reuses the snapshot mechanism. While it is being computed, these functions
 * are called before a key changes and when the table scan ends. */
void ks_checksum_before_change(fc_keyspace *k, const entry *e);
void ks_checksum_end(fc_keyspace *k);
