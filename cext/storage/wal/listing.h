/* The segment files in a log's directory, as recovery and the offline scan see them. */
#pragma once

#include "format.h"

typedef struct wal_listed_file {
    uint64_t base, bytes;
} wal_listed_file;

/* `files` begins with the log's segments, oldest first. The files of removed segments follow: a power loss can bring
 * those back if the sync of their removal had failed. */
typedef struct wal_listing {
    wal_listed_file *files;
    size_t segments, removed, capacity;
} wal_listing;

/* List the segment files. A segment counts as removed if it begins before `first`, the oldest position that the state
 * file requires, or if its file is empty. Free out->files, also after an error. */
int wal_list(fc_disk *disk, uint64_t first, wal_listing *out);
