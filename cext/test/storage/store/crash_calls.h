/* Random store operations whose results are checked against crash_model.h. An error explained by injected faults ends
 * the session (`dead`); any other error is a test failure. */
#pragma once

#include <errno.h>

#include "crash_model.h"
#include "test/support/disk_watch.h"

#define SNAPSHOTS_HELD 3
#define SCANS_HELD 2
#define CHECKPOINTS 3

typedef struct held_snapshot {
    fc_snapshot *snapshot; /* NULL if the slot is unused. */
    state at;
    model_space spaces[SPACES];
} held_snapshot;

typedef struct held_scan {
    fc_scan *scan;
    cell cells[KEYS];   /* Expected contents of the scan. */
    uint32_t space, at; /* `at` is KEYS when the iterator is invalid. */
} held_scan;

typedef struct held_checkpoint {
    char directory[8];
    bool complete; /* fc_store_checkpoint succeeded. */
    state at;
    model_space spaces[SPACES];
} held_checkpoint;

typedef struct workload {
    model m;
    fc_disk *disk;
    fc_store *store;
    fc_store_options options;
    uint64_t rng;
    bool faulty; /* Disk errors other than power loss are expected. */
    bool dead;
    bool automatic_only; /* Rely on automatic flushes and compactions only. */
    held_snapshot snapshots[SNAPSHOTS_HELD];
    held_scan scans[SCANS_HELD];
    held_checkpoint checkpoints[CHECKPOINTS];
    unsigned checkpoints_n, checkpoints_made;
    unsigned long refused; /* Number of -ENOSPC errors. */
} workload;

/* Return options small enough to trigger flushes and compactions within a hundred operations. */
static inline fc_store_options work_options(workload *w, uint64_t seed)
{
    fc_store_options o = FC_STORE_OPTIONS;
    uint64_t d = fc_hash_mix(seed + 1);
    o.threaded = false;
    o.cache_bytes = 65536;
    o.log_bytes_max = 131072;
    o.seed = d | 1;
    o.now_ms = model_clock;
    o.now_ctx = &w->m;
    o.log.segment_bytes = d & 1 ? 32768 : 65536;
    o.log.first_segment_bytes = d >> 16 & 1 ? 4096 : 0; /* Half of the logs grow, and shrink after compactions. */
    o.log.record_bytes_max = 16384;
    o.log.buffer_bytes_max = 16384;
    o.log.salt_seed = d | 1;
    o.defaults.memtable_bytes = FC_MEMTABLE_MIN_BYTES;
    o.defaults.memtables_max = 2 + (d >> 1) % 3;
    o.defaults.table_bytes = 8192 << (d >> 3) % 3;
    o.defaults.level0_tables = 2 + (d >> 5) % 2;
    o.defaults.level_bytes = 16384;
    o.defaults.level_factor = 3;
    o.defaults.block_bytes = 512 << (d >> 6) % 3;
    o.defaults.restart_interval = 1 + (d >> 8) % 16;
    o.defaults.filter_bits = (d >> 12) % 2 * 10;
    o.defaults.codec = (fc_codec)((d >> 13) % 3);
    return o;
}

static inline uint64_t work_draw(workload *w) { return fc_hash_next(&w->rng); }

/* Return whether an operation succeeded, and record an unexpected error as a failure. */
static inline bool ok(workload *w, int status, const char *operation)
{
    if (status >= 0)
        return true;
    bool full = status == -ENOSPC && w->faulty;
    if (full)
        w->refused++;
    if (full && w->store && fc_store_error(w->store) == 0)
        return false;
    if (!full && (status != -EIO || !(w->faulty || fc_disk_sim_off(w->disk))))
        model_fail(&w->m, "%s returned %d (%s)", operation, status, fc_store_strerror(status));
    w->dead = true;
    return false;
}

static inline void set_phase(const char *what) { watched.phase = what; }

/* --- snapshots and scans ---------------------------------------------------------------------------------------- */

static inline void work_snapshot(workload *w)
{
    held_snapshot *h = &w->snapshots[work_draw(w) % SNAPSHOTS_HELD];
    set_phase("read");
    if (h->snapshot == NULL) {
        h->snapshot = fc_store_snapshot(w->store);
        h->at = w->m.now;
        memcpy(h->spaces, w->m.spaces, sizeof h->spaces);
        return;
    }
    ok(w, model_compare(&w->m, w->store, h->snapshot, &h->at, h->spaces, "a snapshot", &w->rng), "reading a snapshot");
    if (work_draw(w) % 3 == 0) {
        fc_snapshot_release(h->snapshot);
        h->snapshot = NULL;
    }
}

