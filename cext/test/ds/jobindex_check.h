/* Verifies the invariants of a job index. */
#pragma once

#include "ds/jobindex/internal.h"
#include "skiplist_check.h"

/* Verify a queue's priority bands against its jobs, and add the job count to `*walked`. */
static const char *check_queue(const fc_jobindex *ix, const job_queue *q, uint64_t *walked)
{
    uint64_t jobs = 0, first = FC_JOB_NEVER;
    fc_job job;
    bool more = fc_jobindex_first(ix, q->number, &job);
    for (uint16_t i = 0; i < q->bands; i++) {
        const job_band *b = &q->band[i];
        if (i > 0 && q->band[i - 1].priority <= b->priority)
            return "priority bands are not in descending order";
        if (!more || job.entry != b->first || job.run_at != b->run_at || job.priority != b->priority)
            return "a priority band does not point to its first job";
        first = b->run_at < first ? b->run_at : first;
        for (uint32_t k = 0; k < b->count; k++) {
            fc_job same;
            if (!more || job.priority != b->priority)
                return "a priority band has fewer jobs than its count";
            if (!fc_jobindex_get(ix, job.id, &same) || same.entry != job.entry)
                return "lookup by ID does not return the job";
            fc_skiplist_item item;
            fc_skiplist_entry(&ix->list, job.entry, &item);
            more = fc_jobindex_after(ix, q->number, item.key, &job);
        }
        jobs += b->count;
    }
    if (more)
        return "a job belongs to no priority band";
    if (jobs != q->count || first != q->first_run_at)
        return "a queue's count or first_run_at does not match its jobs";
    *walked += jobs;
    return NULL;
}

/* Returns NULL or a description of the violation, in O(n). */
static const char *jobindex_check(const fc_jobindex *ix)
{
    const char *error = skiplist_check(&ix->list);
    uint64_t jobs = 0, ids = 0, dropped = 0;
    uint32_t queues = 0;
    for (uint32_t i = 0; i < ix->numbers && error == NULL; i++) {
        const job_queue *q = ix->queues[i];
        if (q == NULL)
            continue;
        if (q->dropped) {
            dropped += q->count;
            continue;
        }
        queues++;
        error = check_queue(ix, q, &jobs);
        if (error == NULL && fc_jobindex_find_queue(ix, (fc_slice){q->name, q->name_len}) != i)
            error = "lookup by name does not return the queue";
    }
    for (uint32_t i = 0; i < IDTABLE_PARTS; i++)
        ids += ix->ids.parts[i].count;
    if (error != NULL)
        return error;
    if (jobs != ix->count || queues != ix->queue_count || dropped != ix->dropped)
        return "index counters do not match the queues";
    if (ids != jobs + dropped || fc_skiplist_count(&ix->list) != ids)
        return "the skip list and the ID table have inconsistent sizes";
    return NULL;
}
