/* copy.h - what copies are made of (copy.c writes them, load.c reads them).
 *
 *     record   kind, and then
 *     'K'      the beginning: format, now_ms, index
 *     'P'      a part of a large value: 8 bytes of length, bytes
 *     0 ...    a key, by its type: flags, version, [when it ends], length of key, key, 8 bytes of length, value
 *
 * Numbers are varints but for lengths that are known only when all is written. The value of a key that is IN_PARTS is
 * what the parts since the last such key make together. There are no checksums: who stores or sends a copy has them. */
#ifndef FC_KV_KEYSPACE_SNAPSHOT_H
#define FC_KV_KEYSPACE_SNAPSHOT_H

#include "entry.h"
#include "fc/base/varint.h"

#define COPY_BEGINNING 'K'
#define COPY_FORMAT 1
#define COPY_PART 'P'
#define COPY_IN_PARTS 128u /* a flag beside those of entries */

/* Is it in the copy, and not written yet? */
static inline bool is_due(const fc_keyspace *k, const entry *e)
{
    return e->version <= k->copy.since && reversed(e->hash) >= k->copy.at;
}

/* Queues a large collection in its current state. False: out of memory. */
bool take_picture(fc_keyspace *k, const entry *e);
void end_first_picture(fc_keyspace *k);

/* checksum.c, which shares the walk. */
void checksum_before_change(fc_keyspace *k, const entry *e);
void checksum_end(fc_keyspace *k);

#endif
