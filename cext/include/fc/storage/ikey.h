/* Internal keys: a user key plus a tag of a 56-bit sequence number and an 8-bit type, as in LevelDB.
 *
 * Keys sort bytewise by user key, then by descending tag (newest first). The encoded tag follows the user key as 8
 * little-endian bytes, so encoded keys must not be compared with memcmp.
 *
 * Invariants:
 *   1. Sequence numbers, and therefore internal keys, are unique within a store.
 *   2. Decoders reject unknown types, so future types cannot be misread.
 *
 * All functions are pure. */
#pragma once

#include "fc/base/slice.h"
#include "fc/base/varint.h"

#define FC_SEQ_MAX ((1ull << 56) - 1) /* A snapshot at this sequence number sees all writes. */
#define FC_KEY_MAX (1u << 20)         /* Maximum user key size in bytes. */
#define FC_VALUE_MAX (1u << 28)       /* Maximum value size in bytes. */
#define FC_TAG_BYTES 8u

/* Entry type. These values are stored on disk. */
typedef enum fc_key_type {
    FC_KEY_DELETE = 1,
    FC_KEY_VALUE = 2,
    FC_KEY_EXPIRING = 3, /* The value is prefixed with an 8-byte expiry time in Unix milliseconds. */
    /* Range tombstone: deletes from the entry's key up to, but excluding, the key stored as its value. */
    FC_KEY_RANGE_DELETE = 4,
} fc_key_type;

#define FC_EXPIRY_BYTES 8u

static inline uint64_t fc_tag(uint64_t seq, fc_key_type type) { return seq << 8 | type; }
static inline uint64_t fc_tag_seq(uint64_t tag) { return tag >> 8; }
static inline fc_key_type fc_tag_type(uint64_t tag) { return (fc_key_type)(tag & 0xFF); }
/* Return the tag (sequence number and type) with which a seek finds a key's newest version visible at `snapshot`. */
static inline uint64_t fc_tag_seek(uint64_t snapshot) { return snapshot << 8 | 0xFF; }

/* Return whether `type` is a value or a point tombstone. Range tombstones are stored separately. */
static inline bool fc_type_is_point(unsigned type) { return type >= FC_KEY_DELETE && type <= FC_KEY_EXPIRING; }

/* Compare user keys bytewise. Returns a negative value, 0 or a positive value. */
static inline int fc_key_compare(fc_slice a, fc_slice b)
{
    if (FC_LIKELY(a.n >= 8 && b.n >= 8)) { /* Fast path: compare the first 8 bytes. */
        uint64_t x = __builtin_bswap64(fc_get64(a.p)), y = __builtin_bswap64(fc_get64(b.p));
        if (x != y)
            return x < y ? -1 : 1;
    }
    return fc_slice_compare(a, b);
}

static inline bool fc_key_equal(fc_slice a, fc_slice b)
{
    return a.n == b.n && (a.n == 0 || memcmp(a.p, b.p, a.n) == 0);
}

static inline int fc_ikey_compare(fc_slice a, uint64_t a_tag, fc_slice b, uint64_t b_tag)
{
    int c = fc_key_compare(a, b);
    return c ? c : (a_tag < b_tag) - (a_tag > b_tag);
}
