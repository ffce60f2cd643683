/* KEYRANGE, a fastcore extension that returns keys in lexicographic order.
 *
 * The first call scans all keys, like KEYS. fc_keyspace_sweep then builds a sorted index incrementally; once it is
 * complete, the cost of a range is proportional to its result. The index costs about 70 bytes per key and a microsecond
 * per insert or delete. It is dropped after INDEX_IDLE_MS without use. */
#include <stdlib.h>

#include "commands.h"
#include "fc/base/slice.h"
#include "kv/keyspace/entry.h"

#define INDEX_IDLE_MS (3600 * 1000u)
#define BUILD_BATCH 64u /* Keys indexed between checks of the time budget. */

/* --- sorted index ------------------------------------------------------------------------------------------------- */

static inline bool is_indexed(const key_index *o, const entry *e) { return o->complete || reversed(e->hash) < o->at; }

static void put(table *t, const entry *e)
{
    int error = fc_skiplist_put(&t->key_index.list, entry_key(e), (fc_slice){NULL, 0});
    /* Ignore keys that are too long for the index (FC_SKIPLIST_ESIZE), because KEYRANGE never returns them. */
    if (error < 0 && error != FC_SKIPLIST_ESIZE) {
        ks_index_drop(t);
        t->key_index.failed = true;
    }
}

void ks_index_add(fc_keyspace *k, const entry *e)
{
    if (is_indexed(&k->t->key_index, e))
        put(k->t, e);
}

void ks_index_remove(fc_keyspace *k, const entry *e)
{
    if (is_indexed(&k->t->key_index, e))
        fc_skiplist_remove(&k->t->key_index.list, entry_key(e), NULL);
}

void ks_index_drop(table *t)
{
    if (t->key_index.on)
        fc_skiplist_close(&t->key_index.list);
    t->key_index = (key_index){.failed = t->key_index.failed};
}

static void begin(table *t)
{
    t->key_index.on =
        !t->key_index.failed && fc_skiplist_open(&t->key_index.list, FC_SKIPLIST_MIN_BYTES, FC_SKIPLIST_MAX_BYTES) == 0;
}

void ks_index_flush(table *old, table *t)
{
    if (!old->key_index.on)
        return;
    begin(t);
    t->key_index.last_used_ms = old->key_index.last_used_ms;
    t->key_index.complete = t->key_index.on;
    ks_index_drop(old);
}

bool ks_index_build_step(table *t, uint64_t now_ms)
{
    if (t->key_index.on && now_ms > t->key_index.last_used_ms + INDEX_IDLE_MS)
        ks_index_drop(t);
    for (uint32_t n = 0; n < BUILD_BATCH && t->key_index.on && !t->key_index.complete; n++) {
        uint64_t next;
        for (const bucket *b = table_bucket_at(t, t->key_index.at, &next); b != NULL; b = b->next)
            for (uint32_t i = 0; i < b->used && t->key_index.on; i++, n++)
                put(t, b->slot[i]);
        t->key_index.at = next;
        t->key_index.complete = next == 0;
    }
    return t->key_index.on && !t->key_index.complete;
}

/* --- ranges ------------------------------------------------------------------------------------------------------- */

typedef struct key_bound {
    fc_slice key;
    bool unbounded; /* The bound is "-" or "+" (infinite). */
    bool excluded;  /* The bound starts with "(" (exclusive). */
} key_bound;

typedef struct range {
    key_bound low, high;
    bool backwards, values;
    uint64_t limit;
} range;

static bool is_inside(const range *r, fc_slice key)
{
    int low = r->low.unbounded ? 1 : fc_slice_compare(key, r->low.key),
        high = r->high.unbounded ? -1 : fc_slice_compare(key, r->high.key);
    return (low > 0 || (low == 0 && !r->low.excluded)) && (high < 0 || (high == 0 && !r->high.excluded));
}

/* Adds the keys in range `r` to `f`, using the sorted key index, which must be fully built. */
static void collect_from_index(const fc_keyspace *k, const range *r, uint64_t now_ms, entry_array *f)
{
    static const fc_skiplist_op BEGINS[2][3] = {{FC_SKIPLIST_GE, FC_SKIPLIST_GT, FC_SKIPLIST_FIRST},
                                                {FC_SKIPLIST_LE, FC_SKIPLIST_LT, FC_SKIPLIST_LAST}};
    const key_bound *from = r->backwards ? &r->high : &r->low;
    fc_skiplist_cursor c;
    bool more = fc_skiplist_seek(&k->t->key_index.list, from->key,
                                 BEGINS[r->backwards][from->unbounded ? 2 : from->excluded], &c);
    while (more && f->n < r->limit && is_inside(r, c.item.key)) {
        entry *e = ks_peek(k, c.item.key, now_ms);
        if (e != NULL)
            entry_array_add(f, e);
        more = (r->backwards ? fc_skiplist_prev : fc_skiplist_next)(&k->t->key_index.list, &c);
    }
}

