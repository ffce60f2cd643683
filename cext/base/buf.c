#include "fc/base/buf.h"

#include <malloc.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/queue.h>

#ifndef __has_feature
#define __has_feature(name) 0
#endif
#if defined(__SANITIZE_ADDRESS__) || __has_feature(address_sanitizer)
#define SANITIZED
#endif

/* Poison released buffers, so that AddressSanitizer detects use after release. Fill new ones with a pattern that is
 * neither a valid pointer nor a valid bool, so that a use of uninitialized state fails every time. */
#ifdef SANITIZED
#include <sanitizer/asan_interface.h>
#define POISON(buf) ASAN_POISON_MEMORY_REGION((buf)->data, (buf)->cap)
#define UNPOISON(buf) (ASAN_UNPOISON_MEMORY_REGION((buf)->data, (buf)->cap), memset((buf)->data, 0xA5, (buf)->cap))
#else
#define POISON(buf) ((void)0)
#define UNPOISON(buf) ((void)0)
#endif

#define SLAB_BYTES (256u * 1024u)
#define CLASSES 3

#define OBJECT_STEP 32u
#define OBJECT_CLASSES 32u
#ifdef SANITIZED
#define SPARE_OBJECT_BYTES 0u /* The sanitizer must see each release. */
#else
#define SPARE_OBJECT_BYTES (2u << 20)
#endif

static const uint32_t class_bytes[CLASSES] = {4096, 16384, 65536};

/* Header of a slab, stored in its first cache line. A slab is aligned to its size, so masking a block's address yields
 * the header. */
typedef struct slab {
    LIST_ENTRY(slab) link; /* Links in the partial or unused list. A fully allocated slab is in neither. */
    fc_buf *free;
    uint32_t size_class;
    uint32_t in_use;
    uint32_t fresh; /* Index of the first never-allocated block. Lazy initialization avoids touching pages. */
} slab;

/* The slabs of one buffer size. Allocation prefers partly used slabs, so that empty ones can be unmapped. */
typedef struct slab_class {
    LIST_HEAD(, slab) partial, unused;
    /* Length of the `unused` list, and the shortest that it has been since the last call of fc_bufpool_trim. */
    uint32_t unused_len, unused_low;
} slab_class;

struct fc_bufpool {
    slab_class classes[CLASSES];
    /* List k has released objects of at least k * OBJECT_STEP bytes, linked through their first word. */
    void *spare_objects[OBJECT_CLASSES];
    size_t spare_object_bytes;
    size_t mapped, in_use, bytes_max;
    fc_budget budget;
};

static uint32_t slab_blocks(uint32_t size_class) { return SLAB_BYTES / class_bytes[size_class] - 1; }

/* A gap precedes each block. Otherwise all blocks would start in the same few CPU cache sets, and most hold little
 * data. The gaps of a slab add up to a page (Bonwick, "The Slab Allocator", 1994, section 4.3). */
static fc_buf *block_at(slab *s, uint32_t index)
{
    size_t gap = 4096 / (slab_blocks(s->size_class) + 1);
    return (fc_buf *)((char *)s + gap + index * (class_bytes[s->size_class] + gap));
}

static slab *slab_of(fc_buf *buf) { return (slab *)((uintptr_t)buf & ~(uintptr_t)(SLAB_BYTES - 1)); }

static void slab_unmap(fc_bufpool *pool, slab *s)
{
#ifdef SANITIZED
    ASAN_UNPOISON_MEMORY_REGION(s, SLAB_BYTES);
#endif
    munmap(s, SLAB_BYTES);
    pool->mapped -= SLAB_BYTES;
}

fc_bufpool *fc_bufpool_new(size_t bytes_max)
{
    fc_bufpool *pool = calloc(1, sizeof *pool);
    if (pool)
        pool->budget.total = pool->bytes_max = bytes_max;
    return pool;
}

