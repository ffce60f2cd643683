/* Ordered map of byte strings in one contiguous memory area, with a single writer and lock-free readers.
 *
 * Each level is a sorted linked list of blocks of up to 14 keys. A block on level n + 1 holds the first keys and
 * offsets of blocks on level n. A search moves right while the next block starts at or before the key, then down. Only
 * level 0 determines the contents; a missing upper link just costs an extra step, as in Lehman and Yao's B-link tree.
 *
 * At a million keys, a search touches six blocks with one or two cache misses. A classic skip list follows about thirty
 * links with a dozen misses. Each slot caches the key's length and first 16 bytes, so most comparisons skip the entry.
 *
 * Keys are ordered by memcmp, then by length. Links are 32-bit offsets in 8-byte units, so processes may map the list
 * at different addresses, and it can hold up to 32 GiB.
 *
 * As in Masstree, a block's order is a 64-bit permutation word: an insertion fills a free slot and publishes it with
 * one store. Removals, replacements and splits then increment the block's version, before any memory is reused. Readers
 * check the version before and after reading, and retry if it changed. They write nothing, so a stalled reader blocks
 * no one and memory is reused immediately, but they must copy data before validating it (fc_skiplist_read). There is no
 * write-in-progress flag, so a crashed writer does not block readers.
 *
 * Invariants
 *   1. After every store, readers find each key that is not being inserted or removed, with its old or new value.
 *   2. An entry is immutable once it is visible.
 *   3. A failed call changes nothing.
 *   4. Block versions never decrease. Block memory is reused for entries only after the generation is incremented
 *      (recovery, clear), which restarts all readers. Entry data is thus never mistaken for a version.
 *   5. After a writer crash, fc_skiplist_lock drops duplicates left by an incomplete split or merge, rebuilds the upper
 *      levels and frees unreferenced memory.
 *
 * Thread and process safety: each function says whether it is for the writer only or also for concurrent readers.
 * Concurrent readers must use fc_skiplist_read*, unless entries are never removed or replaced, as in a memtable. A
 * growable list (bytes < max) can move in memory and must have a single user. */
#pragma once

#include "fc/base/base.h"

#define FC_SKIPLIST_MIN_BYTES 8192ull
#define FC_SKIPLIST_MAX_BYTES (32ull << 30)
#define FC_SKIPLIST_KEY_MAX (1u << 20)   /* Maximum key size in bytes. It limits how much a reader may have to copy. */
#define FC_SKIPLIST_VALUE_MAX (1u << 28) /* Maximum value size in bytes. */

enum {
    FC_SKIPLIST_EFULL = -1,   /* The memory limit has been reached. */
    FC_SKIPLIST_ESIZE = -2,   /* The key, value or memory size is out of range. */
    FC_SKIPLIST_EFORMAT = -3, /* The memory does not hold a compatible list. */
    FC_SKIPLIST_EBUSY = -4,   /* Another live process holds the write lock. */
    FC_SKIPLIST_ENOMEM = -5,  /* Allocation failed. */
    FC_SKIPLIST_ESPACE = -6,  /* The read buffer is too small; see the cursor's `need`. */
};

/* Process-local handle to a skip list. */
typedef struct fc_skiplist {
    char *base;
    uint64_t size;   /* Current size in bytes. */
    uint64_t max;    /* Maximum size in bytes; equals `size` if the list cannot grow. */
    uint64_t mapped; /* Bytes to unmap on close; 0 if the caller owns the memory. */
} fc_skiplist;

typedef struct fc_skiplist_item {
    /* Inside the list, the value follows the key, which is zero-padded to a multiple of 8 bytes. Copies made by
     * fc_skiplist_read have no padding. */
    fc_slice key, value;
} fc_skiplist_item;

/* A position in the list. All fields except `item` and `need` are internal. */
typedef struct fc_skiplist_cursor {
    fc_skiplist_item item;
    size_t need; /* Required buffer size after FC_SKIPLIST_ESPACE. */
    uint32_t block, version, generation, entry;
    uint8_t slot;
} fc_skiplist_cursor;

typedef enum fc_skiplist_op {
    FC_SKIPLIST_EQ = 0, /* Exact match. */
    FC_SKIPLIST_GE,     /* Smallest key >= the argument. */
    FC_SKIPLIST_GT,     /* Smallest key > the argument. */
    FC_SKIPLIST_LE,     /* Largest key <= the argument. */
    FC_SKIPLIST_LT,     /* Largest key < the argument. */
    FC_SKIPLIST_FIRST,  /* Smallest key in the list. Like FC_SKIPLIST_LAST, it ignores the key argument. */
    FC_SKIPLIST_LAST,
} fc_skiplist_op;

/* Create a list in process-private memory. Its size is initially `bytes`, and doubles as needed up to `max`. If the two
 * are equal, the list never moves in memory. Pages are committed on first use. Returns 0, FC_SKIPLIST_ESIZE or
 * FC_SKIPLIST_ENOMEM. Only the writer may call this. */
int fc_skiplist_open(fc_skiplist *l, uint64_t bytes, uint64_t max);
/* Attach to the list in caller-owned, 8-byte aligned memory, initializing it if the memory is zeroed. `tag` is a
 * caller-defined format identifier that must match that of an existing list. Returns 0 or a negative error code.
 * Readers may call this concurrently with the writer. */
