/* Reference model for crash tests. It records the batches written since the last open and how many were acknowledged as
 * durable.
 *
 * After a crash, the store must equal a prefix of the batches that includes all acknowledged ones. Mismatches are
 * stored in `failure` instead of aborting, because test_unsafe_store.c expects them. */
#pragma once

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "fc/storage/store.h"

#define SPACES 3u /* The last keyspace is repeatedly dropped and recreated. */
#define KEYS 64u
#define VALUE_BYTES 4096u
#define BATCH_OPS 8u
#define BATCH_BYTES 12000u

/* The expected value of a key. Version 0 means absent. */
typedef struct cell {
    uint64_t version, expires_ms, hash;
    uint32_t length;
} cell;

typedef struct state {
    cell cells[SPACES][KEYS];
} state;

typedef struct model_op {
    fc_key_type type;                        /* 0 if the keyspace was later dropped. */
    uint32_t space, key, end, write, length; /* `write` seeds the value. end == KEYS is unbounded. */
    uint64_t expires_ms;
} model_op;

typedef struct model_batch {
    model_op ops[BATCH_OPS];
    uint32_t n;
    uint64_t version;
    fc_wal_pos pos;
} model_batch;

typedef enum space_presence { SPACE_ABSENT = 0, SPACE_PRESENT, SPACE_UNKNOWN } space_presence;

typedef struct model_space {
    uint32_t id;
    space_presence presence; /* Unknown after a failed create or drop. */
} model_space;

typedef struct model {
    state base, now; /* State before and after `batches`. */
    model_batch *batches;
    size_t n, capacity;
    size_t durable;   /* Number of acknowledged batches. */
    size_t recovered; /* Number of batches found by the last recovery. */
    uint32_t writes;
    uint64_t last_version, clock_ms;
    model_space spaces[SPACES];
    char failure[256]; /* First failure message, or "". */
} model;

static const char *const SPACE_NAMES[SPACES] = {"default", "second", "passing"};
static const fc_hash_key MODEL_HASH = {3, 4};

static inline void __attribute__((format(printf, 2, 3))) model_fail(model *m, const char *format, ...)
{
    va_list args;
    if (m->failure[0])
        return;
    va_start(args, format);
    vsnprintf(m->failure, sizeof m->failure, format, args);
    va_end(args);
}

static inline void model_init(model *m)
{
    *m = (model){.clock_ms = 1000};
    m->spaces[0].presence = SPACE_PRESENT;
}

static inline void model_free(model *m)
{
    free(m->batches);
    m->batches = NULL;
}

static inline uint64_t model_clock(void *ctx)
{
    return __atomic_load_n(&((model *)ctx)->clock_ms, __ATOMIC_RELAXED); /* Background threads also read the clock. */
}

/* --- keys and values -------------------------------------------------------------------------------------------- */

/* Return the i-th key in sorted order: the empty key, then each letter followed by 0 to 7 zero bytes. */
static inline fc_slice model_key(uint32_t i, char out[16])
{
    memset(out, 0, 16);
    if (i > 0)
        out[0] = (char)('a' + (i - 1) / 8);
    return (fc_slice){out, i > 0 ? 1 + (i - 1) % 8 : 0};
}

/* Return the key's index, or KEYS if it is not a model key. */
static inline uint32_t model_key_number(fc_slice key)
{
    char bytes[16];
    uint32_t i = key.n == 0 ? 0 : ((uint32_t)(uint8_t)key.p[0] - 'a') * 8 + (uint32_t)key.n;
    return i < KEYS && fc_key_equal(key, model_key(i, bytes)) ? i : KEYS;
}

/* Generate a value that is about 50% compressible. */
static inline fc_slice model_value(uint32_t write, uint32_t length, char out[VALUE_BYTES])
{
    uint64_t rng = write;
    for (uint32_t i = 0; i < length; i += 16) {
        fc_put64(out + i, fc_hash_next(&rng));
        fc_put64(out + i + 8, write);
    }
    return (fc_slice){out, length};
}

