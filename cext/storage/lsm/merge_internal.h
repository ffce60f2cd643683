/* Merging iterator extensions for snapshot views and compaction. */
#ifndef FC_STORAGE_LSM_MERGE_INTERNAL_H
#define FC_STORAGE_LSM_MERGE_INTERNAL_H

#include "fc/storage/merge.h"

/* Seek all sources that are older than the range tombstone `cover` past its interval, in the current direction.
 * REQUIRES: the iterator is valid. */
void merge_skip(fc_iter *merge, const fc_range_cover *cover);

#endif
