/* The state file, which records what the log must contain. Private to cext/storage/wal.
 *
 * Segments alone cannot show that the oldest or newest of them was deleted, or that a damaged last record had been
 * synced.
 *
 * The file holds two identical slots in separate sectors. They are overwritten in place, which needs no free space, and
 * one after the other with a sync each, so that one is always valid. A stale slot is safe: it only requires less of the
 * log's end, and segments are removed only after both slots allow it.
 */
#ifndef FC_STORAGE_WAL_STATE_FILE_H
#define FC_STORAGE_WAL_STATE_FILE_H

#include "format.h"

#define WAL_STATE "wal.state"
#define WAL_ALL_SEGMENTS "*.wal"
#define WAL_SPARE "spare.tmp"
#define WAL_BALLAST "ballast.tmp"

#define WAL_MISSING_LOG "the write-ahead log is missing"
#define WAL_MISSING_SEGMENT "a segment of the write-ahead log is missing"
#define WAL_SHORT_SEGMENT "a segment is shorter than its header says"
#define WAL_DAMAGED_HEADER "the header of a segment is damaged"
#define WAL_DAMAGED_RECORD "a record that had been synced to disk is damaged"
#define WAL_DAMAGED_STATE "the state file of the write-ahead log is damaged"

typedef struct wal_state {
    uint64_t first;   /* Start position of the oldest segment that must exist. */
    uint64_t synced;  /* The log was synced up to this position, so it cannot end before it. */
    bool urgent_only; /* The reserved disk space is in use, so only urgent appends are accepted. */
} wal_state;

typedef struct wal_state_file {
    wal_state state;
    bool present;     /* Whether the state file exists. It does not for a new log or one from an older version. */
    bool log_existed; /* The directory has files that are only created after a log's first segment. */
    /* Which of the file's two slots was read. That slot is known to be valid, so it is overwritten last. */
    unsigned read_slot;
    fc_file *file;
} wal_state_file;

/* Read the state file, if there is one. Returns 0, FC_WAL_ECORRUPT or a disk error. */
int wal_state_read(fc_disk *disk, wal_state_file *out);
/* Write and sync `state`. Creates or replaces the file unless f->present. Leaves it open until wal_state_close. */
int wal_state_write(fc_disk *disk, wal_state_file *f, wal_state state);
void wal_state_close(wal_state_file *f);

#endif