static inline uint64_t model_hash(fc_slice value) { return fc_hash(&MODEL_HASH, value.p, value.n); }

/* --- batches ---------------------------------------------------------------------------------------------------- */

/* Generate a random batch on the existing keyspaces. */
static inline void model_draw(model *m, uint64_t *rng, model_batch *b)
{
    uint64_t d = fc_hash_next(rng);
    uint32_t n = d % 2 ? 1 : 1 + (uint32_t)(d >> 1) % BATCH_OPS, bytes = 0;
    *b = (model_batch){0};
    while (b->n < n && bytes < BATCH_BYTES - VALUE_BYTES) {
        d = fc_hash_next(rng);
        model_op *o = &b->ops[b->n];
        *o = (model_op){.type = FC_KEY_VALUE, .space = d % SPACES, .key = (uint32_t)(d >> 8) % KEYS};
        if (m->spaces[o->space].presence != SPACE_PRESENT)
            o->space = 0;
        if (d >> 16 & 1)
            o->key %= KEYS / 4; /* Make a quarter of the keys hot. */
        uint64_t kind = (d >> 20) % 32;
        if (kind < 6) {
            o->type = FC_KEY_DELETE;
        } else if (kind < 8) {
            o->type = FC_KEY_RANGE_DELETE;
            o->end = o->key + 1 + (uint32_t)(d >> 32) % 8;
            o->end = o->end < KEYS ? o->end : KEYS;
        } else {
            o->write = ++m->writes;
            o->length = (uint32_t)(d >> 32) % (kind < 14 ? VALUE_BYTES - 16 : 300);
            if (kind % 4 == 0) {
                o->type = FC_KEY_EXPIRING;
                o->expires_ms = m->clock_ms + (d >> 48) % 50;
            }
        }
        bytes += o->length;
        b->n++;
    }
}

static inline void model_batch_to(const model *m, const model_batch *b, fc_batch *out)
{
    char a[16], z[16], value[VALUE_BYTES];
    for (uint32_t i = 0; i < b->n; i++) {
        const model_op *o = &b->ops[i];
        uint32_t id = m->spaces[o->space].id;
        fc_slice key = model_key(o->key, a);
        if (o->type == FC_KEY_DELETE)
            fc_batch_delete(out, id, key);
        else if (o->type == FC_KEY_RANGE_DELETE)
            fc_batch_delete_range(out, id, key, o->end < KEYS ? model_key(o->end, z) : (fc_slice){"", 0});
        else
            fc_batch_put(out, id, key, model_value(o->write, o->length, value), o->expires_ms);
    }
}

static inline void model_apply(state *s, const model_batch *b)
{
    char value[VALUE_BYTES];
    for (uint32_t i = 0; i < b->n; i++) {
        const model_op *o = &b->ops[i];
        cell *cells = s->cells[o->space];
        if (o->type == FC_KEY_DELETE)
            cells[o->key] = (cell){0};
        else if (o->type == FC_KEY_RANGE_DELETE)
            memset(cells + o->key, 0, (o->end - o->key) * sizeof *cells);
        else if (o->type != 0)
            cells[o->key] =
                (cell){b->version + i, o->expires_ms, model_hash(model_value(o->write, o->length, value)), o->length};
    }
}

/* Record a batch that the store accepted. */
static inline void model_written(model *m, const model_batch *b)
{
    if (b->version <= m->last_version)
        model_fail(m, "version %lu must be greater than the previous version %lu", (unsigned long)b->version,
                   (unsigned long)m->last_version);
    m->last_version = b->version + b->n - 1;
    if (m->n == m->capacity) {
        m->capacity = m->capacity ? 2 * m->capacity : 128;
        m->batches = realloc(m->batches, m->capacity * sizeof *m->batches);
        if (m->batches == NULL)
            abort();
    }
    m->batches[m->n++] = *b;
    model_apply(&m->now, b);
}

/* Mark all batches up to `pos` as durable. */
static inline void model_durable(model *m, fc_wal_pos pos)
{
    while (m->durable < m->n && m->batches[m->durable].pos <= pos)
        m->durable++;
}

