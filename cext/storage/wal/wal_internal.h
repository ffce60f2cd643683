/* Internal WAL structures.
 *
 * A position is a segment's base plus a byte offset. Appenders may assign positions in segments that the log thread has
 * not created yet. */
#pragma once

#include <pthread.h>

#include "state_file.h"

typedef struct wal_segment {
    wal_extent e;
    fc_file *file; /* Open for writing, or NULL. */
} wal_segment;

/* The part of a buffer that belongs to one segment. */
typedef struct wal_piece {
    uint64_t begin; /* Start position in the log. */
    wal_extent e;   /* Target segment. */
    size_t at, n;   /* Offset and length in the buffer. */
} wal_piece;

/* The records of one group commit. */
typedef struct wal_buffer {
    char *data;
    size_t n, capacity;
    wal_piece *pieces;
    size_t pieces_len, pieces_cap;
    uint64_t end; /* Position after the last record. */
    uint64_t appends;
    bool lazy; /* All records in the buffer allow a deferred sync. */
} wal_buffer;

typedef enum wal_allocating { WAL_ALLOCATING_NOTHING, WAL_ALLOCATING_SPARE, WAL_ALLOCATING_BALLAST } wal_allocating;

struct fc_wal {
    fc_disk *disk;
    fc_wal_options options;
    fc_file *lock_file;

    pthread_mutex_t state_lock; /* Protects state_file. Taken before `lock`. */
    wal_state_file state_file;

    pthread_mutex_t lock;       /* Protects all fields below, unless noted. */
    pthread_cond_t work;        /* Wakes the log thread. */
    pthread_cond_t maintenance; /* Wakes the maintenance thread. */
    pthread_cond_t progress;    /* Signaled when `durable`, `error` or `stopped` changes. */
    pthread_t log_thread, maintenance_thread;
    bool running; /* The threads were started. */
    bool closing, stopped;
    int error;      /* The error that permanently failed the log, or 0. */
    bool read_only; /* Recovery found corruption. */
    fc_wal_watch *watches;

    wal_buffer buffers[2];
    wal_buffer *active; /* Receives appends. The log thread owns the other buffer during a commit. */
    bool writing;       /* wal_commit is in progress. */
    bool syncing;       /* wal_commit is syncing, so fc_wal_write may write concurrently. */
    /* Set by the first fc_wal_write call. From then on, records may be written while an fsync is running, so they count
     * as part of the same group commit until that fsync completes. */
    bool overlaps;
    fc_wal_pos write_wanted; /* Position up to which fc_wal_write has asked the log thread to write. */
    /* The delayed group commit starts once this many bytes are buffered. 0 if no commit is being delayed. */
    size_t awaited;
    uint32_t holds;    /* Number of fc_wal_hold calls that are currently deferring commits. */
    fc_wal_pos wanted; /* Highest position that a caller has waited for. */
    uint64_t next;     /* Start position of the next record. */
    wal_extent e;      /* Segment that contains `next`. */
    uint64_t batch;    /* WAL position at which the current group commit starts. */
    /* Positions up to which the log is synced and written. They are read atomically, without the lock. */
    uint64_t durable, written;
    /* Set while the positions [durable, written) await a sync. They lie in the segment unsynced_e. */
    bool unsynced;
    wal_extent unsynced_e;
    uint64_t sync_at_ns; /* Monotonic time by which records with a deferred sync (FC_WAL_LAZY) must be synced. */
    uint64_t salts;      /* RNG state for segment salts. */

    wal_segment *segments; /* Oldest first. Only the newest have open files. */
    size_t segments_len, segments_cap;
    uint64_t truncate_before;
    /* Number of segments that buffered records will be written to, but whose files do not exist yet. */
    uint32_t claims;
    bool spare;                /* Whether the preallocated file for the next segment (WAL_SPARE) is ready. */
    wal_allocating allocating; /* File that the maintenance thread is allocating. */
    bool ballast;              /* The file WAL_BALLAST, which reserves disk space for urgent appends, exists. */
    uint64_t spare_bytes;      /* Size of WAL_SPARE while it is ready or being allocated, and otherwise 0. */
    uint64_t ballast_bytes;    /* Size of WAL_BALLAST if it exists. */
    uint64_t spare_target;     /* Size to give the next spare segment. */
    uint64_t ballast_target;   /* Size that the ballast file should have. */
    uint64_t refused_bytes;    /* Size of the last segment for which a growing log found no space, or 0. */
    bool shrinking;            /* A spare segment that is larger than spare_target must be replaced. */
    bool maintenance_awaited;  /* fc_wal_await_maintenance waits for the maintenance thread to become idle. */
    bool full;                 /* The last segment allocation failed with -ENOSPC. */
    bool awaiting_space;       /* The log thread cannot write accepted appends until disk space is freed. */
    /* The disk is full and its reserved space is in use, so only appends marked urgent are accepted. */
    bool urgent_only;

