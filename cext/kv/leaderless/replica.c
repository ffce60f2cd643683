/* States on the disk. Each space is a keyspace of the store (fc/storage/store.h), in which a key stands behind its part
 * (1 byte) and its leaf of the part's tree (2 bytes), so that a leaf is read in one go.
 *
 * Of what may be forgotten some day, tombstones and values that end, there is a second entry without a value, under
 * the part plus MORTAL: so they are found without reading all others.
 *
 * The keyspace "default" has what is known of each space and part: its kind under the prefix, and under the prefix and
 * the part's number what part_write says. The prefix followed by QUORUM_SUFFIX holds the n and w of the last start.
 * CLOCK_KEY holds a time that the node's clock has reached. */
#include <stdio.h>

#include "fc/base/varint.h"
#include "internal.h"

#define PLACE 3u
#define MORTAL 0x80u
#define SWEEP_MS 100u
#define SWEEP_KEYS 128u
#define CLOCK_KEY ((fc_slice){"\0clock", 6}) /* No prefix starts with a NUL byte. */
#define QUORUM_SUFFIX "\xff"                 /* Neither a partition number nor valid UTF-8. */
#define FOR_EVER (UINT64_MAX / FC_HLC_MS)

/* --- places ------------------------------------------------------------------------------------------------------- */

/* Where the key is, in a->place. False: no memory. */
static bool place_key(available *a, const part *p, uint32_t leaf, fc_slice key, uint32_t family)
{
    const char head[PLACE] = {(char)(p->number | family), (char)(leaf >> 8), (char)leaf};
    a->place.len = 0;
    return fc_grow_add(&a->place, head, PLACE) && fc_grow_add(&a->place, key.p, key.n);
}

static bool place(available *a, const part *p, fc_slice key, uint32_t family)
{
    return place_key(a, p, fc_hash_tree_leaf(p->tree, key), key, family);
}

static bool is_mortal(fc_slice state) { return state.n && !fc_crdt_exists(state, FOR_EVER); }

/* --- writing ------------------------------------------------------------------------------------------------------ */

static int write_batch(available *a, fc_batch *b)
{
    fc_write_result result;
    int error = fc_store_write(a->store, b, 0, &result);
    if (!error)
        a->written = result.pos;
    fc_batch_free(b);
    return error;
}

static void put_entry(available *a, fc_batch *b, const part *p, fc_slice key, uint32_t family, const fc_slice *value)
{
    if (!place(a, p, key, family))
        b->error = -ENOMEM;
    else if (value)
        fc_batch_put(b, p->of->id, slice_of(&a->place), *value, 0);
    else
        fc_batch_delete(b, p->of->id, slice_of(&a->place));
}

static void put_clock(const available *a, fc_batch *b)
{
    char text[FC_VARINT64_MAX];
    fc_batch_put(b, 0, CLOCK_KEY, (fc_slice){text, (size_t)(fc_put_varint(text, a->clock.last) - text)}, 0);
}

static void on_clock_durable(available *a, const wait *w) { a->durable_time = w->time; }

void data_save_clock(available *a)
{
    if (a->now_ms < a->clock_save_ms)
        return;
    a->clock_save_ms = a->now_ms + a->options.compare_ms / 2;
    uint64_t time = fc_hlc_take(&a->clock, a->wall_ms, 1);
    fc_batch b = {0};
    put_clock(a, &b);
    if (write_batch(a, &b) == 0)
        when_durable(a, (wait){.done = on_clock_durable, .time = time});
}

int data_save_part(available *a, part *p)
{
    fc_batch b = {0};
    part_write(&b, p);
    put_clock(a, &b); /* A replica that has joined must not forget the times of its peers (fc/kv/horizon.h, rule 3). */
    int error = write_batch(a, &b);
    if (!error)
        p->saved_horizon = p->horizon.horizon;
    return error;
}

/* forgets: because of the horizon. */
static int change(available *a, part *p, fc_slice key, fc_slice before, fc_slice after, bool forgets)
{
    fc_batch b = {0};
    bool saves = forgets && p->saved_horizon < p->horizon.horizon;
    bool same = before.n == after.n && (after.n == 0 || memcmp(before.p, after.p, after.n) == 0);
    if (same && !saves)
        return 0;
    if (!same)
        put_entry(a, &b, p, key, 0, after.n ? &after : NULL);
    if (is_mortal(before) != is_mortal(after))
        put_entry(a, &b, p, key, MORTAL, is_mortal(after) ? &(fc_slice){"", 0} : NULL);
    if (saves)
        part_write(&b, p);
    int error = write_batch(a, &b);
    if (error)
        return error;
    p->saved_horizon = saves ? p->horizon.horizon : p->saved_horizon;
    fc_hash_tree_change(p->tree, key, before, after);
    p->keys += (after.n > 0) - (before.n > 0);
    return !same;
}