int fc_skiplist_share(fc_skiplist *l, void *memory, uint64_t bytes, uint64_t tag);
/* Close the handle. This frees a list from fc_skiplist_open, but leaves the memory of a list from fc_skiplist_share
 * unchanged. No other thread may be using the handle. */
void fc_skiplist_close(fc_skiplist *l);

/* Acquire the write lock of a shared list. Only one thread per process may do so (fc/shm/pidlock.h, invariant 2).
 *
 * If the previous writer crashed, this recovers the list in O(n) without blocking readers, using one bit of scratch
 * memory per 8 bytes. Returns 0, FC_SKIPLIST_EBUSY after `wait_ns`, or another error code if recovery fails. */
int fc_skiplist_lock(fc_skiplist *l, uint64_t wait_ns);
void fc_skiplist_unlock(fc_skiplist *l);
/* Return the PID that holds the write lock, or 0. */
uint32_t fc_skiplist_writer(const fc_skiplist *l);

/* Set the key's value. Returns 1 if inserted, 0 if replaced, FC_SKIPLIST_EFULL or FC_SKIPLIST_ESIZE. A replacement
 * needs space for both values. Bulk loads are fastest and most compact in ascending key order. Only the writer may call
 * this. */
int fc_skiplist_put(fc_skiplist *l, fc_slice key, fc_slice value);
/* Insert the key unless it exists. Returns 1 if inserted, 0 if it exists, or a negative error code. `found`, if not
 * NULL, receives the stored item. In a list without removals, the owner may update that value in place with atomic
 * stores. Only the writer may call this. */
int fc_skiplist_insert(fc_skiplist *l, fc_slice key, fc_slice value, fc_skiplist_item *found);
#define FC_SKIPLIST_PREFETCH_MAX 32u
/* Prefetch the blocks needed to insert up to FC_SKIPLIST_PREFETCH_MAX keys. This overlaps the CPU cache misses, which
 * dominate insertion time in a large list. Only the writer may call this. */
void fc_skiplist_prefetch(const fc_skiplist *l, const fc_slice *keys, size_t n);
/* Return a 32-bit reference to a stored item (not a copy), for use in secondary indexes. It is valid until the item is
 * removed or replaced. Only the writer may call this. */
uint32_t fc_skiplist_ref(const fc_skiplist *l, const fc_skiplist_item *item);
/* Resolve a reference from fc_skiplist_ref. Only the writer may call this. */
void fc_skiplist_entry(const fc_skiplist *l, uint32_t ref, fc_skiplist_item *item);
/* Remove the key. Returns 1, or 0 if it is absent. Unless `removed` is NULL, it receives the removed item, which stays
 * readable until the next put or insert. Only the writer may call this. */
int fc_skiplist_remove(fc_skiplist *l, fc_slice key, fc_skiplist_item *removed);
/* Remove the first or last key. Returns 1, or 0 if the list is empty. Only the writer may call this. */
int fc_skiplist_pop(fc_skiplist *l, bool last, fc_skiplist_item *removed);
/* Remove all keys. Only the writer may call this. */
void fc_skiplist_clear(fc_skiplist *l);

/* Position the cursor relative to `key` according to `op`. Returns false if no key matches. c->item points into the
 * list and is valid until the next modification, or until close in a fixed-size, insert-only list. Readers may call
 * this concurrently with the writer. */
bool fc_skiplist_seek(const fc_skiplist *l, fc_slice key, fc_skiplist_op op, fc_skiplist_cursor *c);
/* Advance to the next key, even if the current one was removed. Returns false at the end. c->item.key must still be
 * readable, because it is used to seek again after a modification. Readers may call this concurrently with the
 * writer. */
bool fc_skiplist_next(const fc_skiplist *l, fc_skiplist_cursor *c);
bool fc_skiplist_prev(const fc_skiplist *l, fc_skiplist_cursor *c);

/* Seek like fc_skiplist_seek, but copy the key and value to `buf`, which is safe during concurrent removals. Returns 1,
 * 0 if no key matches, or FC_SKIPLIST_ESPACE; in that case, retry with c->need bytes. Readers may call this
 * concurrently with the writer. */
int fc_skiplist_read(const fc_skiplist *l, fc_slice key, fc_skiplist_op op, fc_skiplist_cursor *c, char *buf,
                     size_t cap);
/* Copy the next or previous item, with the return values of fc_skiplist_read. `buf` must still start with the current
 * key (grow it with realloc), and needs space for that key plus the new item. Readers may call this concurrently with
 * the writer. */
int fc_skiplist_read_next(const fc_skiplist *l, fc_skiplist_cursor *c, bool backwards, char *buf, size_t cap);

/* Return the number of keys less than `key`, in O(log n). Only the writer may call this. */
uint64_t fc_skiplist_rank(const fc_skiplist *l, fc_slice key);
/* Seek to the item at `index` in O(log n). Returns false if the index is out of range. Only the writer may call
 * this. */
bool fc_skiplist_at(const fc_skiplist *l, uint64_t index, fc_skiplist_cursor *c);

/* Return the number of keys. Readers may call this concurrently with the writer. */
uint64_t fc_skiplist_count(const fc_skiplist *l);
/* Return the bytes that the list has allocated. Unlike fc_skiplist_bytes_used, this includes freed memory that awaits
 * reuse. Readers may call this concurrently with the writer. */
uint64_t fc_skiplist_bytes(const fc_skiplist *l);
uint64_t fc_skiplist_bytes_used(const fc_skiplist *l);

/* Return a static message for an error code. */
const char *fc_skiplist_strerror(int error);