static inline void work_scan_close(held_scan *h)
{
    if (h->scan)
        fc_scan_close(h->scan);
    h->scan = NULL;
}

static inline void work_scan_open(workload *w, held_scan *h)
{
    char low[16], high[16];
    uint64_t d = work_draw(w);
    const held_snapshot *snap = &w->snapshots[d % SNAPSHOTS_HELD];
    uint32_t from = d & 16 ? (uint32_t)(d >> 8) % KEYS : 0, to = d & 32 ? (uint32_t)(d >> 16) % KEYS : KEYS;
    h->space = (d >> 24) % SPACES;
    h->at = KEYS;
    const model_space *keyspace = &w->m.spaces[h->space];
    if (keyspace->presence != SPACE_PRESENT)
        return;
    bool old =
        snap->snapshot && snap->spaces[h->space].presence == SPACE_PRESENT && snap->spaces[h->space].id == keyspace->id;
    fc_scan_options read_options = {
        .snapshot = old ? snap->snapshot : NULL, .bounded_below = d & 16, .bounded_above = to < KEYS};
    read_options.lower = model_key(from, low);
    read_options.upper = model_key(to < KEYS ? to : 0, high);
    read_options.skip_max = d & 64 ? 3 : 0;
    for (uint32_t i = 0; i < KEYS; i++) {
        const cell *c = old ? &snap->at.cells[h->space][i] : &w->m.now.cells[h->space][i];
        h->cells[i] = i >= from && i < to && cell_is_live(c, w->m.clock_ms) ? *c : (cell){0};
    }
    ok(w, fc_scan_open(w->store, keyspace->id, &read_options, &h->scan), "opening a scan");
}

/* Return the first expected key from `at` in direction `by`, or KEYS. `at` may be out of range. */
static inline uint32_t next_expected_key(const held_scan *h, uint32_t at, int by)
{
    while (at < KEYS && h->cells[at].version == 0)
        at += (uint32_t)by;
    return at < KEYS ? at : KEYS;
}

static inline void work_scan_step(workload *w, held_scan *h)
{
    char bytes[16];
    fc_view *v = fc_scan_view(h->scan);
    uint64_t d = work_draw(w);
    uint32_t to = (uint32_t)(d >> 8) % KEYS, kind = d % 16;
    bool forwards = kind < 8;
    fc_scan_memory_only(h->scan, d >> 32 & 1);
    if (h->at == KEYS && kind != 0 && kind != 8)
        kind = forwards ? 1 : 9;
    if (kind == 0)
        fc_view_first(v), h->at = next_expected_key(h, 0, 1);
    else if (kind == 8)
        fc_view_last(v), h->at = next_expected_key(h, KEYS - 1, -1);
    else if (kind == 1)
        fc_view_seek(v, model_key(to, bytes)), h->at = next_expected_key(h, to, 1);
    else if (kind == 9)
        fc_view_seek_back(v, model_key(to, bytes)), h->at = next_expected_key(h, to, -1);
    else if (forwards)
        fc_view_next(v), h->at = next_expected_key(h, h->at + 1, 1);
    else
        fc_view_prev(v), h->at = next_expected_key(h, h->at - 1, -1);
    while (v->error == FC_EWOULDREAD || v->error == FC_VIEW_ESKIPPED) {
        fc_scan_memory_only(h->scan, false);
        (forwards ? fc_view_next : fc_view_prev)(v);
    }
    if (!ok(w, v->error, "a scan"))
        return;
    uint32_t seen = v->valid ? model_key_number(v->key) : KEYS;
    if (seen != h->at)
        model_fail(&w->m, "open scan (operation %u) is at key %u, expected %u", kind, seen, h->at);
    else if (v->valid) {
        cell c = model_cell_of(v);
        if (!cell_same(&h->cells[seen], &c, 0))
            model_fail(&w->m, "open scan returned version %lu of key %u, expected %lu", (unsigned long)c.version, seen,
                       (unsigned long)h->cells[seen].version);
    }
}

static inline void work_scan(workload *w)
{
    held_scan *h = &w->scans[work_draw(w) % SCANS_HELD];
    set_phase("read");
    if (h->scan == NULL)
        work_scan_open(w, h);
    for (uint64_t n = work_draw(w) % 16; n > 0 && h->scan && !w->dead; n--)
        work_scan_step(w, h);
    if (work_draw(w) % 4 == 0)
        work_scan_close(h);
}

