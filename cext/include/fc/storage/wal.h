/* A write-ahead log (WAL) with group commit: many appenders and one thread that writes and syncs.
 *
 * Appends fill one buffer while the log thread commits the other. The thread then swaps them immediately, so a single
 * writer waits for one sync and concurrent writers for at most two. A record is durable once fc_wal_durable() reaches
 * its position. With `linger_ms` and multiple writers, the thread first waits (at most as long as the last sync took)
 * for the writers that it just acknowledged. Closed-loop writers then wait for one sync, and others for at most three.
 *
 * Format (see docs/storage/wal.md): segments named "<base, 16 hex digits>.wal" are preallocated, so syncs
 * commit no metadata. A segment starts at position `base` and holds a 32-byte header, unfragmented 8-byte-aligned
 * records and an end marker. Record fields by offset:
 *   - 0, crc: masked CRC32C of the rest of the record, seeded with the segment's salt and the record's position.
 *   - 4, length: payload size.
 *   - 8, batch: distance in bytes from the start of the record's batch.
 *   - 12, type: 1 to 254 for user records, 255 for the end marker.
 *   - 13, check: low 24 bits of the CRC of length, batch and type.
 *   - 16: payload.
 *
 * A batch is the data covered by one sync; with lazy records it may span several writes. Each write ends with 16 zero
 * bytes, so recovery can distinguish the end of the log from a corrupt header. Once fc_wal_write has been used, writes
 * overlap syncs, and a record's batch starts at the position that was durable when it was appended.
 *
 * Batch N+1 is written only after batch N is synced. An invalid record followed by a valid record of a later batch is
 * therefore corruption, which is always reported. Otherwise it is an unacknowledged torn tail, which is truncated and
 * described in fc_wal_report.
 *
 * The file "wal.state" records the oldest required segment and a synced position. It is updated on open, on stop, when
 * a segment gets its first record and before one is removed. A missing segment is therefore corruption, as is an
 * invalid last record after a clean stop. A log without a state file is accepted and gets one.
 *
 * The first segment is small, and each further one doubles in size up to segment_bytes. If the log is growing on a
 * nearly full disk, an append that the spare segment cannot hold calls fc_file_reserve on the calling thread.
 *
 * The random per-segment salt prevents a payload from being mistaken for a record, by accident or by an attacker's
 * design.
 *
 * Invariants:
 *   1. Positions increase monotonically. A record's position is its end offset in the log.
 *   2. I/O errors are sticky and are returned by every later append and wait. Durable records stay durable.
 *   3. Recovery never drops a record that was reported durable.
 *   4. On a full disk, an append that needs a new segment fails with -ENOSPC, changes nothing and triggers a check for
 *   free space. A ballast file reserves one segment for urgent appends; once it is used, other appends fail until the
 *   ballast and a spare segment are recreated. A log with full-size segments can still fail permanently with -ENOSPC
 *   if there is no ballast yet, or if buffer_bytes_max exceeds half a segment.
 *   5. A lock file prevents a second open, in any process.
 *
 * All functions except fc_wal_close are thread-safe. If options.threaded is false, call fc_wal_step to run background
 * work. The log's threads block all signals.
 *
 * A forked child must not use or close the log. It inherits the lock file descriptor until it exits or calls exec. */
#pragma once

#include "fc/base/hist.h"
#include "fc/storage/disk.h"

typedef struct fc_wal fc_wal;
typedef uint64_t fc_wal_pos;

enum {
    FC_WAL_ECORRUPT = -10101, /* Durable data is corrupt or missing; see fc_wal_report. */
    FC_WAL_EFULL = -10102,    /* Buffered data exceeds buffer_bytes_max. Retry after a sync. */
    FC_WAL_ELARGE = -10103,   /* The record exceeds record_bytes_max. */
    FC_WAL_ECLOSED = -10104,
    FC_WAL_EFORMAT = -10105,    /* Unsupported WAL format. */
    FC_WAL_ETRUNCATED = -10106, /* The requested position has been truncated. */
    FC_WAL_ELOCKED = -10107,    /* The log is already open. */
};

typedef struct fc_wal_report fc_wal_report;

typedef struct fc_wal_options {
    uint64_t segment_bytes;    /* Size to which segments grow. Default: 64 MiB. */
    uint32_t record_bytes_max; /* Payload limit, at most segment_bytes / 2. Default: 16 MiB. */
    uint32_t buffer_bytes_max; /* Appends fail with FC_WAL_EFULL when buffered data exceeds this. Default: 32 MiB. */
    uint32_t lazy_ms;          /* Maximum delay before records appended with FC_WAL_LAZY are synced. 0 means 1000. */
    uint32_t linger_ms;        /* Maximum group commit delay. 0 disables it. */
    bool ballast;              /* Reserve one segment of disk space for FC_WAL_URGENT appends. Default: true. */
    bool threaded;             /* Use background threads instead of fc_wal_step. Default: true. */
    bool must_exist;           /* The caller knows that a log was created here; finding none is FC_WAL_ECORRUPT. */
    fc_wal_report *recovery;   /* If not NULL, receives the recovery results of fc_wal_open, even if opening fails. */
    uint64_t salt_seed;        /* Seed for the random salt in each segment's checksums. 0 uses system randomness. */
    /* Optional callback that the log thread calls with the durable position or an error. */
    void (*on_durable)(void *ctx, fc_wal_pos durable, int error);
    void *ctx;
    uint64_t first_segment_bytes; /* Size of the first segment, if segment_bytes is larger. 0 means 64 KiB. */
} fc_wal_options;

