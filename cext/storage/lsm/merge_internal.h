/* Merging iterator extensions for snapshot views and compaction. */
#pragma once

#include "fc/storage/merge.h"

/* Skip the keys that the range tombstone `cover` deletes: each source that has only older data seeks past the deleted
 * range, in the current direction. REQUIRES: the iterator is valid. */
void merge_skip(fc_iter *merge, const fc_range_cover *cover);
