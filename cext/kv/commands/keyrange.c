/* KEYRANGE: keys in order of their bytes, which Redis does not have.
 *
 * It costs nothing until somebody asks. The first time all keys are looked at, as KEYS does; from then on
 * fc_keyspace_sweep puts them into an ordered list bit by bit, and once that is whole a range costs what it returns.
 * Until nobody has asked for FORGOTTEN_MS, each key takes some 70 bytes more, and a new or deleted one about a
 * microsecond. */
#include <stdlib.h>

#include "kv/keyspace/entry.h"

#define FORGOTTEN_MS (3600 * 1000u)
#define AT_ONCE 64u /* keys put into the list between two looks at the clock */

/* --- the list ----------------------------------------------------------------------------------------------------- */

static inline bool has(const order *o, const entry *e) { return o->whole || reversed(e->hash) < o->at; }

static void put(fc_keyspace *k, const entry *e)
{
    int error = fc_skiplist_put(&k->order.list, entry_key(e), (fc_slice){NULL, 0});
    if (error < 0 && error != FC_SKIPLIST_ESIZE) { /* keys that are too long for it are in no range */
        order_end(k);
        k->order.hopeless = true;
    }
}

void order_add(fc_keyspace *k, const entry *e)
{
    if (has(&k->order, e))
        put(k, e);
}

void order_remove(fc_keyspace *k, const entry *e)
{
    if (has(&k->order, e))
        fc_skiplist_remove(&k->order.list, entry_key(e), NULL);
}

void order_end(fc_keyspace *k)
{
    if (k->order.on)
        fc_skiplist_close(&k->order.list);
    k->order = (order){.hopeless = k->order.hopeless};
}

static void begin(fc_keyspace *k)
{
    k->order.on =
        !k->order.hopeless && fc_skiplist_open(&k->order.list, FC_SKIPLIST_MIN_BYTES, FC_SKIPLIST_MAX_BYTES) == 0;
}

void order_flush(fc_keyspace *k)
{
    uint64_t asked_ms = k->order.asked_ms;
    order_end(k);
    begin(k);
    k->order.asked_ms = asked_ms;
    k->order.whole = k->order.on;
}

bool order_go_on(fc_keyspace *k)
{
    if (k->order.on && k->now_ms > k->order.asked_ms + FORGOTTEN_MS)
        order_end(k);
    for (uint32_t n = 0; n < AT_ONCE && k->order.on && !k->order.whole; n++) {
        uint64_t next;
        for (const bucket *b = bucket_at_position(&k->t, k->order.at, &next); b != NULL; b = b->next)
            for (uint32_t i = 0; i < b->used && k->order.on; i++, n++)
                put(k, b->slot[i]);
        k->order.at = next;
        k->order.whole = next == 0;
    }
    return k->order.on && !k->order.whole;
}

/* --- ranges ------------------------------------------------------------------------------------------------------- */

typedef struct end {
    fc_slice key;
    bool any;      /* "-" or "+" */
    bool excluded; /* "(" */
} end;

typedef struct range {
    end low, high;
    bool backwards, values;
    uint64_t limit;
} range;

static int compare(fc_slice a, fc_slice b)
{
    int order = memcmp(a.p, b.p, a.n < b.n ? a.n : b.n);
    return order ? order : (a.n > b.n) - (a.n < b.n);
}

static bool is_inside(const range *r, fc_slice key)
{
    int low = r->low.any ? 1 : compare(key, r->low.key), high = r->high.any ? -1 : compare(key, r->high.key);
    return (low > 0 || (low == 0 && !r->low.excluded)) && (high < 0 || (high == 0 && !r->high.excluded));
}