#define FC_WAL_DEFAULTS             \
    {.segment_bytes = 64u << 20,    \
     .record_bytes_max = 16u << 20, \
     .buffer_bytes_max = 32u << 20, \
     .ballast = true,               \
     .threaded = true}

extern const fc_wal_options FC_WAL_OPTIONS;

/* Histogram layout for sync latency in microseconds. Values are overestimated by at most 12%. */
#define FC_WAL_SYNC_US ((fc_hist_layout){.sub = 3, .min_log2 = 3, .max_log2 = 26})
#define FC_WAL_SYNC_CELLS 195u /* Size of the sync latency histogram: fc_hist_cells(FC_WAL_SYNC_US). */

/* Recovery results and statistics since the log was opened. */
struct fc_wal_report {
    fc_wal_pos first, end; /* Readable positions: [first, end). */
    uint64_t records;      /* Records found by recovery. */
    uint64_t torn_bytes;   /* Bytes of incomplete records that recovery cut from the file torn_name at torn_offset. */
    uint64_t torn_offset;
    char torn_name[24];
    uint64_t corrupt_offset;  /* Offset in corrupt_name, for FC_WAL_ECORRUPT. */
    char corrupt_name[24];    /* Name of the corrupt file, or "*.wal" if the whole log is missing. */
    const char *corrupt_what; /* Static description of the corruption. */
    uint64_t appends, bytes, batches, syncs;
    uint64_t sync_ns_total, sync_ns_max;
    uint64_t sync_us[FC_WAL_SYNC_CELLS];
    /* The size of the truncated segments that are about to be deleted, without the one that may be kept for reuse. */
    uint64_t releasing_bytes;
    int error; /* The error that permanently failed the log, or 0. */
    /* The disk has no space for another segment. Appends without FC_WAL_URGENT fail, at the latest when the current
     * segment is full. */
    bool full;
};

/* Open or create a log, recover it and start its threads. On FC_WAL_ECORRUPT, *out is a read-only log that can be read
 * up to the corruption. On other errors, *out is not set. */
int fc_wal_open(fc_disk *disk, const fc_wal_options *options, fc_wal **out);
/* Sync pending records, stop the threads, wake waiters and release the lock file. Readers and reports keep working;
 * other calls fail with FC_WAL_ECLOSED. Returns the error that permanently failed the log, or 0. Idempotent. */
int fc_wal_stop(fc_wal *w);
/* Stop the log if necessary and free it. Returns the error that permanently failed the log, or 0. */
int fc_wal_close(fc_wal *w);

enum {
    FC_WAL_URGENT = 1, /* May use reserved space when the disk is full. */
    /* Write the record immediately, but defer the sync until an append without this flag, until a caller waits for
     * durability, or until lazy_ms has passed. */
    FC_WAL_LAZY = 2,
    /* Defer the sync as FC_WAL_LAZY does, and also do not wake the log thread. The caller must write the record by
     * calling fc_wal_write. */
    FC_WAL_CALLER_WRITES = 4,
    /* Allow a record of up to 512 MiB regardless of record_bytes_max, enlarging its segment if needed. The extra disk
     * space is not reserved in advance, so a full disk fails the log permanently. */
    FC_WAL_OVERSIZE = 8,
    /* Ignore buffer_bytes_max, because the record continues the previous one. Check fc_wal_has_space for all of them
     * first. */
    FC_WAL_CONTINUES = 16,
};

/* Append one record whose payload is the concatenation of `pieces`. `type` must be 1 to 254, and `flags` combines the
 * FC_WAL_* append flags. Returns 0 and sets *pos, or returns an error. Use fc_wal_wait or fc_wal_watch to wait for
 * durability. */
int fc_wal_append(fc_wal *w, uint8_t type, const fc_slice *pieces, size_t n, uint32_t flags, fc_wal_pos *pos);

/* Return false if records of `length` bytes in total exceed both the reserved and the free disk space.
 * A caller that accepts work before it appends uses this to reject the work in time. */
bool fc_wal_has_space(fc_wal *w, uint64_t length);

/* Write all records up to `pos` to the operating system, so that they survive a process crash. They are synced later,
 * as with FC_WAL_LAZY.
 *
 * Normally the calling thread does this with one write, even while the log thread syncs. However, only the log thread
 * can start a new segment or write a large record. In those cases the call blocks if `wait` is true, and otherwise
 * returns -EAGAIN. Other errors are those of fc_wal_wait. */
int fc_wal_write(fc_wal *w, fc_wal_pos pos, bool wait);