/* Dropping an expired value deletes it on all replicas, so it must have expired by all their clocks. The horizon does
 * not show that: one wrong clock can move it into the future. */
static uint64_t earliest_wall_clock(const available *a, const part *p)
{
    uint64_t earliest_ms = a->wall_checked_ms && a->now_ms >= a->wall_checked_ms ? a->wall_ms : 0;
    for (uint32_t i = 0; i < p->partners_count; i++)
        if (p->partners[i].wall_ms < earliest_ms)
            earliest_ms = p->partners[i].wall_ms;
    return earliest_ms;
}

int data_merge(available *a, part *p, fc_slice key, fc_crdt_side theirs)
{
    fc_grow before, after;
    fc_grow_init(&before, a->options.value_bytes);
    fc_grow_init(&after, a->options.value_bytes);
    int error = data_get(a, p, key, &before);
    if (!error)
        error = fc_crdt_merge((fc_crdt_side){slice_of(&before), p->horizon.horizon}, theirs, &after);
    if (!error) {
        bool forgets = fc_crdt_forgettable(slice_of(&after), p->horizon.horizon) &&
                       !fc_crdt_exists(slice_of(&after), earliest_wall_clock(a, p));
        after.len = forgets ? 0 : after.len;
        error = change(a, p, key, slice_of(&before), slice_of(&after), forgets);
    }
    fc_grow_reset(&before, 0);
    fc_grow_reset(&after, 0);
    return error;
}

