/* Lists the keys of a partition in storage order, one page at a time. */
#include "internal.h"

#define STEP_KEYS 1000u /* Keys and tombstones examined per call, to limit how long the event loop blocks. */
#define STEP_BYTES (1u << 20)

/* Collect one page of live keys. Returns 1 if more may follow `last`, 0 at the end, or an error. */
static int walk(const leaderless *self, leaf_scan *scan, fc_resp_out *names, uint64_t *count, fc_grow *last)
{
    size_t bytes = 0;
    for (size_t seen = 1;; seen++) {
        int more = leaderless_leaf_next(scan);
        if (more != 1)
            return more;
        if (fc_crdt_exists(scan->state, self->wall_ms)) {
            fc_resp_put_blob(names, scan->key.p, scan->key.n);
            *count += 1;
        }
        bytes += scan->key.n + scan->state.n;
        if (seen == STEP_KEYS || bytes >= STEP_BYTES)
            return fc_grow_add(last, scan->key.p, scan->key.n) ? 1 : -ENOMEM;
    }
}

int fc_leaderless_list(leaderless *self, const fc_leaderless_space *keyspace, uint32_t number, fc_slice after,
                       fc_resp_out *out)
{
    partition *p = &self->spaces[keyspace - self->options.spaces].partitions[number];
    if (!p->is_replica || !p->joined)
        return -EREMOTE;
    leaf_scan scan;
    int status = leaderless_partition_open(self, p, after, &scan);
    if (status)
        return status;
    fc_resp_out names = fc_resp_out_growing(2ull * STEP_BYTES + FC_KEY_MAX, /* protocol */ 2);
    fc_grow last;
    fc_grow_init(&last, FC_KEY_MAX);
    uint64_t count = 0;
    status = walk(self, &scan, &names, &count, &last);
    leaderless_leaf_close(&scan);
    if (names.failed)
        status = -ENOMEM;
    if (status >= 0) {
        bool has_more = status > 0;
        /* The keys follow the read quorum and the cursor, which is empty at the end of the partition. */
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2 + count);
        fc_resp_put_integer(out, leaderless_quorum_of(p, /* writes */ false));
        fc_resp_put_blob(out, has_more ? last.p : "", last.len);
        if (count)
            fc_resp_put_raw(out, names.p, names.n);
    }
    fc_resp_out_free(&names);
    fc_grow_reset(&last, 0);
    return status < 0 ? status : 0;
}