/* Whole: from the list. */
static void walk(const fc_keyspace *k, const range *r, uint64_t now_ms, found *f)
{
    static const fc_skiplist_op BEGINS[2][3] = {{FC_SKIPLIST_GE, FC_SKIPLIST_GT, FC_SKIPLIST_FIRST},
                                                {FC_SKIPLIST_LE, FC_SKIPLIST_LT, FC_SKIPLIST_LAST}};
    const end *from = r->backwards ? &r->high : &r->low;
    fc_skiplist_cursor c;
    bool more = fc_skiplist_seek(&k->order.list, from->key, BEGINS[r->backwards][from->any ? 2 : from->excluded], &c);
    while (more && f->n < r->limit && is_inside(r, c.item.key)) {
        entry *e = peek(k, c.item.key, now_ms);
        if (e != NULL)
            found_add(f, e);
        more = (r->backwards ? fc_skiplist_prev : fc_skiplist_next)(&k->order.list, &c);
    }
}

static int upwards(const void *a, const void *b)
{
    return compare(entry_key(*(entry *const *)a), entry_key(*(entry *const *)b));
}

static int downwards(const void *a, const void *b) { return upwards(b, a); }

/* Not whole yet: from the table. When there are far more than wanted, the last ones in order go. */
static void gather(const fc_keyspace *k, const range *r, uint64_t now_ms, found *f)
{
    int (*order)(const void *, const void *) = r->backwards ? downwards : upwards;
    const entry *last = NULL; /* what lies behind it is not wanted */
    uint64_t at = 0;
    do
        for (const bucket *b = bucket_at_position(&k->t, at, &at); b != NULL; b = b->next)
            for (uint32_t i = 0; i < b->used; i++) {
                entry *e = b->slot[i];
                if (e->key_n > FC_SKIPLIST_KEY_MAX || is_over(e, now_ms) || !is_inside(r, entry_key(e)) ||
                    (last != NULL && order(&e, &last) > 0))
                    continue;
                found_add(f, e);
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

/* As ZRANGE BYLEX has them. */
static bool read_end(fc_slice text, end *e)
{
    *e = (end){.any = text.n == 1 && (text.p[0] == '-' || text.p[0] == '+')};
    if (e->any)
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
        if (is_word(args[i], "rev")) {
            r->backwards = true;
        } else if (is_word(args[i], "withvalues")) {
            r->values = true;
        } else if (is_word(args[i], "limit") && i + 1 < argc) {
            if (!read_integer(args[++i], &limit) || limit < 0) {
                say_error(out, "ERR limit is out of range, must be positive");
                return false;
            }
            r->limit = (uint64_t)limit;
        } else {
            say_syntax(out);
            return false;
        }
    }
    bool good = read_end(args[r->backwards ? 2 : 1], &r->low) && read_end(args[r->backwards ? 1 : 2], &r->high);
    if (!good)
        say_error(out, "ERR min or max not valid string range item");
    return good;
}

/* Nothing lies before "-" or behind "+". */
static bool is_empty(const range *r, const fc_slice *args)
{
    const fc_slice low = args[r->backwards ? 2 : 1], high = args[r->backwards ? 1 : 2];
    return (r->low.any && low.p[0] == '+') || (r->high.any && high.p[0] == '-');
}

static int keyrange(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    range r;
    found f = {0};
    uint64_t now_ms = clock_of(k, call);
    if (!read_range(args, argc, &r, out))
        return 0;
    if (!k->order.on)
        begin(k);
    k->order.asked_ms = now_ms;
    if (!is_empty(&r, args))
        (k->order.whole ? walk : gather)(k, &r, now_ms, &f);
    bool pairs = r.values && out->protocol == 3; /* as ZRANGE WITHSCORES */
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, f.n << (r.values && !pairs));
    for (size_t i = 0; i < f.n; i++) {
        if (pairs)
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
        fc_resp_put_blob(out, f.at[i]->bytes, f.at[i]->key_n);
        if (r.values && f.at[i]->type == KV_STRING)
            fc_resp_put_blob(out, string_of(f.at[i]).p, string_of(f.at[i]).n);
        else if (r.values)
            say_null(out);
    }
    free(f.at);
    return 0;
}

const fc_command order_commands[] = {
    {.name = "keyrange",
     .arity = -3,
     .flags = FC_COMMAND_READS | FC_COMMAND_ALL,
     .run = keyrange,
     .group = "generic",
     .since = "fastcore",
     .syntax = "from to [REV] [WITHVALUES] [LIMIT count]",
     .summary = "Keys between two, in order, and their strings"},
    {0},
};
