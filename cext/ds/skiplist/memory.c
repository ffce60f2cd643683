#include <sys/mman.h>
#include <unistd.h>

#include "layout.h"

#define HUGE_PAGE (2ull << 20)

/* Map anonymous memory, with huge pages if it is large enough. With 4 KiB pages, random searches in 60 MB spend a third
 * of their time on TLB misses. */
static char *map(uint64_t size)
{
    uint64_t extra = size >= HUGE_PAGE ? HUGE_PAGE : 0;
    char *p = mmap(NULL, size + extra, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (p == MAP_FAILED)
        return NULL;
    if (extra) {
        uint64_t skip = (HUGE_PAGE - (uintptr_t)p % HUGE_PAGE) % HUGE_PAGE;
        if (skip)
            munmap(p, skip);
        if (extra - skip)
            munmap(p + skip + size, extra - skip);
        p += skip;
        madvise(p, size, MADV_HUGEPAGE);
    }
    return p;
}

static bool grow(fc_skiplist *l, uint64_t need)
{
    uint64_t size = l->size;
    while (size < need && size < l->max)
        size = size * 2 < l->max ? size * 2 : l->max;
    if (size < need || size == l->size)
        return false;
    char *p = map(size);
    if (!p)
        return false;
    if (mremap(l->base, l->mapped, size, MREMAP_MAYMOVE | MREMAP_FIXED, p) == MAP_FAILED) {
        munmap(p, size);
        return false;
    }
    if (size >= HUGE_PAGE)
        madvise(p, size, MADV_HUGEPAGE);
    l->base = p;
    l->size = l->mapped = size;
    skip_head_of(l)->size = size;
    return true;
}

static void skip_init(fc_skiplist *l, uint64_t tag)
{
    skip_head *h = skip_head_of(l);
    h->layout = SKIP_VERSION;
    h->tag = tag;
    h->size = l->size;
    h->count = 0;
    h->top = SKIP_HEAD_UNITS;
    h->used = (uint64_t)h->top * 8;
    h->root = skip_alloc_block(l, 0);
}

int fc_skiplist_open(fc_skiplist *l, uint64_t bytes, uint64_t max)
{
    uint64_t page = (uint64_t)sysconf(_SC_PAGESIZE);
    if (bytes > max || max > FC_SKIPLIST_MAX_BYTES || max < FC_SKIPLIST_MIN_BYTES)
        return FC_SKIPLIST_ESIZE;
    if (bytes < FC_SKIPLIST_MIN_BYTES)
        bytes = FC_SKIPLIST_MIN_BYTES;
    bytes = (bytes + page - 1) & ~(page - 1);
    max = (max + page - 1) & ~(page - 1);
    char *base = map(bytes);
    if (!base)
        return FC_SKIPLIST_ENOMEM;
    /* A nearly empty list should not occupy a huge page. A growing list must stay one mapping, for mremap. */
    if (bytes == max && bytes >= HUGE_PAGE)
        madvise(base, HUGE_PAGE, MADV_NOHUGEPAGE);
    *l = (fc_skiplist){.base = base, .size = bytes, .max = max, .mapped = bytes};
    skip_init(l, 0);
    STORE(&skip_head_of(l)->magic, SKIP_MAGIC);
    return 0;
}

int fc_skiplist_share(fc_skiplist *l, void *memory, uint64_t bytes, uint64_t tag)
{
    bytes &= ~7ull;
    if (bytes < FC_SKIPLIST_MIN_BYTES || bytes > FC_SKIPLIST_MAX_BYTES || (uintptr_t)memory % 8 != 0)
        return FC_SKIPLIST_ESIZE;
    fc_skiplist list = {.base = memory, .size = bytes, .max = bytes};
    skip_head *h = skip_head_of(&list);
    if (LOAD(&h->magic) == 0) {
        if (fc_pidlock_acquire(&h->init_lock, FC_PIDLOCK_WAIT_NS) != 0)
            return FC_SKIPLIST_EBUSY;
        if (LOAD(&h->magic) == 0) {
            skip_reset_free_lists(&list);
            skip_init(&list, tag);
            STORE(&h->magic, SKIP_MAGIC);
        }
        fc_pidlock_release(&h->init_lock);
    }
    if (h->magic != SKIP_MAGIC || h->layout != SKIP_VERSION || h->tag != tag || h->size != bytes)
        return FC_SKIPLIST_EFORMAT;
    *l = list;
    return 0;
}

void fc_skiplist_close(fc_skiplist *l)
{
    if (l->mapped)
        munmap(l->base, l->mapped);
    *l = (fc_skiplist){.base = NULL};
}

int fc_skiplist_lock(fc_skiplist *l, uint64_t wait_ns)
{
    skip_head *h = skip_head_of(l);
    if (fc_pidlock_acquire(&h->writer, wait_ns) != 0)
        return FC_SKIPLIST_EBUSY;
    int error = h->dirty ? skip_recover(l) : 0;
    if (error)
        fc_pidlock_release(&h->writer);
    else
        STORE(&h->dirty, 1);
    return error;
}

void fc_skiplist_unlock(fc_skiplist *l)
{
    STORE(&skip_head_of(l)->dirty, 0);
    fc_pidlock_release(&skip_head_of(l)->writer);
}

uint32_t fc_skiplist_writer(const fc_skiplist *l) { return LOAD(&skip_head_of(l)->writer.owner); }
uint64_t fc_skiplist_count(const fc_skiplist *l) { return LOAD(&skip_head_of(l)->count); }
uint64_t fc_skiplist_bytes(const fc_skiplist *l) { return (uint64_t)LOAD(&skip_head_of(l)->top) * 8; }
uint64_t fc_skiplist_bytes_used(const fc_skiplist *l) { return LOAD(&skip_head_of(l)->used); }

/* A free chunk's first word holds the offset of the next free chunk (low 32 bits) and its own size (high 32 bits). */
static uint32_t free_next(const fc_skiplist *l, uint32_t ref) { return (uint32_t)*skip_at(l, ref); }
static uint64_t free_units(const fc_skiplist *l, uint32_t ref) { return *skip_at(l, ref) >> 32; }

/* Return the size class of a chunk. Chunks in a class c > SKIP_SMALL have at least 64 << (c - SKIP_SMALL - 1) units. */
static unsigned class_of(uint64_t units)
{
    return units <= SKIP_SMALL ? (unsigned)units : SKIP_SMALL + 1 + (unsigned)(57 - __builtin_clzll(units));
}

void skip_release(fc_skiplist *l, uint32_t ref, uint64_t units)
{
    uint32_t *list = &skip_head_of(l)->free_entries[class_of(units)];
    STORE(skip_at(l, ref), units << 32 | *list);
    *list = ref;
}

void skip_reset_free_lists(fc_skiplist *l)
{
    skip_head *h = skip_head_of(l);
    memset(h->free_entries, 0, sizeof h->free_entries);
    h->free_leaves = h->free_inners = 0;
}

/* Allocate the first `units` 8-byte words of a free chunk and return their offset. The rest of the chunk stays free.
 * The chunk is the one that the free list link `*word` points to, or the head of `list` if `word` is NULL. */
static uint32_t split_chunk(fc_skiplist *l, uint64_t *word, uint32_t *list, uint64_t units)
{
    uint32_t ref = word ? (uint32_t)*word : *list;
    uint64_t rest = free_units(l, ref) - units;
    uint32_t next = free_next(l, ref);
    if (word)
        STORE(word, (*word & ~0xffffffffull) | next);
    else
        *list = next;
    if (rest)
        skip_release(l, ref + (uint32_t)units, rest);
    return ref;
}

/* Maximum number of chunks examined per free list. */
#define SCAN_MAX 16

static uint32_t alloc_from_class(fc_skiplist *l, uint64_t units)
{
    skip_head *h = skip_head_of(l);
    unsigned class = class_of(units);
    uint64_t *word = NULL;
    uint32_t ref = h->free_entries[class];
    for (int i = 0; ref && i < SCAN_MAX; i++) {
        if (free_units(l, ref) >= units)
            return split_chunk(l, word, &h->free_entries[class], units);
        word = skip_at(l, ref);
        ref = free_next(l, ref);
    }
    return 0;
}

static uint32_t alloc_from_larger_class(fc_skiplist *l, uint64_t units)
{
    skip_head *h = skip_head_of(l);
    for (unsigned class = class_of(units) + 1; class < SKIP_CLASSES; class++)
        if (h->free_entries[class])
            return split_chunk(l, NULL, &h->free_entries[class], units);
    return 0;
}

static uint32_t alloc_from_top(fc_skiplist *l, uint64_t units)
{
    skip_head *h = skip_head_of(l);
    if ((h->top + units) * 8 > l->size) {
        if (!grow(l, (h->top + units) * 8))
            return 0;
        h = skip_head_of(l);
    }
    uint32_t ref = h->top;
    STORE(&h->top, ref + (uint32_t)units);
    return ref;
}

uint32_t skip_alloc(fc_skiplist *l, uint64_t units)
{
    uint32_t ref = alloc_from_class(l, units);
    if (!ref)
        ref = alloc_from_top(l, units);
    if (!ref)
        ref = alloc_from_larger_class(l, units);
    if (ref)
        skip_head_of(l)->used += units * 8;
    return ref;
}

void skip_free(fc_skiplist *l, uint32_t ref, uint64_t units)
{
    skip_head_of(l)->used -= units * 8;
    skip_release(l, ref, units);
}

/* Allocate a chunk from the free lists that can hold `units` 8-byte words starting at a cache line boundary. Only
 * chunks of up to `units + more` words are considered. Returns the chunk's offset and stores its size in `*found`, or
 * returns 0 if none is found. */
static uint32_t alloc_alignable(fc_skiplist *l, uint64_t units, uint64_t more, uint64_t *found)
{
    skip_head *h = skip_head_of(l);
    for (uint64_t size = units; size <= units + more; size++) {
        uint64_t *word = NULL;
        uint32_t ref = h->free_entries[size];
        for (int i = 0; ref && i < SCAN_MAX; i++) {
            if (units + -(uint64_t)ref % SKIP_LINE_UNITS <= size) {
                *found = size;
                return split_chunk(l, word, &h->free_entries[size], size);
            }
            word = skip_at(l, ref);
            ref = free_next(l, ref);
        }
    }
    return 0;
}

/* Allocate cache-aligned memory for a block. The padding on both sides goes to the free lists. */
static uint32_t alloc_aligned(fc_skiplist *l, uint64_t units)
{
    skip_head *h = skip_head_of(l);
    const uint64_t more = SKIP_LINE_UNITS - 1;
    uint64_t size = units + -(uint64_t)h->top % SKIP_LINE_UNITS;
    uint32_t ref = alloc_from_top(l, size);
    if (!ref)
        ref = alloc_alignable(l, units, more, &size);
    if (!ref && (ref = alloc_from_larger_class(l, units + more)))
        size = units + more;
    if (!ref)
        return 0;
    uint64_t before = -(uint64_t)ref % SKIP_LINE_UNITS;
    if (before)
        skip_release(l, ref, before);
    if (size > before + units)
        skip_release(l, ref + (uint32_t)(before + units), size - before - units);
    skip_head_of(l)->used += units * 8;
    return ref + (uint32_t)before;
}

uint32_t skip_alloc_block(fc_skiplist *l, uint32_t level)
{
    skip_head *h = skip_head_of(l);
    uint64_t units = level ? SKIP_INNER_UNITS : SKIP_LEAF_UNITS;
    uint32_t *list = level ? &h->free_inners : &h->free_leaves;
    uint32_t ref = *list;
    skip_block *b;
    if (ref) {
        b = skip_block_at(l, ref);
        *list = b->next;
        h->used += units * 8;
    } else {
        ref = alloc_aligned(l, units);
        if (!ref)
            return 0;
        b = skip_block_at(l, ref);
        STORE(&b->version, 0);
    }
    STORE(&b->level, level);
    STORE(&b->next, 0);
    STORE(&b->prev, 0);
    STORE(&b->order, 0xdcba9876543210ull);
    return ref;
}

/* Put a block on its free list. Its version is incremented first, so that readers that are still using it retry. */
void skip_free_block(fc_skiplist *l, uint32_t ref)
{
    skip_head *h = skip_head_of(l);
    skip_block *b = skip_block_at(l, ref);
    uint32_t *list = b->level ? &h->free_inners : &h->free_leaves;
    STORE(&b->version, b->version + 1);
    STORE(&b->next, *list);
    *list = ref;
    h->used -= (b->level ? SKIP_INNER_UNITS : SKIP_LEAF_UNITS) * 8;
}

const char *fc_skiplist_strerror(int error)
{
    switch (error) {
    case FC_SKIPLIST_EFULL:
        return "the skip list is full";
    case FC_SKIPLIST_ESIZE:
        return "the skip list's key, value or memory size is out of range";
    case FC_SKIPLIST_EFORMAT:
        return "the memory does not hold a skip list of the requested size and key type";
    case FC_SKIPLIST_EBUSY:
        return "another process holds the write lock of the skip list";
    case FC_SKIPLIST_ENOMEM:
        return "out of memory";
    default:
        return "the read buffer is too small for the skip list item";
    }
}