/* Delay writing and syncing new records until fc_wal_release, so that several appends share one sync. Waiting for one
 * of the records, or stopping the log, syncs them anyway. Calls may be nested; an unmatched fc_wal_release is
 * ignored. */
void fc_wal_hold(fc_wal *w);
void fc_wal_release(fc_wal *w);

/* Return the position up to which the log is synced. Never blocks. */
fc_wal_pos fc_wal_durable(const fc_wal *w);
/* Return the position up to which the log is written to the OS. That data survives a process crash, but may not survive
 * a power loss. */
fc_wal_pos fc_wal_written(const fc_wal *w);
/* Return the position of the last appended record. */
fc_wal_pos fc_wal_end(fc_wal *w);
/* Return the error that permanently failed the log, or 0 if there was none. */
int fc_wal_error(fc_wal *w);
/* Wait until `pos` is durable. Returns 0, the error that permanently failed the log, FC_WAL_ECLOSED, or -EINVAL if
 * `pos` exceeds fc_wal_end(). Without background threads, the calling thread writes and syncs. */
int fc_wal_wait(fc_wal *w, fc_wal_pos pos);
/* Wait like fc_wal_wait, but return -ETIMEDOUT after `timeout_ns`. */
int fc_wal_wait_for(fc_wal *w, fc_wal_pos pos, uint64_t timeout_ns);

/* A one-shot notification for event loops. The non-blocking eventfd is signaled when the watched position becomes
 * durable, or the log fails or stops. There are no spurious wakeups. */
typedef struct fc_wal_watch {
    struct fc_wal_watch *next;
    int event_fd;
    fc_wal_pos wanted; /* Log position whose sync to disk triggers the notification, or FC_WAL_NOTHING. */
    fc_wal_pos written_wanted;
} fc_wal_watch;

#define FC_WAL_NOTHING UINT64_MAX

/* Register a watch for durability notifications. It is inactive until fc_wal_watch_for is called. The caller owns it
 * and must keep it valid until fc_wal_watch_remove. */
void fc_wal_watch_add(fc_wal *w, fc_wal_watch *watch);
void fc_wal_watch_remove(fc_wal *w, fc_wal_watch *watch);
/* Request a notification on `watch` when the log is durable up to `pos`. An earlier request for a lower position takes
 * precedence. Returns false if there is nothing to wait for, because fc_wal_state already has the result. */
bool fc_wal_watch_for(fc_wal *w, fc_wal_watch *watch, fc_wal_pos pos);
/* Arm the watch to fire when `pos` is written to the OS, which can be before it is synced. When the watch fires, any
 * position set with fc_wal_watch_for is cleared too. */
bool fc_wal_watch_written(fc_wal *w, fc_wal_watch *watch, fc_wal_pos pos);
/* Poll `pos` without blocking. Returns 0 if it is durable, -EAGAIN if it is pending, or an fc_wal_wait error. */
int fc_wal_state(fc_wal *w, fc_wal_pos pos);

/* Schedule segments entirely before `pos` for recycling or deletion, oldest first. The active segment is kept, and one
 * obsolete segment may be kept for reuse. */
void fc_wal_truncate_before(fc_wal *w, fc_wal_pos pos);
/* Continue the log in a new segment of the initial size, and shrink the spare segment and the ballast to match. The
 * older segments can then all be truncated. Returns 1 and sets *pos to the new end of the log, 0 if the log has not
 * grown or is already starting a segment, or an error. */
int fc_wal_shrink(fc_wal *w, fc_wal_pos *pos);
/* Block until obsolete segments are removed and the preallocated files are ready, or until that work fails. */
void fc_wal_await_maintenance(fc_wal *w);

/* --- reading -------------------------------------------------------------------------------------------------------
 */

typedef struct fc_wal_reader fc_wal_reader;

typedef struct fc_wal_record {
    fc_wal_pos pos; /* End position, as returned by fc_wal_append. */
    uint8_t type;
    fc_slice payload; /* Valid until the next call of fc_wal_reader_next. */
} fc_wal_record;

/* Open a reader of the durable records after `pos` (0 for all). It fails with FC_WAL_ETRUNCATED if its position is
 * truncated. A reader is not thread-safe and must be closed before the log. */
int fc_wal_reader_open(fc_wal *w, fc_wal_pos pos, fc_wal_reader **out);
/* Like fc_wal_reader_open, but seek directly to `pos`, which must be a record's position or the log's first, and also
 * read records that are written but not yet durable. */
int fc_wal_reader_open_at(fc_wal *w, fc_wal_pos pos, fc_wal_reader **out);
/* Read the next record. Returns 1, 0 if no more are durable yet, or an error (FC_WAL_ECORRUPT, FC_WAL_ETRUNCATED). */
int fc_wal_reader_next(fc_wal_reader *r, fc_wal_record *out);
void fc_wal_reader_close(fc_wal_reader *r);

/* Run one step of background work. Returns 1, 0 if idle, or an error. */
int fc_wal_step(fc_wal *w);

void fc_wal_get_report(fc_wal *w, fc_wal_report *out);
const char *fc_wal_strerror(int error);