static inline void model_dropped(model *m, uint32_t space)
{
    for (size_t i = 0; i < m->n; i++)
        for (uint32_t k = 0; k < m->batches[i].n; k++)
            if (m->batches[i].ops[k].space == space)
                m->batches[i].ops[k].type = (fc_key_type)0;
    memset(m->base.cells[space], 0, sizeof m->base.cells[space]);
    memset(m->now.cells[space], 0, sizeof m->now.cells[space]);
    m->spaces[space] = (model_space){0};
}

/* --- comparing -------------------------------------------------------------------------------------------------- */

static inline bool cell_is_live(const cell *c, uint64_t now_ms)
{
    return c->version != 0 && (c->expires_ms == 0 || c->expires_ms > now_ms);
}

static inline bool cell_same(const cell *want, const cell *seen, uint64_t now_ms)
{
    if (!cell_is_live(want, now_ms))
        return seen->version == 0;
    return want->version == seen->version && want->expires_ms == seen->expires_ms && want->hash == seen->hash &&
           want->length == seen->length;
}

/* Return the index of the first differing key, or KEYS. */
static inline uint32_t cells_differ(const cell *want, const cell *seen, uint64_t now_ms)
{
    uint32_t i = 0;
    while (i < KEYS && cell_same(&want[i], &seen[i], now_ms))
        i++;
    return i;
}

static inline cell model_cell_of(const fc_view *v)
{
    return (cell){fc_tag_seq(v->tag), v->expires_ms, model_hash(v->value), (uint32_t)v->value.n};
}

/* Scan a keyspace into `out`. Returns 0 or the store's error. */
static inline int model_scan(model *m, fc_store *s, uint32_t id, const fc_snapshot *snapshot, bool back, cell out[KEYS])
{
    fc_scan *scan;
    fc_scan_options read_options = {.snapshot = snapshot, .fill_cache = !back};
    memset(out, 0, KEYS * sizeof *out);
    int error = fc_scan_open(s, id, &read_options, &scan);
    if (error < 0)
        return error;
    fc_view *v = fc_scan_view(scan);
    uint32_t before = back ? KEYS : 0;
    for ((back ? fc_view_last : fc_view_first)(v); v->valid; (back ? fc_view_prev : fc_view_next)(v)) {
        uint32_t i = model_key_number(v->key);
        if (i == KEYS || (back ? i >= before : before > i)) {
            model_fail(m, "scan of keyspace %u returned key %u out of order after %u", id, i, before);
            break;
        }
        before = back ? i : i + 1;
        out[i] = model_cell_of(v);
    }
    error = v->error;
    fc_scan_close(scan);
    return error;
}

/* Check point lookups of a few random keys. */
static inline int model_get_some(model *m, fc_store *s, uint32_t id, const fc_snapshot *snapshot, const cell *want,
                                 uint64_t *rng)
{
    fc_read r;
    int error = fc_read_begin(s, id, snapshot, &r);
    if (error < 0)
        return error;
    for (int n = 0; n < 8 && error == 0; n++) {
        char bytes[16];
        uint32_t i = fc_hash_next(rng) % KEYS;
        fc_value v;
        int status = fc_read_get(&r, model_key(i, bytes), true, &v);
        if (status == FC_EWOULDREAD)
            status = fc_read_get(&r, model_key(i, bytes), false, &v);
        cell seen = {0};
        if (status == 1) {
            seen = (cell){v.version, v.expires_ms, model_hash(v.value), (uint32_t)v.value.n};
            fc_value_release(&v);
        }
        error = status < 0 ? status : 0;
        if (error == 0 && !cell_same(&want[i], &seen, m->clock_ms))
            model_fail(m, "get of key %u in keyspace %u: version %lu, not %lu", i, id, (unsigned long)seen.version,
                       (unsigned long)want[i].version);
    }
    fc_read_end(&r);
    return error;
}

