/* State of the simulated disk. File contents and directory entries each have a cached and a durable copy. All functions
 * require the disk's lock. */
#pragma once

#include <pthread.h>

#include "fc/storage/disk_sim.h"

/* A growable byte buffer. When it grows, the new bytes are zero. */
typedef struct sim_bytes {
    char *p;
    uint64_t n, capacity;
} sim_bytes;

/* An unsynced write or resize. */
typedef struct sim_change {
    struct sim_change *next;
    uint64_t offset, n; /* Byte range of a write. */
    bool resize;        /* If set, the file was resized to `offset` bytes. */
    char data[];
} sim_change;

typedef struct sim_inode {
    struct sim_inode *next;
    uint32_t refs; /* Reference count: directory entries, pending changes, open files and children. */
    /* Whether this is a directory. Its entries point to this inode (sim_name.dir), so renaming it also moves them. */
    bool is_dir;
    sim_bytes cache, durable;
    sim_change *first, **last; /* Unsynced changes, oldest first. */
} sim_inode;

typedef struct sim_name {
    struct sim_name *next;
    sim_inode *dir; /* Reference to the parent directory; NULL for the root. */
    /* The entry's inode in the cache and in durable storage. Each is NULL if the entry does not exist there. */
    sim_inode *file, *durable_file;
    bool locked;
    char text[FC_DISK_NAME_MAX + 1];
} sim_name;

/* An unsynced, atomic directory change: it points the entry `set` at `file` and removes the entry `unset`. */
typedef struct sim_name_change {
    struct sim_name_change *next;
    sim_name *set, *unset;
    sim_inode *file;
} sim_name_change;

typedef struct sim_disk {
    fc_disk disk;
    fc_disk_sim_options options;
    fc_disk_sim_stats stats;
    pthread_mutex_t lock;
    uint64_t rng;
    uint64_t epoch; /* Incremented by each crash to invalidate open files. */
    bool off;
    sim_inode *inodes;
    sim_name *names;
    sim_name_change *pending, **pending_last;
    uint64_t used;
} sim_disk;

/* File contents */

/* Create an unlinked inode with one reference. Returns NULL if out of memory. */
sim_inode *sim_new_inode(sim_disk *d, bool is_dir);
void sim_ref(sim_inode *node);
/* Release a reference, and free the inode if it was the last. */
void sim_unref(sim_disk *d, sim_inode *node);
/* Write to or resize the cached copy. The caller must check the disk's capacity. */
int sim_write_cached(sim_disk *d, sim_inode *node, const void *p, uint64_t n, uint64_t offset);
int sim_resize_cached(sim_disk *d, sim_inode *node, uint64_t size);
/* Apply the file's unsynced changes to its durable copy. */
int sim_persist_writes(sim_inode *node);
/* Discard the unsynced change list without persisting it, as a failed fsync does. */
void sim_discard_writes(sim_inode *node);

/* Directory entries */

/* Look up a path. Returns NULL if it does not exist. */
sim_name *sim_find(sim_disk *d, const char *text);
/* Return whether the path is a directory, and set *dir to its inode (NULL for the root). */
bool sim_is_dir(sim_disk *d, const char *text, sim_inode **dir);
bool sim_is_empty(sim_disk *d, const sim_inode *dir);
/* Check that a new path is not too long and that its parent exists. */
int sim_check_name(sim_disk *d, const char *text);
/* Point the name `set` at `file` and remove the name `unset`, without making either durable. Either name may be
 * NULL. */
int sim_change_names(sim_disk *d, const char *set, sim_inode *file, sim_name *unset);
/* Persist the directory's pending changes, or discard them if `lost` is set. */
void sim_sync_entries(sim_disk *d, const sim_inode *dir, bool lost);

/* Crash and cleanup */

/* Persist a random subset of the unsynced changes and drop the cache. */
int sim_crash_state(sim_disk *d);
void sim_free_state(sim_disk *d);