    fc_wal_report report;
};

#define WAL_NEXT "next.tmp"
#define WAL_LOCK "wal.lock"

/* Functions defined in group_commit.c */

void *wal_log_thread(void *wal);
void *wal_maintenance_thread(void *wal);
/* Write and sync the buffered records. REQUIRES: w->lock is held; it is released during I/O. */
int wal_commit(fc_wal *w);
/* Request a sync up to `pos`, even if fc_wal_hold is deferring commits. REQUIRES: w->lock is held. */
void wal_request_sync(fc_wal *w, fc_wal_pos pos);
/* Write the buffered records on this thread. Returns false if the log thread must do it. REQUIRES: w->lock is held. */
bool wal_write_inline(fc_wal *w);
/* Fail the log permanently with `error`, unless it has already failed. REQUIRES: w->lock is held. */
void wal_fail(fc_wal *w, int error);
/* Wake the threads that wait for the log, and signal the eventfd of each watch whose position was reached. REQUIRES:
 * w->lock is held. */
void wal_progress(fc_wal *w);

/* Functions defined in segments.c. Call them without holding w->lock, unless noted. */

/* Get a segment's open file, creating the segment if needed. The log owns the file. */
int wal_segment_get(fc_wal *w, wal_extent e, fc_file **out);
/* Raise the state file's oldest required segment to `first` and its synced position to `synced`. */
int wal_record_state(fc_wal *w, uint64_t first, fc_wal_pos synced);
/* Append an existing segment to w->segments. */
int wal_segment_add(fc_wal *w, wal_extent e);
/* Close the files of full, durable segments. REQUIRES: w->lock is held. */
void wal_close_full_segments(fc_wal *w);
/* Do one maintenance step: release an obsolete segment, or preallocate a spare segment or the ballast file (reserved
 * disk space). Returns 1 if it did work, 0 if idle, or an error. Only sync and state file errors are fatal to the
 * log. */
int wal_maintain(fc_wal *w);
/* Return whether segment maintenance is pending. REQUIRES: w->lock is held. */
bool wal_needs_maintenance(const fc_wal *w);
/* Return fc_wal_report.releasing_bytes. REQUIRES: w->lock is held. */
uint64_t wal_releasing_bytes(const fc_wal *w);

/* Functions defined in growth.c. REQUIRES: w->lock is held, or the log's threads have not started. */

/* Return the name of the file in which an append reserves space for the segment that starts at `base`. */
void wal_reserved_name(char out[WAL_NAME], uint64_t base);
bool wal_is_reserved_name(const char *name);
/* Return whether a segment or a preallocated file is still smaller than segment_bytes. */
bool wal_is_growing(const fc_wal *w);
/* Size the next spare segment and the ballast for a log whose current segment has `size` bytes. */
void wal_set_targets(fc_wal *w, uint64_t size);
/* Secure disk space for the segment after w->e, which must hold `needed` bytes, and set *size to its size. Returns 0 or
 * -ENOSPC. */
int wal_segment_claim(fc_wal *w, uint64_t needed, bool urgent, uint64_t *size);
/* Secure disk space for a segment of the initial size after w->e, and restart the growth. */
int wal_segment_claim_smallest(fc_wal *w);

/* Return whether the disk still has no space for a segment that a growing log had to refuse. */
bool wal_still_lacks_space(fc_wal *w);

/* Functions defined in recovery.c */

/* Find the segments and the end of the log, and truncate a torn tail. Creates the first segment of a new log. */
int wal_recover(fc_wal *w);
