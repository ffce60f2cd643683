/* The undo log, which rolls back commands that ran tentatively (a "trial"; see fc_keyspace_trial_begin).
 *
 * The first change to a key saves a shallow copy of its entry. Both entries then share the value, which is never freed
 * during the trial. If a command edits that value in place, the collection records how to reverse each step. Values
 * that the trial creates need no records. The cost therefore depends on the changes, not on the size of the
 * collections.
 *
 * A rollback is exact, including the order of members and the boundaries of list nodes, because later commands depend
 * on both. */
#pragma once

#include "fc/base/base.h"

typedef struct undo_record {
    void (*undo)(const struct undo_record *record); /* Reverses the change and takes ownership of `old`. */
    void *target, *old;
    uint64_t number;
} undo_record;

/* Appends a record to the undo log of the keyspace whose command is running in this thread. `retained` is the number of
 * bytes that the record keeps allocated. A collection may call this only after collection_ops.track has enabled undo
 * logging for it. */
void undo_add(undo_record record, size_t retained);