void *fc_object_get(fc_bufpool *pool, size_t n)
{
    size_t k = n / OBJECT_STEP + 1;
    void **object = k < OBJECT_CLASSES ? pool->spare_objects[k] : NULL;
    if (!object)
        return malloc(k < OBJECT_CLASSES && SPARE_OBJECT_BYTES > 0 ? k * OBJECT_STEP : n);
    pool->spare_objects[k] = *object;
    __builtin_prefetch(*object, 1);
    pool->spare_object_bytes -= k * OBJECT_STEP;
    return object;
}

void *fc_object_get_zeroed(fc_bufpool *pool, size_t n)
{
    void *object = fc_object_get(pool, n);
    return object ? memset(object, 0, n) : NULL;
}

void fc_object_recycle(fc_bufpool *pool, void *object)
{
    size_t k = malloc_usable_size(object) / OBJECT_STEP;
    if (!k || k >= OBJECT_CLASSES || pool->spare_object_bytes + k * OBJECT_STEP > SPARE_OBJECT_BYTES) {
        free(object);
        return;
    }
    *(void **)object = pool->spare_objects[k];
    pool->spare_objects[k] = object;
    pool->spare_object_bytes += k * OBJECT_STEP;
}

static void free_spare_objects(fc_bufpool *pool)
{
    for (size_t k = 1; k < OBJECT_CLASSES; k++)
        while (pool->spare_objects[k])
            free(fc_object_get(pool, (k - 1) * OBJECT_STEP));
}

void fc_bufpool_free(fc_bufpool *pool)
{
    if (!pool)
        return;
    free_spare_objects(pool);
    for (int c = 0; c < CLASSES; c++)
        for (slab *s = LIST_FIRST(&pool->classes[c].unused), *next; s; s = next) {
            next = LIST_NEXT(s, link);
            slab_unmap(pool, s);
        }
    free(pool);
}

size_t fc_bufpool_mapped(const fc_bufpool *pool) { return pool->mapped; }
size_t fc_bufpool_in_use(const fc_bufpool *pool) { return pool->in_use; }

fc_budget *fc_bufpool_budget(fc_bufpool *pool) { return &pool->budget; }

/* Return how much the client may add while its share, less `reserve`, could still hold `growth` times its memory. */
static uint64_t headroom(const fc_bufpool *pool, fc_account client, uint64_t reserve, unsigned growth)
{
    uint64_t available = fc_budget_available(&pool->budget, client);
    uint64_t needed = reserve + (growth - 1) * pool->budget.held[client];
    return available > needed ? (available - needed) / growth : 0;
}

/* All clients together spend at most half of the total in this way, and one client a thirteenth. */
uint64_t fc_bufpool_optional(const fc_bufpool *pool, fc_account client)
{
    return headroom(pool, client, pool->budget.total / 8 * 3, 5);
}

/* Every client can make one request at a time, even if others have used up the total. */
bool fc_bufpool_admits(const fc_bufpool *pool, fc_account client)
{
    return pool->budget.held[client] < 2 * FC_BUF_LARGE || headroom(pool, client, 0, 3);
}

size_t fc_bufpool_read_size(const fc_bufpool *pool, fc_account client)
{
    if (FC_LIKELY(fc_bufpool_optional(pool, client)))
        return FC_BUF_LARGE;
    return headroom(pool, client, pool->budget.total / 8, 5) ? FC_BUF_MEDIUM : FC_BUF_SMALL;
}

fc_buf *fc_buf_charge(fc_buf *buf, fc_account client)
{
    if (!buf)
        return NULL;
    if (buf->account)
        fc_budget_release(&buf->pool->budget, buf->account, sizeof *buf + buf->cap);
    if ((buf->account = client))
        fc_budget_charge(&buf->pool->budget, client, sizeof *buf + buf->cap);
    return buf;
}

bool fc_bufpool_has_spare(const fc_bufpool *pool)
{
    for (int c = 0; c < CLASSES; c++)
        if (pool->classes[c].unused_len)
            return true;
    return false;
}

