/* An in-memory disk with deterministic fault injection.
 *
 * Writes go to a simulated page cache and become durable on sync. fc_disk_sim_crash simulates a power loss: each
 * unsynced 512- or 4096-byte unit ends up in any of its versions, and each unsynced directory change may be lost. A
 * lost directory loses its contents. This is harsher than ext4.
 *
 * Faults:
 *   - Power loss: operations are counted as steps. From step `crash_at` they fail with -EIO until fc_disk_sim_crash.
 *   - Failed sync: returns -EIO but marks the pages clean, as Linux does (Rebello et al., ATC 2020). They stay readable
 *     until a crash loses them. Directory syncs fail the same way.
 *   - Failed write: returns -EIO after a partial write.
 *   - Cold cache: fc_file_read_nowait returns -EAGAIN, except with probability `cached_ppm`.
 *   - Full disk: growing beyond `capacity` returns -ENOSPC.
 *   - Slow sync: each sync sleeps for `sync_stall_ms`.
 *   - Bit rot: see fc_disk_sim_flip.
 *
 * The same seed and operations produce the same faults. One mutex protects the disk; it is released while a sync
 * sleeps. */
#pragma once

#include "fc/storage/disk.h"

typedef struct fc_disk_sim_options {
    uint64_t seed;
    uint64_t capacity;       /* Disk size in bytes. 0 is unlimited. */
    uint64_t crash_at;       /* Number of the disk operation at which the power fails. 0 is never. */
    uint64_t sync_fail_at;   /* Number of the sync that fails, as counted by `sync_steps`. 0 is none. */
    uint32_t write_fail_ppm; /* Failure probability per write, in parts per million. */
    uint32_t sync_fail_ppm;
    uint32_t sync_stall_ms;
    uint32_t cached_ppm; /* Probability of a page cache hit in fc_file_read_nowait, in parts per million. */
} fc_disk_sim_options;

typedef struct fc_disk_sim_stats {
    /* `steps` counts disk operations. A sync is counted when it starts, not when it completes. */
    uint64_t steps, writes, written_bytes, syncs, dir_syncs;
    uint64_t sync_steps; /* Completed syncs of any kind, including those of directories and of fc_file_allocate. */
    uint64_t faults;     /* Injected errors, excluding power loss. */
} fc_disk_sim_stats;

/* Create an empty simulated disk, or return NULL if out of memory. Free it with fc_disk_close. */
fc_disk *fc_disk_sim_new(const fc_disk_sim_options *options);
/* Replace the fault options, reseed the RNG and reset `steps` and `sync_steps`. */
void fc_disk_sim_set(fc_disk *d, const fc_disk_sim_options *options);
/* Simulate a power loss and reboot. Files and WALs that were open fail with -EIO and can only be closed. Returns 0 or
 * -ENOMEM. */
int fc_disk_sim_crash(fc_disk *d);
/* Return whether the simulated power has failed. */
bool fc_disk_sim_off(const fc_disk *d);
/* Flip one bit of a file, in both cached and durable data. Returns 0, -ENOENT, or -EINVAL past the end of the file. */
int fc_disk_sim_flip(fc_disk *d, const char *name, uint64_t bit);
void fc_disk_sim_get_stats(fc_disk *d, fc_disk_sim_stats *out);