static int compare_ascending(const void *a, const void *b)
{
    return fc_slice_compare(entry_key(*(entry *const *)a), entry_key(*(entry *const *)b));
}

static int compare_descending(const void *a, const void *b) { return compare_ascending(b, a); }

/* Adds the keys in range `r` to `f` by scanning the whole hash table. To bound memory, the candidates are sorted and
 * truncated whenever their number far exceeds LIMIT. */
static void collect_from_table(const fc_keyspace *k, const range *r, uint64_t now_ms, entry_array *f)
{
    int (*order)(const void *, const void *) = r->backwards ? compare_descending : compare_ascending;
    /* The last of the LIMIT keys that were kept when the candidates were last truncated. Keys that sort after it cannot
     * be in the result. */
    const entry *last = NULL;
    uint64_t at = 0;
    do
        for (const bucket *b = table_bucket_at(k->t, at, &at); b != NULL; b = b->next)
            for (uint32_t i = 0; i < b->used; i++) {
                entry *e = b->slot[i];
                if (e->key_n > FC_SKIPLIST_KEY_MAX || is_expired(e, now_ms) || !is_inside(r, entry_key(e)) ||
                    (last != NULL && order(&e, &last) > 0))
                    continue;
                entry_array_add(f, e);
                if (f->n / 2 > r->limit + 100) {
                    qsort(f->at, f->n, sizeof(entry *), order);
                    f->n = r->limit;
                    last = f->n > 0 ? f->at[f->n - 1] : e;
                }
            }
    while (at != 0);
    if (f->n > 0)
        qsort(f->at, f->n, sizeof(entry *), order);
    f->n = f->n < r->limit ? f->n : r->limit;
}

/* --- the command -------------------------------------------------------------------------------------------------- */

/* Parses a bound in ZRANGE BYLEX syntax. */
static bool read_bound(fc_slice text, key_bound *e)
{
    *e = (key_bound){.unbounded = text.n == 1 && (text.p[0] == '-' || text.p[0] == '+')};
    if (e->unbounded)
        return true;
    if (text.n == 0 || (text.p[0] != '[' && text.p[0] != '('))
        return false;
    e->excluded = text.p[0] == '(';
    e->key = (fc_slice){text.p + 1, text.n - 1};
    return true;
}

static bool read_range(const fc_slice *args, uint32_t argc, range *r, fc_resp_out *out)
{
    int64_t limit;
    *r = (range){.limit = UINT64_MAX / 4};
    for (uint32_t i = 3; i < argc; i++) {
        if (fc_arg_is(args[i], "rev")) {
            r->backwards = true;
        } else if (fc_arg_is(args[i], "withvalues")) {
            r->values = true;
        } else if (fc_arg_is(args[i], "limit") && i + 1 < argc) {
            if (!ks_read_at_least(args[++i], 0, "ERR limit is out of range, must be positive", &limit, out))
                return false;
            r->limit = (uint64_t)limit;
        } else {
            return ks_reply_syntax(out);
        }
    }
    if (!read_bound(args[r->backwards ? 2 : 1], &r->low) || !read_bound(args[r->backwards ? 1 : 2], &r->high))
        return ks_reply_error(out, "ERR min or max not valid string range item");
    return true;
}

/* A range is empty if its lower bound is "+" or its upper bound is "-". */
static bool is_empty(const range *r, const fc_slice *args)
{
    const fc_slice low = args[r->backwards ? 2 : 1], high = args[r->backwards ? 1 : 2];
    return (r->low.unbounded && low.p[0] == '+') || (r->high.unbounded && high.p[0] == '-');
}

static int keyrange(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    range r;
    entry_array f = {0};
    uint64_t now_ms = clock_of(k, call);
    if (!read_range(args, argc, &r, out))
        return 0;
    if (!k->t->key_index.on)
        begin(k->t);
    k->t->key_index.last_used_ms = now_ms;
    if (!is_empty(&r, args))
        (k->t->key_index.complete ? collect_from_index : collect_from_table)(k, &r, now_ms, &f);
    bool pairs = r.values && out->protocol == 3; /* Same reply layout as ZRANGE WITHSCORES. */
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, f.n << (r.values && !pairs));
    for (size_t i = 0; i < f.n; i++) {
        if (pairs)
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
        fc_resp_put_blob(out, f.at[i]->bytes, f.at[i]->key_n);
        if (r.values && f.at[i]->type == KV_STRING)
            ks_reply_text(out, string_of(f.at[i]));
        else if (r.values)
            fc_resp_put_null(out);
    }
    free(f.at);
    return 0;
}

const fc_command ks_keyrange_commands[] = {
    KS_COMMAND("keyrange", -3, keyrange, "fastcore", "from to [REV] [WITHVALUES] [LIMIT count]",
               "Get a lexicographic range of keys, optionally with their string values",
               .flags = FC_COMMAND_READS | FC_COMMAND_ALL, .group = "generic"),
    {0},
};
