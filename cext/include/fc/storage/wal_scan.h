/* Offline WAL scanning for integrity checks and repair.
 *
 * Unlike recovery, a scan continues past corruption. It writes nothing and takes no lock, so the caller must ensure
 * that the log is closed.
 *
 * Invariants:
 *   1. The reported end is where fc_wal_open would end an intact log; it excludes a torn tail.
 *   2. fc_wal_scan_records yields every record before the end that has a valid checksum, in order.
 *   3. Only one segment is in memory at a time.
 *
 * Not thread-safe. */
#pragma once

#include "fc/storage/wal.h"

typedef struct fc_wal_scan fc_wal_scan;

/* Callback that receives the file name, offset and description of each corruption. */
typedef void (*fc_wal_damage_fn)(void *ctx, const char *name, uint64_t offset, const char *what);
/* Callback for each record. A nonzero result stops the scan and is returned to the caller. */
typedef int (*fc_wal_record_fn)(void *ctx, const fc_wal_record *record);

typedef struct fc_wal_scan_report {
    fc_wal_pos first, end; /* First and end position of the log. `end` is valid once the scan is complete. */
    fc_wal_pos beyond;     /* No record of this log, intact or corrupt, has a position greater than this. */
    uint64_t records, torn_bytes, damages;
    uint64_t segments, bytes, bytes_done; /* Segment count, total size and bytes scanned. */
} fc_wal_scan_report;

/* List the WAL's segment files and start a scan. If there are none, the scan treats the log as empty, unless a
 * remaining file such as "wal.state" shows that a log existed. It then reports corruption. */
int fc_wal_scan_open(fc_disk *disk, fc_wal_scan **out);
/* Scan the next segment and report corruption to `fn`. Returns 1 if more remains, 0 when done, or an error. */
int fc_wal_scan_step(fc_wal_scan *s, fc_wal_damage_fn fn, void *ctx);
/* Call `fn` for each record of segment `i` whose position exceeds `after`. REQUIRES: the scan is complete. */
int fc_wal_scan_records(fc_wal_scan *s, size_t i, fc_wal_pos after, fc_wal_record_fn fn, void *ctx);
const fc_wal_scan_report *fc_wal_scan_get_report(const fc_wal_scan *s);
/* Get the file name of segment `i`. */
void fc_wal_scan_name(const fc_wal_scan *s, size_t i, char out[24]);
void fc_wal_scan_close(fc_wal_scan *s);

/* Start a new, empty log at `position`, which must be a multiple of 8: create and sync a segment there. The caller must
 * then remove all other segments, and call fc_wal_record_beginning. Until then, an older log does not open. */
int fc_wal_begin_at(fc_disk *disk, fc_wal_pos position, uint32_t salt);
/* Record in the file "wal.state" that the log begins with the segment at `position`. */
int fc_wal_record_beginning(fc_disk *disk, fc_wal_pos position);
