/* Detects the CPUs and the memory that this process may use.
 *
 * Each limit is the smallest one of the process's cgroup and its visible ancestors, in cgroup v1 or v2. Files that are
 * missing or malformed set no limit. Nothing is cached, because limits can change while a process runs.
 *
 * `root` is prepended to every path. It is "" except in tests.
 */
#ifndef FC_BASE_CGROUP_H
#define FC_BASE_CGROUP_H

#include <stdint.h>

typedef struct fc_cpus {
    /* Usable CPUs: `affinity` or the cgroup's CPU quota (rounded up), whichever is smaller; at least 1. */
    uint32_t count;
    uint32_t affinity; /* The number of CPUs in the affinity mask. */
} fc_cpus;

fc_cpus fc_available_cpus(const char *root);

/* Return the memory limit in bytes, or UINT64_MAX if there is none. */
uint64_t fc_cgroup_memory_limit(const char *root);

#endif