int data_drop(available *a, part *p)
{
    const char first = (char)p->number, next = (char)(first + 1);
    const char mortal = (char)(p->number | MORTAL), next_mortal = (char)(mortal + 1);
    fc_batch b = {0};
    part left = *p;
    left.partners_count = 0;
    left.horizon.horizon = 0;
    fc_batch_delete_range(&b, p->of->id, (fc_slice){&first, 1}, (fc_slice){&next, 1});
    fc_batch_delete_range(&b, p->of->id, (fc_slice){&mortal, 1}, (fc_slice){&next_mortal, 1});
    part_write(&b, &left);
    int error = write_batch(a, &b);
    if (error)
        return error;
    fc_hash_tree_free(p->tree);
    left.tree = NULL;
    left.saved_horizon = 0;
    left.keys = 0;
    *p = left;
    return 0;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

static int read_entry(available *a, uint32_t keyspace, fc_slice key, fc_grow *out)
{
    fc_read r;
    fc_value v;
    int error = fc_read_begin(a->store, keyspace, NULL, &r);
    if (error)
        return error;
    int found = fc_read_get(&r, key, false, &v);
    if (found == 1) {
        found = fc_grow_add(out, v.value.p, v.value.n) ? 1 : -ENOMEM;
        fc_value_release(&v);
    }
    fc_read_end(&r);
    return found;
}

int data_get(available *a, part *p, fc_slice key, fc_grow *out)
{
    if (!place(a, p, key, 0))
        return -ENOMEM;
    int found = read_entry(a, p->of->id, slice_of(&a->place), out);
    return found < 0 ? found : 0;
}

static int leaves_open(available *a, part *p, uint32_t leaf, uint32_t beyond, fc_slice after, leaf_scan *out)
{
    const char end[PLACE] = {(char)p->number, (char)(beyond >> 8), (char)beyond};
    if (!place_key(a, p, leaf, after, 0) || (after.n && !fc_grow_add(&a->place, "", 1)))
        return -ENOMEM;
    const fc_scan_options options = {.bounded_below = true,
                                     .bounded_above = true,
                                     .lower = slice_of(&a->place),
                                     .upper = {end, PLACE},
                                     .fill_cache = true};
    *out = (leaf_scan){0};
    return fc_scan_open(a->store, p->of->id, &options, &out->scan);
}

int leaf_open(available *a, part *p, uint32_t leaf, fc_slice after, leaf_scan *out)
{
    return leaves_open(a, p, leaf, leaf + 1, after, out);
}

int part_open(available *a, part *p, fc_slice after, leaf_scan *out)
{
    return leaves_open(a, p, after.n ? fc_hash_tree_leaf(p->tree, after) : 0, UINT16_MAX, after, out);
}

int leaf_next(leaf_scan *l)
{
    fc_view *v = fc_scan_view(l->scan);
    (l->begun ? fc_view_next : fc_view_first)(v);
    l->begun = true;
    if (!v->valid)
        return v->error;
    l->key = (fc_slice){v->key.p + PLACE, v->key.n - PLACE};
    l->state = v->value;
    return 1;
}

void leaf_close(leaf_scan *l) { fc_scan_close(l->scan); }

/* --- forgetting --------------------------------------------------------------------------------------------------- */

static void sweep_one(available *a, space *of, fc_slice entry)
{
    part *p = &of->parts[(uint8_t)entry.p[0] & ~MORTAL];
    if (!p->tree || !p->holds)
        return;
    fc_horizon_of(&p->horizon, a->clock.last);
    data_merge(a, p, (fc_slice){entry.p + PLACE, entry.n - PLACE}, (fc_crdt_side){{0}, 0});
}

/* The next mortal ones, from where the last sweep ended; at the end, from the beginning. */
static void sweep(available *a, space *of)
{
    const char first = (char)MORTAL;
    fc_slice from = of->swept.len ? slice_of(&of->swept) : (fc_slice){&first, 1};
    const fc_scan_options options = {.bounded_below = true, .lower = from};
    fc_scan *scan;
    if (fc_scan_open(a->store, of->id, &options, &scan))
        return;
    fc_view *v = fc_scan_view(scan);
    uint32_t left = SWEEP_KEYS;
    for (fc_view_first(v); v->valid && left; fc_view_next(v), left--)
        sweep_one(a, of, v->key);
    of->swept.len = 0;
    if (v->valid)
        fc_grow_add(&of->swept, v->key.p, v->key.n);
    fc_scan_close(scan);
}

void data_sweep(available *a)
{
    if (a->now_ms < a->sweep_ms)
        return;
    a->sweep_ms = a->now_ms + SWEEP_MS;
    for (uint32_t i = 0; i < a->options.spaces_count; i++)
        sweep(a, &a->spaces[i]);
}

/* --- opening ------------------------------------------------------------------------------------------------------ */

/* Another secret than before has other leaves. */
static int move(available *a, space *of, fc_slice old, fc_slice value, bool mortal)
{
    fc_batch b = {0};
    const part *p = &of->parts[(uint8_t)old.p[0] & ~MORTAL];
    fc_batch_delete(&b, of->id, old);
    put_entry(a, &b, p, (fc_slice){old.p + PLACE, old.n - PLACE}, mortal ? MORTAL : 0, &value);
    int error;
    while ((error = fc_store_write(a->store, &b, 0, &(fc_write_result){0})) == FC_STORE_EBUSY)
        if ((error = fc_store_wait_room(a->store, UINT64_MAX)))
            break;
    fc_batch_free(&b);
    return error;
}

static int load_entry(available *a, space *of, fc_slice at, fc_slice state)
{
    if (at.n < PLACE || ((uint8_t)at.p[0] & ~MORTAL) >= PARTS)
        return FC_STORE_EFORMAT;
    bool mortal = (uint8_t)at.p[0] & MORTAL;
    part *p = &of->parts[(uint8_t)at.p[0] & ~MORTAL];
    fc_slice key = {at.p + PLACE, at.n - PLACE};
    if (!p->tree && !(p->tree = fc_hash_tree_new(LEVELS, a->options.secret)))
        return -ENOMEM;
    if (!mortal) {
        fc_hash_tree_change(p->tree, key, (fc_slice){0}, state);
        p->keys++;
        fc_hlc_advance(&a->clock, fc_crdt_latest(state)); /* A new change must win even if the clock was set back. */
    }
    uint32_t leaf = (uint32_t)(uint8_t)at.p[1] << 8 | (uint8_t)at.p[2];
    return leaf == fc_hash_tree_leaf(p->tree, key) ? 0 : move(a, of, at, state, mortal);
}

static int load_parts(available *a, space *of)
{
    char key[FC_AVAILABLE_PREFIX + 1];
    size_t n = strlen(of->settings->prefix);
    memcpy(key, of->settings->prefix, n);
    for (uint32_t i = 0; i < PARTS; i++) {
        fc_grow text;
        fc_grow_init(&text, 4096);
        key[n] = (char)i;
        int found = read_entry(a, 0, (fc_slice){key, n + 1}, &text);
        if (found == 1 && !part_read(&of->parts[i], slice_of(&text)))
            found = FC_STORE_EFORMAT;
        if (found == 1 && of->parts[i].holds && !(of->parts[i].tree = fc_hash_tree_new(LEVELS, a->options.secret)))
            found = -ENOMEM;
        fc_grow_reset(&text, 0);
        fc_hlc_advance(&a->clock, of->parts[i].horizon.horizon);
        if (found < 0)
            return found;
    }
    return 0;
}

/* Record n and w. If n has changed or w has grown, a new read quorum may miss the replicas that acknowledged an earlier
 * write, so every partition must join again. Older versions left no record; their settings count as unchanged. */
static int record_quorum(available *a, space *of)
{
    char name[FC_AVAILABLE_PREFIX + 1];
    const fc_slice key = {name, (size_t)snprintf(name, sizeof name, "%s" QUORUM_SUFFIX, of->settings->prefix)};
    const char n = (char)of->settings->quorum.n, w = (char)of->settings->quorum.w;
    fc_grow old;
    fc_grow_init(&old, 16);
    int found = read_entry(a, 0, key, &old);
    bool same = old.len == 2 && old.p[0] == n && old.p[1] == w;
    bool rejoin = old.len == 2 && (old.p[0] != n || old.p[1] < w);
    fc_grow_reset(&old, 0);
    if (found < 0 || same)
        return same ? 0 : found;
    fc_batch b = {0};
    for (uint32_t i = 0; rejoin && i < PARTS; i++) {
        of->parts[i].joined = false;
        part_write(&b, &of->parts[i]);
    }
    fc_batch_put(&b, 0, key, (fc_slice){(char[]){n, w}, 2}, 0);
    return write_batch(a, &b);
}

static int load(available *a, space *of)
{
    fc_scan *scan;
    int error = load_parts(a, of);
    if (!error)
        error = record_quorum(a, of);
    if (!error)
        error = fc_scan_open(a->store, of->id, &(fc_scan_options){0}, &scan);
    if (error)
        return error;
    fc_view *v = fc_scan_view(scan);
    for (fc_view_first(v); v->valid && !error; fc_view_next(v))
        error = load_entry(a, of, v->key, v->value);
    error = error ? error : v->error;
    fc_scan_close(scan);
    return error;
}

/* Return 1 if the space has keys or tombstones, 0 if it is empty, or an error. */
static int has_entries(available *a, const space *of)
{
    fc_scan *scan;
    int error = fc_scan_open(a->store, of->id, &(fc_scan_options){0}, &scan);
    if (error)
        return error;
    fc_view *v = fc_scan_view(scan);
    fc_view_first(v);
    int result = v->valid ? 1 : v->error;
    fc_scan_close(scan);
    return result;
}

/* Record the kind. Only an empty space may change it, and then starts as a new replica.
 * REQUIRES: the partitions are not loaded yet, so that writing them resets their records. */
static int record_kind(available *a, const space *of, fc_available_trouble *trouble)
{
    static const char *const NAMES[] = {[FC_CRDT_REGISTER] = "register",
                                        [FC_CRDT_SIBLINGS] = "siblings",
                                        [FC_CRDT_SET] = "set",
                                        [FC_CRDT_COUNTER] = "counter"};
    const fc_available_space *settings = of->settings;
    fc_slice key = {settings->prefix, strlen(settings->prefix)};
    fc_grow was;
    fc_grow_init(&was, 16);
    int found = read_entry(a, 0, key, &was);
    uint8_t old = was.len == 1 ? (uint8_t)was.p[0] : 0;
    fc_grow_reset(&was, 0);
    if (found < 0 || old == settings->kind)
        return found < 0 ? found : 0;
    if (found && (old < FC_CRDT_REGISTER || old > FC_CRDT_COUNTER))
        return FC_STORE_EFORMAT;
    int used = found ? has_entries(a, of) : 0;
    if (used < 0)
        return used;
    if (used) {
        snprintf(trouble->text, sizeof trouble->text,
                 "`available`: prefix '%s' has kind %s, but this node stores keys of kind %s under it: "
                 "restore `kind: %s` and use another prefix for the new kind",
                 settings->prefix, NAMES[settings->kind], NAMES[old], NAMES[old]);
        return -EINVAL;
    }
    fc_batch b = {0};
    for (uint32_t i = 0; found && i < PARTS; i++)
        part_write(&b, &of->parts[i]);
    fc_batch_put(&b, 0, key, (fc_slice){&(char){(char)settings->kind}, 1}, 0);
    return write_batch(a, &b);
}

static int load_clock(available *a)
{
    fc_grow text;
    fc_grow_init(&text, FC_VARINT64_MAX);
    int found = read_entry(a, 0, CLOCK_KEY, &text);
    fc_slice rest = slice_of(&text);
    fc_hlc_advance(&a->clock, take_number(&rest));
    fc_grow_reset(&text, 0);
    return found < 0 ? found : 0;
}

int data_open(available *a, fc_available_trouble *trouble)
{
    int error = load_clock(a);
    for (uint32_t i = 0; i < a->options.spaces_count && !error; i++) {
        space *of = &a->spaces[i];
        error = fc_store_keyspace(a->store, (fc_slice){of->settings->prefix, strlen(of->settings->prefix)}, NULL, true,
                                  &of->id);
        if (!error)
            error = record_kind(a, of, trouble);
        if (!error)
            error = load(a, of);
    }
    return error;
}