/* --- writing ---------------------------------------------------------------------------------------------------- */

static inline int work_put(workload *w, const fc_batch *b, unsigned flags, fc_write_result *result)
{
    flags |= b->n % 3 == 0 ? FC_WRITE_UNSYNCED : 0;
    int error = fc_store_write(w->store, b, flags, result);
    for (int tries = 0; error == FC_STORE_EBUSY && tries < 100; tries++) {
        error = fc_store_wait_writable(w->store, 1000000000);
        if (error == 0)
            error = fc_store_write(w->store, b, flags, result);
    }
    if (error == 0 && flags & FC_WRITE_UNSYNCED) /* WAL errors are sticky, so the next call reports them. */
        fc_wal_write(fc_store_log(w->store), result->pos, true);
    return error;
}

/* Add random preconditions. Returns the index of the one that must fail, or UINT32_MAX. */
static inline uint32_t work_expect(workload *w, fc_batch *out)
{
    uint32_t broken = UINT32_MAX;
    for (uint32_t i = 0, n = 1 + work_draw(w) % 3; i < n; i++) {
        char bytes[16];
        uint64_t d = work_draw(w);
        uint32_t space = d % SPACES, key = (uint32_t)(d >> 8) % KEYS;
        if (w->m.spaces[space].presence != SPACE_PRESENT)
            space = 0;
        const cell *c = &w->m.now.cells[space][key];
        uint64_t version = cell_is_live(c, w->m.clock_ms) ? c->version : 0;
        if (broken == UINT32_MAX && (d >> 16) % 4 == 0) {
            broken = i;
            version = version ? version - (d >> 20 & 1 ? version : 1) : 1 + d % 100;
        }
        fc_batch_expect(out, w->m.spaces[space].id, model_key(key, bytes), version);
    }
    return broken;
}

static inline void work_write(workload *w, bool expecting)
{
    model_batch b;
    fc_batch batch = {0};
    fc_write_result result = {0};
    uint32_t broken = UINT32_MAX;
    unsigned flags = 0;
    set_phase("write");
    model_draw(&w->m, &w->rng, &b);
    model_batch_to(&w->m, &b, &batch);
    if (expecting) {
        broken = work_expect(w, &batch);
        flags = work_draw(w) % 2 ? FC_WRITE_MEMORY_ONLY : 0;
    }
    int error = work_put(w, &batch, flags, &result);
    if (error == FC_EWOULDREAD && flags)
        error = work_put(w, &batch, 0, &result);
    if (broken != UINT32_MAX && (error == 0 || error == FC_STORE_ECONFLICT)) {
        if (error == 0 || result.conflict != broken)
            model_fail(&w->m, "precondition %u must fail, but the write returned %d with conflict index %u", broken,
                       error, result.conflict);
    } else if (ok(w, error, "a write")) {
        b.pos = result.pos;
        b.version = result.version;
        model_written(&w->m, &b);
    }
    fc_batch_free(&batch);
}

static inline void work_wait(workload *w)
{
    model *m = &w->m;
    set_phase("wait");
    if (m->n == m->durable)
        return;
    uint64_t d = work_draw(w);
    fc_wal_pos pos = m->batches[d % 2 ? m->n - 1 : m->durable + (d >> 1) % (m->n - m->durable)].pos;
    if (ok(w, fc_wal_wait(fc_store_log(w->store), pos), "waiting for durability"))
        model_durable(m, pos);
}

/* Maintenance and keyspaces */

static inline uint32_t work_some_space(workload *w)
{
    uint32_t space = work_draw(w) % SPACES;
    return w->m.spaces[space].presence == SPACE_PRESENT ? w->m.spaces[space].id : 0;
}

static inline void work_step(workload *w)
{
    fc_store_keyspace_stats stats;
    bool full = false;
    for (uint32_t i = 0; i < SPACES; i++)
        full = full || (w->m.spaces[i].presence == SPACE_PRESENT &&
                        fc_store_get_keyspace_stats(w->store, w->m.spaces[i].id, &stats) == 0 && stats.memtables > 1);
    set_phase(full ? "step: flush" : "step");
    for (uint64_t n = 1 + work_draw(w) % (w->automatic_only ? 40 : 8); n > 0 && !w->dead; n--)
        if (fc_disk_sim_off(w->disk) || !ok(w, fc_store_step(w->store), "background step"))
            break;
    model_durable(&w->m, fc_wal_durable(fc_store_log(w->store)));
}

