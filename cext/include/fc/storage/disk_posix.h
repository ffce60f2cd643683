/* Operations specific to the POSIX disk (fc_disk_open). */
#pragma once

#include "fc/storage/disk.h"

/* Close the descriptors of the directory and of all its open files, so that the volume can be unmounted. Nothing is
 * freed: the disk and its files must still be closed, and all their other operations fail with -EBADF. Does nothing to
 * a disk of another kind.
 *
 * Other threads may still open, list, read and remove files; the call waits for those operations. REQUIRES: no thread
 * is in any other operation. */
void fc_disk_close_descriptors(fc_disk *d);