/* Compare the store with `want`. If `at` is set, skip keyspaces created since then. Returns 0 or the store's error. */
static inline int model_compare(model *m, fc_store *s, const fc_snapshot *snapshot, const state *want,
                                const model_space *at, const char *what, uint64_t *rng)
{
    for (uint32_t space = 0; space < SPACES; space++) {
        cell seen[KEYS];
        const model_space *keyspace = &m->spaces[space];
        if (keyspace->presence != SPACE_PRESENT ||
            (at && (at[space].presence != SPACE_PRESENT || at[space].id != keyspace->id)))
            continue;
        int error = model_scan(m, s, keyspace->id, snapshot, fc_hash_next(rng) & 1, seen);
        if (error < 0)
            return error;
        uint32_t i = cells_differ(want->cells[space], seen, m->clock_ms);
        if (i < KEYS)
            model_fail(m, "%s: key %u in keyspace %u has version %lu, not %lu", what, i, space,
                       (unsigned long)seen[i].version, (unsigned long)want->cells[space][i].version);
        error = model_get_some(m, s, keyspace->id, snapshot, want->cells[space], rng);
        if (error < 0)
            return error;
    }
    return 0;
}

/* --- after a crash ---------------------------------------------------------------------------------------------- */

/* Check which keyspaces exist, and resolve interrupted creates and drops. */
static inline int model_find_spaces(model *m, fc_store *s)
{
    for (uint32_t space = 1; space < SPACES; space++) {
        model_space *keyspace = &m->spaces[space];
        uint32_t id;
        int error = fc_store_keyspace(s, (fc_slice){SPACE_NAMES[space], strlen(SPACE_NAMES[space])}, NULL, false, &id);
        if (error < 0 && error != FC_STORE_ENOKEYSPACE)
            return error;
        if (keyspace->presence != SPACE_UNKNOWN && (error == 0) != (keyspace->presence == SPACE_PRESENT))
            model_fail(m, "keyspace %s is unexpectedly %s", SPACE_NAMES[space], error == 0 ? "present" : "missing");
        if (error < 0)
            model_dropped(m, space);
        else
            *keyspace = (model_space){id, SPACE_PRESENT};
    }
    return 0;
}

static inline bool state_same(const model *m, const state *want, const state *seen)
{
    for (uint32_t space = 0; space < SPACES; space++)
        if (m->spaces[space].presence == SPACE_PRESENT &&
            cells_differ(want->cells[space], seen->cells[space], m->clock_ms) < KEYS)
            return false;
    return true;
}

/* Check that the reopened store matches a prefix of at least m->durable batches, and continue from that state. Returns
 * 0 or the store's error. */
static inline int model_recover(model *m, fc_store *s)
{
    state seen = {0}, at;
    int error = model_find_spaces(m, s);
    for (uint32_t space = 0; space < SPACES && error == 0; space++)
        if (m->spaces[space].presence == SPACE_PRESENT)
            error = model_scan(m, s, m->spaces[space].id, NULL, false, seen.cells[space]);
    if (error < 0)
        return error;
    size_t found = SIZE_MAX;
    at = m->base;
    for (size_t n = 0; n <= m->n; n++) {
        if (state_same(m, &at, &seen)) {
            found = n;
            m->now = at;
        }
        if (n < m->n)
            model_apply(&at, &m->batches[n]);
    }
    if (found == SIZE_MAX)
        model_fail(m, "recovered state matches no prefix of the writes (%zu of %zu batches were durable)", m->durable,
                   m->n);
    else if (found < m->durable)
        model_fail(m, "lost durable writes: %zu batches written, %zu durable, %zu recovered", m->n, m->durable, found);
    m->base = m->now;
    m->recovered = found;
    m->n = m->durable = 0;
    m->last_version = 0; /* Sequence numbers of lost batches are reused. */
    for (uint32_t space = 0; space < SPACES; space++)
        for (uint32_t i = 0; i < KEYS; i++)
            if (seen.cells[space][i].version > m->last_version)
                m->last_version = seen.cells[space][i].version;
    return 0;
}