bool fc_bufpool_trim(fc_bufpool *pool)
{
    free_spare_objects(pool);
    for (int c = 0; c < CLASSES; c++) {
        slab_class *k = &pool->classes[c];
        for (; k->unused_low; k->unused_low--, k->unused_len--) {
            slab *s = LIST_FIRST(&k->unused);
            LIST_REMOVE(s, link);
            slab_unmap(pool, s);
        }
        k->unused_low = k->unused_len;
    }
    return fc_bufpool_has_spare(pool);
}

static slab *slab_map(fc_bufpool *pool, uint32_t size_class)
{
    if (pool->mapped + SLAB_BYTES > pool->bytes_max)
        return NULL;
    /* Map twice the size and unmap the excess to get an aligned slab. */
    char *raw = mmap(NULL, 2 * SLAB_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (raw == MAP_FAILED)
        return NULL;
    char *base = (char *)(((uintptr_t)raw + SLAB_BYTES - 1) & ~(uintptr_t)(SLAB_BYTES - 1));
    if (base > raw)
        munmap(raw, (size_t)(base - raw));
    size_t tail = (size_t)(raw + 2 * SLAB_BYTES - (base + SLAB_BYTES));
    if (tail)
        munmap(base + SLAB_BYTES, tail);
    slab *s = (slab *)base;
    s->size_class = size_class;
    pool->mapped += SLAB_BYTES;
    LIST_INSERT_HEAD(&pool->classes[size_class].partial, s, link);
    return s;
}

/* Return a slab with a free block, putting it at the head of the partial list. Returns NULL if none can be mapped. */
static slab *slab_find(fc_bufpool *pool, uint32_t size_class)
{
    slab_class *k = &pool->classes[size_class];
    slab *s = LIST_FIRST(&k->unused);
    if (!LIST_EMPTY(&k->partial))
        return LIST_FIRST(&k->partial);
    if (!s)
        return slab_map(pool, size_class);
    LIST_REMOVE(s, link);
    LIST_INSERT_HEAD(&k->partial, s, link);
    if (--k->unused_len < k->unused_low)
        k->unused_low = k->unused_len;
    return s;
}

fc_buf *fc_buf_get(fc_bufpool *pool, size_t n)
{
    uint32_t c = n <= FC_BUF_SMALL ? 0 : n <= FC_BUF_MEDIUM ? 1 : 2;
    if (FC_UNLIKELY(n > FC_BUF_LARGE))
        return NULL;
    slab *s = slab_find(pool, c);
    if (!s)
        return NULL;
    fc_buf *buf = s->free;
    if (buf) {
        s->free = buf->next;
        __builtin_prefetch(s->free, 1);
    } else {
        buf = block_at(s, s->fresh++);
        buf->pool = pool;
        buf->cap = class_bytes[c] - (uint32_t)sizeof(fc_buf);
    }
    s->in_use++;
    pool->in_use += class_bytes[c];
    if (!s->free && s->fresh == slab_blocks(c))
        LIST_REMOVE(s, link);
    UNPOISON(buf);
    buf->refs = 1;
    buf->used = 0;
    return buf;
}

void fc_buf_recycle(fc_buf *buf)
{
    fc_bufpool *pool = buf->pool;
    slab *s = slab_of(buf);
    slab_class *k = &pool->classes[s->size_class];
    bool was_full = !s->free && s->fresh == slab_blocks(s->size_class);
    fc_buf_charge(buf, 0);
    buf->next = s->free;
    s->free = buf;
    POISON(buf);
    s->in_use--;
    pool->in_use -= class_bytes[s->size_class];
    if (s->in_use == 0) {
        if (!was_full)
            LIST_REMOVE(s, link);
        LIST_INSERT_HEAD(&k->unused, s, link);
        k->unused_len++;
    } else if (was_full) {
        LIST_INSERT_HEAD(&k->partial, s, link);
    }
}

void fc_bufpool_raise_limit(fc_bufpool *pool, size_t bytes_max)
{
    if (pool->bytes_max < bytes_max)
        pool->bytes_max = bytes_max;
}
