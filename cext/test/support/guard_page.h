/* Buffers followed by an inaccessible guard page, so that any overrun causes a fault. */
#pragma once

#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

typedef struct guard {
    char *base;
    size_t capacity; /* Usable bytes before the guard page. */
} guard;

static inline guard guard_make(size_t capacity)
{
    size_t page = (size_t)sysconf(_SC_PAGESIZE);
    guard g = {.capacity = (capacity + page - 1) / page * page};
    void *base = mmap(NULL, g.capacity + page, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (base == MAP_FAILED || mprotect((char *)base + g.capacity, page, PROT_NONE) != 0)
        abort();
    g.base = base;
    return g;
}

/* Copy p[0..n) so that it ends at the guard page, and return the copy. */
static inline char *guard_put(const guard *g, const char *p, size_t n)
{
    if (n > g->capacity)
        abort();
    return memcpy(g->base + g->capacity - n, p, n);
}

static inline void guard_free(guard *g) { munmap(g->base, g->capacity + (size_t)sysconf(_SC_PAGESIZE)); }
