/* Shared memory region for all workers, divided into named sections.
 *
 * The region is a memfd that workers inherit through fork and exec. Unlike a file in /dev/shm, it needs no name or
 * cleanup after a crash. Pages are committed on first use, so unused space is free.
 *
 *     offset 0     header: magic, layout version, size, lock, number of sections
 *            64    directory: FC_REGION_SECTIONS entries of 64 bytes (name, offset, size)
 *            4160  sections, each aligned to at least a cache line
 *
 * Like SQLite's wal-index, it uses native byte order, because it never leaves the host or survives a cold start.
 *
 * Invariants
 *   1. The region stores offsets instead of pointers, because processes may map it at different addresses.
 *   2. Sections are append-only. A release store of the count publishes a complete, immutable directory entry, so
 *      creation is atomic even if the process is killed.
 *   3. The directory is the only allocator state: free space starts after the last section.
 *   4. A section starts zeroed, and its creator may die before initializing it. Users must treat zeros as
 *      uninitialized, initialize under their own lock and publish last (see fc_metrics_open).
 *   5. The file size is sealed, so truncation cannot cause SIGBUS. */
#pragma once

#include "fc/base/base.h"

#define FC_REGION_VERSION 1
#define FC_REGION_SECTIONS 64
#define FC_REGION_NAME 47 /* Maximum length of a section name. */
#define FC_CACHE_LINE 64
#define FC_REGION_MIN_SIZE 8192
#define FC_REGION_MAX_SIZE (1ull << 40)

enum {
    FC_REGION_ESYS = -1,      /* A system call failed; see errno. */
    FC_REGION_EMAGIC = -2,    /* The file descriptor does not refer to a region. */
    FC_REGION_EVERSION = -3,  /* The region has an incompatible layout version. */
    FC_REGION_ESIZE = -4,     /* The size is out of range, or the file size does not match the header. */
    FC_REGION_EFULL = -5,     /* The section does not fit in the remaining space. */
    FC_REGION_EDIR = -6,      /* The region already has FC_REGION_SECTIONS sections. */
    FC_REGION_ECONFLICT = -7, /* The section exists with a different size or alignment. */
    FC_REGION_EBUSY = -8,     /* The lock was not released within FC_PIDLOCK_WAIT_NS. */
    FC_REGION_ENAME = -9,     /* The name is empty, too long, or has characters outside [a-z0-9._-]. */
    FC_REGION_EALIGN = -10,   /* The alignment is not a power of two up to 2 MiB. */
    FC_REGION_ENONE = -11,    /* The section does not exist. */
};

/* Process-local handle to a region. */
typedef struct fc_region {
    char *base;
    uint64_t size;
    int fd;
} fc_region;

typedef struct fc_region_info {
    char name[FC_REGION_NAME + 1];
    uint64_t offset, size;
} fc_region_info;

/* Create a region of `size` bytes, rounded up to pages, with a close-on-exec descriptor. Returns 0 or a negative error
 * code. */
int fc_region_create(fc_region *r, uint64_t size);
/* Map an existing region and take ownership of `fd`. On failure, returns a negative error code and leaves `fd` and `r`
 * unchanged. */
int fc_region_attach(fc_region *r, int fd);
/* Unmap the region and close its file descriptor. */
void fc_region_close(fc_region *r);

/* Get or create a section, and return its offset or a negative error code. An `align` of 0 means one cache line. */
int64_t fc_region_section(fc_region *r, const char *name, uint64_t size, uint64_t align);
/* Return a section's offset or FC_REGION_ENONE, without locking. `size`, if not NULL, receives its size. */
int64_t fc_region_find(const fc_region *r, const char *name, uint64_t *size);

uint32_t fc_region_count(const fc_region *r);
/* Get the name, offset and size of section `i`, which must be below fc_region_count(r). */
void fc_region_get(const fc_region *r, uint32_t i, fc_region_info *info);
/* Return the number of bytes in use in the region, including its header and its table of sections. */
uint64_t fc_region_used(const fc_region *r);

/* Release the region's lock if the dead process `pid` holds it. Its parent calls this after reaping it. */
void fc_region_release_dead(fc_region *r, uint32_t pid);

/* Return a static message for an error code. For FC_REGION_ESYS, errno has the details. */
const char *fc_region_strerror(int64_t error);
