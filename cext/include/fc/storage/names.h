/* Keeps the names in the root directory of a disk durable although directory syncs can fail.
 *
 * A failed directory sync may drop every pending change of that directory. The changes stay visible in the cache, and
 * later syncs succeed without them, as they do for a file's data (Rebello et al., ATC 2020). Three rules follow:
 *   1. While a directory is in use, its first failed sync is final, whichever thread saw it: fc_names_sync.
 *   2. Recovery changes a name again before it relies on it, unless it knows that the name was synced:
 *      fc_names_renew.
 *   3. A removed file may return after a power loss, so recovery must recognize it as obsolete. */
#pragma once

#include "fc/storage/disk.h"

/* Sync the root directory. After a failure, every call returns that error until fc_names_recover. Running out of file
 * descriptors is no such failure, because nothing was synced. */
int fc_names_sync(fc_disk *d);
/* Return the error with which fc_names_sync has failed, or 0. */
int fc_names_error(fc_disk *d);

/* Begin the recovery of a directory: forget a failed sync, and complete any fc_names_renew that a crash interrupted.
 * REQUIRES: the caller holds the directory's lock file. */
int fc_names_recover(fc_disk *d);
/* Make the existing file or directory `name` durable, by renaming it to "<name>.renew" and back. This copies no data,
 * but the name is missing for a moment. REQUIRES: the caller holds the directory's lock file, and looks for `name` only
 * after fc_names_recover. */
int fc_names_renew(fc_disk *d, const char *name);