static inline void work_compact(workload *w)
{
    char a[16], z[16];
    uint64_t d = work_draw(w);
    uint32_t from = d & 1 ? (uint32_t)(d >> 8) % KEYS : 0, to = from + 1 + (uint32_t)(d >> 16) % 16;
    set_phase("compact");
    fc_slice end = d & 1 && to < KEYS ? model_key(to, z) : (fc_slice){"", 0};
    ok(w, fc_store_compact(w->store, work_some_space(w), model_key(from, a), end), "compaction");
}

static inline void work_spaces(workload *w)
{
    model_space *keyspace = &w->m.spaces[SPACES - 1];
    const char *name = SPACE_NAMES[SPACES - 1];
    if (keyspace->presence == SPACE_ABSENT) {
        set_phase("keyspace");
        keyspace->presence = SPACE_UNKNOWN;
        if (ok(w, fc_store_keyspace(w->store, (fc_slice){name, strlen(name)}, NULL, true, &keyspace->id),
               "creating a keyspace"))
            keyspace->presence = SPACE_PRESENT;
        else if (!w->dead)
            keyspace->presence = SPACE_ABSENT;
        return;
    }
    set_phase("drop");
    for (int i = 0; i < SCANS_HELD; i++)
        if (w->scans[i].space == SPACES - 1)
            work_scan_close(&w->scans[i]);
    keyspace->presence = SPACE_UNKNOWN;
    if (ok(w, fc_store_drop(w->store, keyspace->id), "dropping a keyspace"))
        model_dropped(&w->m, SPACES - 1);
    else if (!w->dead)
        keyspace->presence = SPACE_PRESENT;
}

/* --- checkpoints ------------------------------------------------------------------------------------------------ */

/* Open a checkpoint and compare it with the model. An incomplete checkpoint may be absent. */
static inline void work_verify_checkpoint(workload *w, held_checkpoint *c)
{
    fc_disk *directory;
    fc_store_options options = w->options;
    fc_store *s;
    options.create = false;
    set_phase("read");
    int error = fc_disk_open_subdir(w->disk, c->directory, &directory);
    bool opened = error == 0;
    if (opened)
        error = fc_store_open(directory, &options, NULL, &s);
    if (!c->complete && error == -ENOENT)
        return;
    fc_store *parent = w->store;
    w->store = NULL; /* Do not attribute errors to the parent store. */
    if (ok(w, error, "opening a checkpoint")) {
        for (uint32_t space = 0; space < SPACES && error == 0; space++) {
            cell seen[KEYS];
            uint32_t id;
            fc_slice name = {SPACE_NAMES[space], strlen(SPACE_NAMES[space])};
            error = fc_store_keyspace(s, name, NULL, false, &id);
            if (c->spaces[space].presence != SPACE_PRESENT) {
                if (error == 0)
                    model_fail(&w->m, "checkpoint contains an unexpected keyspace");
                error = 0;
                continue;
            }
            if (error == 0)
                error = model_scan(&w->m, s, id, NULL, false, seen);
            uint32_t i = error == 0 ? cells_differ(c->at.cells[space], seen, w->m.clock_ms) : KEYS;
            if (i < KEYS)
                model_fail(&w->m, "checkpoint %s: key %u in keyspace %u has version %lu, not %lu", c->directory, i,
                           space, (unsigned long)seen[i].version, (unsigned long)c->at.cells[space][i].version);
        }
        ok(w, error, "reading a checkpoint");
        error = fc_store_close(s);
        ok(w, error, "closing a checkpoint");
    }
    if (opened)
        fc_disk_close(directory);
    w->store = parent;
}

static inline void work_checkpoint(workload *w)
{
    if (w->checkpoints_n == CHECKPOINTS)
        return;
    held_checkpoint *c = &w->checkpoints[w->checkpoints_n++];
    *c = (held_checkpoint){.at = w->m.now};
    snprintf(c->directory, sizeof c->directory, "cp%u", w->checkpoints_made++ % 10000);
    memcpy(c->spaces, w->m.spaces, sizeof c->spaces);
    set_phase("checkpoint");
    c->complete = ok(w, fc_store_checkpoint(w->store, c->directory), "a checkpoint");
    if (c->complete && work_draw(w) % 2)
        work_verify_checkpoint(w, c);
}

/* Verify all checkpoints after a restart. */
static inline void work_verify_checkpoints(workload *w)
{
    for (unsigned i = 0; i < w->checkpoints_n && !w->dead; i++)
        work_verify_checkpoint(w, &w->checkpoints[i]);
    if (!w->dead)
        w->checkpoints_n = 0;
}
