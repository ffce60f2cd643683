/* The state file, which records what the log must contain. Private to cext/storage/wal.
 *
 * Without it, recovery could not tell that the oldest or newest segment was deleted, or that a damaged last record had
 * been synced.
 *
 * The file holds two copies of the state (slots) in separate sectors. They are overwritten in place, which needs no
 * free space. Each is synced before the other is written, so one is always valid. Reading an outdated slot is safe: its
 * synced position is merely lower, and the oldest segment that it requires is deleted only after both slots are
 * updated. */
#pragma once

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
    /* Whether the state file exists. A new log has none, and a full disk can delay its creation. */
    bool present;
    bool log_existed; /* The directory has files that are only created after a log's first segment. */
    /* Which of the file's two slots was read. That slot is known to be valid, so it is overwritten last. */
    unsigned read_slot;
    fc_file *file;
} wal_state_file;

/* Read the state file, if there is one. Returns 0, FC_WAL_ECORRUPT or a disk error. */
int wal_state_read(fc_disk *disk, wal_state_file *out);
/* Write `state` to the state file and sync it. If f->present is set, the file is updated in place; otherwise a new file
 * is created. The file stays open until wal_state_close. */
int wal_state_write(fc_disk *disk, wal_state_file *f, wal_state state);
void wal_state_close(wal_state_file *f);
