/* Merging iterator extensions for snapshot views and compaction. */
#ifndef FC_STORAGE_LSM_MERGE_INTERNAL_H
#define FC_STORAGE_LSM_MERGE_INTERNAL_H

#include "fc/storage/merge.h"

/* Skip the keys that the range tombstone `cover` deletes: each source that has only older data seeks past the deleted
 * range, in the current direction. REQUIRES: the iterator is valid. */
void merge_skip(fc_iter *merge, const fc_range_cover *cover);

#endif
