/* Local storage of CRDT states. Each leaderless key prefix has its own keyspace in the store (fc/storage/store.h). A
 * stored key starts with its partition (1 byte) and its Merkle tree leaf (2 bytes), so that one range scan reads a
 * leaf.
 *
 * Tombstones and values with an expiry also have an empty index entry, with PURGE_INDEX set in the partition byte. This
 * lets the purge find them without scanning all keys.
 *
 * The "default" keyspace maps these keys to metadata:
 *     prefix                      CRDT type
 *     prefix + partition number   timestamp up to which tombstones may be purged, flags and peers
 *     prefix + QUORUM_SUFFIX      replica count and write quorum at the last startup
 *     CLOCK_KEY                   a timestamp that the node's clock has reached */
#include <stdio.h>

#include "fc/base/varint.h"
#include "internal.h"

#define KEY_HEADER 3u
#define PURGE_INDEX 0x80u
#define SWEEP_MS 100u
#define METADATA 0u /* The ID of the store's "default" keyspace. */
#define SWEEP_KEYS 128u
/* Metadata key of the persisted clock. It starts with NUL, so it cannot collide with a configured key prefix. */
#define CLOCK_KEY ((fc_slice){"\0clock", 6})
/* Suffix of the metadata key that stores a prefix's quorum settings. It cannot collide with other metadata keys,
 * because 0xFF is neither a partition number nor valid UTF-8. */
#define QUORUM_SUFFIX "\xff"
#define END_OF_TIME (UINT64_MAX / FC_HLC_MS)

/* --- storage keys ------------------------------------------------------------------------------------------------- */

/* Build the storage key (partition, Merkle tree leaf, key) in self->key_buffer. `family` is PURGE_INDEX for an entry in
 * the index of tombstones and expiring values, and otherwise 0. Returns false if out of memory. */
static bool build_leaf_key(leaderless *self, const partition *p, uint32_t leaf, fc_slice key, uint32_t family)
{
    const char head[KEY_HEADER] = {(char)(p->number | family), (char)(leaf >> 8), (char)leaf};
    self->key_buffer.len = 0;
    return fc_grow_add(&self->key_buffer, head, KEY_HEADER) && fc_grow_add(&self->key_buffer, key.p, key.n);
}

static bool build_key(leaderless *self, const partition *p, fc_slice key, uint32_t family)
{
    return build_leaf_key(self, p, fc_hash_tree_leaf(p->tree, key), key, family);
}

/* Return the user's key within a storage key. */
static fc_slice without_header(fc_slice stored) { return (fc_slice){stored.p + KEY_HEADER, stored.n - KEY_HEADER}; }

static uint32_t partition_number_of(fc_slice stored) { return (uint8_t)stored.p[0] & ~PURGE_INDEX; }

/* Return whether the state is a tombstone or will expire. */
static bool needs_purge_entry(fc_slice state) { return state.n && !fc_crdt_exists(state, END_OF_TIME); }

/* --- writing ------------------------------------------------------------------------------------------------------ */

static int write_batch(leaderless *self, fc_batch *b)
{
    fc_write_result result;
    int error = fc_store_write(self->store, b, /* flags */ 0, &result);
    if (!error)
        self->written = result.pos; /* leaderless_when_durable waits for this log position. */
    fc_batch_free(b);
    return error;
}

/* Add to the batch a write of `value`, or a deletion if it is NULL. */
static void put_entry(leaderless *self, fc_batch *b, const partition *p, fc_slice key, uint32_t family,
                      const fc_slice *value)
{
    if (!build_key(self, p, key, family))
        b->error = -ENOMEM;
    else if (value)
        fc_batch_put(b, p->keyspace->id, slice_of(&self->key_buffer), *value, /* expires_ms */ 0);
    else
        fc_batch_delete(b, p->keyspace->id, slice_of(&self->key_buffer));
}

static void put_clock(const leaderless *self, fc_batch *b)
{
    char encoded[FC_VARINT64_MAX];
    char *end = fc_put_varint(encoded, self->clock.last);
    fc_batch_put(b, METADATA, CLOCK_KEY, (fc_slice){encoded, (size_t)(end - encoded)}, 0);
}

static void on_clock_durable(leaderless *self, const wait *w) { self->durable_time = w->time; }

void leaderless_save_clock(leaderless *self)
{
    if (self->now_ms < self->clock_save_ms)
        return;
    self->clock_save_ms = self->now_ms + self->options.anti_entropy_ms / 2;
    uint64_t timestamp = fc_hlc_next(&self->clock, self->wall_ms, /* count */ 1);
    fc_batch b = {0};
    put_clock(self, &b);
    if (write_batch(self, &b) == 0)
        leaderless_when_durable(self, (wait){.done = on_clock_durable, .time = timestamp});
}

int leaderless_save_partition(leaderless *self, partition *p)
{
    fc_batch b = {0};
    leaderless_encode_partition(&b, p);
    /* Save the clock too, so that after a restart it is still ahead of all timestamps received from peers. */
    put_clock(self, &b);
    int error = write_batch(self, &b);
    if (!error)
        p->saved_horizon = p->horizon.horizon;
    return error;
}

/* Store a key's new CRDT state and update the Merkle tree. `purge` means that a tombstone is being removed, so the
 * stability horizon (fc/kv/horizon.h) that permits this is persisted in the same batch. Returns 1 if the state changed,
 * 0 if not, or an error. */
static int store_state(leaderless *self, partition *p, fc_slice key, fc_slice before, fc_slice after, bool purge)
{
    fc_batch b = {0};
    bool saves_horizon = purge && p->saved_horizon < p->horizon.horizon;
    bool same = before.n == after.n && (after.n == 0 || memcmp(before.p, after.p, after.n) == 0);
    if (same && !saves_horizon)
        return 0;
    if (!same)
        put_entry(self, &b, p, key, /* family */ 0, after.n ? &after : NULL); /* An empty state deletes the key. */
    /* Keep the index of tombstones and expiring values in step. A NULL value deletes an entry. */
    if (needs_purge_entry(before) != needs_purge_entry(after))
        put_entry(self, &b, p, key, PURGE_INDEX, needs_purge_entry(after) ? &(fc_slice){"", 0} : NULL);
    if (saves_horizon)
        leaderless_encode_partition(&b, p);
    int error = write_batch(self, &b);
    if (error)
        return error;
    if (saves_horizon)
        p->saved_horizon = p->horizon.horizon;
    fc_hash_tree_change(p->tree, key, before, after);
    if (before.n == 0 && after.n > 0)
        p->keys++;
    else if (before.n > 0 && after.n == 0)
        p->keys--;
    return !same;
}

/* Return the earliest wall clock among this node and the partition's peers, in Unix milliseconds, or 0 if one is
 * unknown. A value is purged only once it has expired by this time, so that one fast clock cannot delete it early on
 * all replicas. */
static uint64_t earliest_wall_clock(const leaderless *self, const partition *p)
{
    if (!self->wall_checked_ms || self->now_ms < self->wall_checked_ms)
        return 0;
    uint64_t earliest_ms = self->wall_ms;
    for (uint32_t i = 0; i < p->peers_count; i++)
        if (p->peers[i].wall_ms < earliest_ms)
            earliest_ms = p->peers[i].wall_ms;
    return earliest_ms;
}

/* Merge `remote` into the key's stored state. The key is removed if the result is a tombstone or an expired value that
 * all replicas are known to have. Returns 1 if the state changed, 0 if not, or an error. */
int leaderless_merge(leaderless *self, partition *p, fc_slice key, fc_crdt_side remote)
{
    fc_grow before, after;
    fc_grow_init(&before, self->options.value_bytes);
    fc_grow_init(&after, self->options.value_bytes);
    int status = leaderless_get(self, p, key, &before);
    if (!status)
        status = fc_crdt_merge((fc_crdt_side){slice_of(&before), p->horizon.horizon}, remote, &after);
    if (!status) {
        bool purge = fc_crdt_purgeable(slice_of(&after), p->horizon.horizon) &&
                     !fc_crdt_exists(slice_of(&after), earliest_wall_clock(self, p));
        if (purge)
            after.len = 0;
        status = store_state(self, p, key, slice_of(&before), slice_of(&after), purge);
    }
    fc_grow_reset(&before, 0);
    fc_grow_reset(&after, 0);
    return status;
}

/* Delete all local data of a partition: its keys and its purge index, each of which is the range of storage keys with
 * one first byte. Returns 0, or an error that leaves the partition unchanged. */
int leaderless_drop_partition(leaderless *self, partition *p)
{
    const char keys_begin = (char)p->number;
    const char keys_end = (char)(keys_begin + 1);
    const char index_begin = (char)(p->number | PURGE_INDEX);
    const char index_end = (char)(index_begin + 1);
    fc_batch b = {0};
    partition dropped = *p;
    dropped.peers_count = 0;
    /* The peers' progress goes too. If the partition returned, it would raise the horizon before the keys are fetched
     * again, and all older keys would count as deleted. */
    fc_horizon_init(&dropped.horizon, 0);
    fc_batch_delete_range(&b, p->keyspace->id, (fc_slice){&keys_begin, 1}, (fc_slice){&keys_end, 1});
    fc_batch_delete_range(&b, p->keyspace->id, (fc_slice){&index_begin, 1}, (fc_slice){&index_end, 1});
    leaderless_encode_partition(&b, &dropped);
    int error = write_batch(self, &b);
    if (error)
        return error;
    fc_hash_tree_free(p->tree);
    dropped.tree = NULL;
    dropped.saved_horizon = 0;
    dropped.keys = 0;
    *p = dropped;
    return 0;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

/* Append the value that the store has under `key` to `out`. Returns 1 if there is one, 0 if not, or an error. */
static int read_entry(leaderless *self, uint32_t keyspace, fc_slice key, fc_grow *out)
{
    fc_read r;
    fc_value v;
    int error = fc_read_begin(self->store, keyspace, NULL, &r);
    if (error)
        return error;
    int found = fc_read_get(&r, key, /* memory_only */ false, &v);
    if (found == 1) {
        found = fc_grow_add(out, v.value.p, v.value.n) ? 1 : -ENOMEM;
        fc_value_release(&v);
    }
    fc_read_end(&r);
    return found;
}

int leaderless_get(leaderless *self, partition *p, fc_slice key, fc_grow *out)
{
    if (!build_key(self, p, key, 0))
        return -ENOMEM;
    int found = read_entry(self, p->keyspace->id, slice_of(&self->key_buffer), out);
    return found < 0 ? found : 0;
}

/* Open an iterator that starts in `leaf` after the key `after`, and ends before the leaf `beyond`. */
static int leaves_open(leaderless *self, partition *p, uint32_t leaf, uint32_t beyond, fc_slice after, leaf_scan *out)
{
    /* A storage key starts with the partition number and the leaf, big-endian. */
    const char end[KEY_HEADER] = {(char)p->number, (char)(beyond >> 8), (char)beyond};
    if (!build_leaf_key(self, p, leaf, after, /* family */ 0))
        return -ENOMEM;
    if (after.n && !fc_grow_add(&self->key_buffer, "", 1)) /* With a NUL byte appended, it is the next possible key. */
        return -ENOMEM;
    const fc_scan_options options = {.bounded_below = true,
                                     .bounded_above = true,
                                     .lower = slice_of(&self->key_buffer),
                                     .upper = {end, KEY_HEADER},
                                     .fill_cache = true};
    *out = (leaf_scan){0};
    return fc_scan_open(self->store, p->keyspace->id, &options, &out->scan);
}

int leaderless_leaf_open(leaderless *self, partition *p, uint32_t leaf, fc_slice after, leaf_scan *out)
{
    return leaves_open(self, p, leaf, leaf + 1, after, out);
}

int leaderless_partition_open(leaderless *self, partition *p, fc_slice after, leaf_scan *out)
{
    uint32_t first_leaf = after.n ? fc_hash_tree_leaf(p->tree, after) : 0;
    return leaves_open(self, p, first_leaf, UINT16_MAX, after, out);
}

int leaderless_leaf_next(leaf_scan *scan)
{
    fc_view *view = fc_scan_view(scan->scan);
    if (scan->begun)
        fc_view_next(view);
    else
        fc_view_first(view);
    scan->begun = true;
    if (!view->valid)
        return view->error;
    scan->key = without_header(view->key);
    scan->state = view->value;
    return 1;
}

void leaderless_leaf_close(leaf_scan *scan) { fc_scan_close(scan->scan); }

/* --- tombstone purging -------------------------------------------------------------------------------------------- */

/* Purge the key of an entry in the purge index, if that has become safe. */
static void sweep_one(leaderless *self, space *keyspace, fc_slice entry)
{
    partition *p = &keyspace->partitions[partition_number_of(entry)];
    if (!p->tree || !p->is_replica)
        return;
    fc_horizon_of(&p->horizon, self->clock.last); /* This call brings the horizon up to date. */
    /* Merging an empty state changes no value, but leaderless_merge purges the key if the horizon allows it. */
    const fc_crdt_side empty = {{0}, 0};
    leaderless_merge(self, p, without_header(entry), empty);
}

/* Check the next batch of tombstones and expiring values, resuming at the cursor and wrapping around at the end. */
static void sweep(leaderless *self, space *keyspace)
{
    const char first = (char)PURGE_INDEX; /* The index starts at this storage key, after all values. */
    fc_slice from = keyspace->purge_cursor.len ? slice_of(&keyspace->purge_cursor) : (fc_slice){&first, 1};
    const fc_scan_options options = {.bounded_below = true, .lower = from};
    fc_scan *scan;
    if (fc_scan_open(self->store, keyspace->id, &options, &scan))
        return;
    fc_view *view = fc_scan_view(scan);
    fc_view_first(view);
    for (uint32_t visited = 0; view->valid && visited < SWEEP_KEYS; visited++) {
        sweep_one(self, keyspace, view->key);
        fc_view_next(view);
    }
    keyspace->purge_cursor.len = 0;
    if (view->valid)
        fc_grow_add(&keyspace->purge_cursor, view->key.p, view->key.n);
    fc_scan_close(scan);
}

void leaderless_purge(leaderless *self)
{
    if (self->now_ms < self->sweep_ms)
        return;
    self->sweep_ms = self->now_ms + SWEEP_MS;
    for (uint32_t i = 0; i < self->options.spaces_count; i++)
        sweep(self, &self->spaces[i]);
}

/* --- opening ------------------------------------------------------------------------------------------------------ */

/* Move an entry to its new Merkle tree leaf after the hash secret has changed. */
static int rehash_entry(leaderless *self, space *keyspace, fc_slice old, fc_slice value, bool purge_entry)
{
    fc_batch b = {0};
    const partition *p = &keyspace->partitions[partition_number_of(old)];
    fc_batch_delete(&b, keyspace->id, old);
    put_entry(self, &b, p, without_header(old), purge_entry ? PURGE_INDEX : 0, &value);
    int error;
    /* This runs during startup, so it can block for as long as the store is too busy to take the write. */
    for (;;) {
        error = fc_store_write(self->store, &b, /* flags */ 0, &(fc_write_result){0});
        if (error != FC_STORE_EBUSY)
            break;
        error = fc_store_wait_writable(self->store, UINT64_MAX);
        if (error)
            break;
    }
    fc_batch_free(&b);
    return error;
}

/* Add a stored entry to its partition's Merkle tree at startup. Returns 0 or an error. */
static int load_entry(leaderless *self, space *keyspace, fc_slice stored, fc_slice state)
{
    if (stored.n < KEY_HEADER || partition_number_of(stored) >= PARTITIONS)
        return FC_STORE_EFORMAT;
    bool purge_entry = (uint8_t)stored.p[0] & PURGE_INDEX;
    partition *p = &keyspace->partitions[partition_number_of(stored)];
    fc_slice key = without_header(stored);
    if (!p->tree)
        p->tree = fc_hash_tree_new(LEVELS, self->options.secret);
    if (!p->tree)
        return -ENOMEM;
    if (!purge_entry) {
        fc_hash_tree_change(p->tree, key, (fc_slice){0}, state);
        p->keys++;
        /* New writes must get later timestamps than stored ones, even if the wall clock was set back. */
        fc_hlc_advance(&self->clock, fc_crdt_latest(state));
    }
    /* Bytes 1 and 2 of a storage key hold its leaf, big-endian. It is out of date if the hash secret has changed. */
    uint32_t leaf = (uint32_t)(uint8_t)stored.p[1] << 8 | (uint8_t)stored.p[2];
    if (leaf != fc_hash_tree_leaf(p->tree, key))
        return rehash_entry(self, keyspace, stored, state, purge_entry);
    return 0;
}

/* Restore the metadata of the keyspace's partitions, and create empty Merkle trees for those that this node replicates.
 * Returns 0 or an error. */
static int load_partitions(leaderless *self, space *keyspace)
{
    char key[FC_LEADERLESS_PREFIX + 1];
    size_t prefix_length = strlen(keyspace->settings->prefix);
    memcpy(key, keyspace->settings->prefix, prefix_length);
    for (uint32_t i = 0; i < PARTITIONS; i++) {
        partition *p = &keyspace->partitions[i];
        fc_grow record;
        fc_grow_init(&record, 4096);
        key[prefix_length] = (char)i;
        /* The status is 1 if the partition has a record, 0 if it has none, or an error. */
        int status = read_entry(self, METADATA, (fc_slice){key, prefix_length + 1}, &record);
        if (status == 1 && !leaderless_decode_partition(p, slice_of(&record)))
            status = FC_STORE_EFORMAT;
        if (status == 1 && p->is_replica) {
            p->tree = fc_hash_tree_new(LEVELS, self->options.secret);
            if (!p->tree)
                status = -ENOMEM;
        }
        fc_grow_reset(&record, 0);
        /* New writes must be later than the horizon, or peers would take them for values that were deleted. */
        fc_hlc_advance(&self->clock, p->horizon.horizon);
        if (status < 0)
            return status;
    }
    return 0;
}

/* Persist the replica count N and the write quorum W. If N has changed or W has grown, a read quorum may miss the
 * replicas that acknowledged an earlier write, so every partition must resynchronize. A new prefix has no stored
 * values. */
static int record_quorum(leaderless *self, space *keyspace)
{
    char name[FC_LEADERLESS_PREFIX + 1];
    int length = snprintf(name, sizeof name, "%s" QUORUM_SUFFIX, keyspace->settings->prefix);
    const fc_slice key = {name, (size_t)length};
    const char n = (char)keyspace->settings->quorum.n;
    const char w = (char)keyspace->settings->quorum.w;
    fc_grow stored;
    fc_grow_init(&stored, 16);
    int found = read_entry(self, METADATA, key, &stored);
    /* The record has two bytes: N, then W. */
    bool is_unchanged = stored.len == 2 && stored.p[0] == n && stored.p[1] == w;
    bool must_rejoin = stored.len == 2 && (stored.p[0] != n || stored.p[1] < w);
    fc_grow_reset(&stored, 0);
    if (is_unchanged)
        return 0;
    if (found < 0)
        return found;
    fc_batch b = {0};
    for (uint32_t i = 0; must_rejoin && i < PARTITIONS; i++) {
        keyspace->partitions[i].joined = false;
        leaderless_encode_partition(&b, &keyspace->partitions[i]);
    }
    fc_batch_put(&b, METADATA, key, (fc_slice){(char[]){n, w}, 2}, /* expires_ms */ 0);
    return write_batch(self, &b);
}

/* Restore a keyspace at startup, and rebuild its Merkle trees from all stored entries. Returns 0 or an error. */
static int load(leaderless *self, space *keyspace)
{
    fc_scan *scan;
    int error = load_partitions(self, keyspace);
    if (!error)
        error = record_quorum(self, keyspace);
    if (!error)
        error = fc_scan_open(self->store, keyspace->id, &(fc_scan_options){0}, &scan);
    if (error)
        return error;
    fc_view *view = fc_scan_view(scan);
    for (fc_view_first(view); view->valid && !error; fc_view_next(view))
        error = load_entry(self, keyspace, view->key, view->value);
    if (!error)
        error = view->error;
    fc_scan_close(scan);
    return error;
}

/* Return 1 if any keys or tombstones are stored under the key prefix, 0 if none are, or an error. */
static int has_entries(leaderless *self, const space *keyspace)
{
    fc_scan *scan;
    int error = fc_scan_open(self->store, keyspace->id, &(fc_scan_options){0}, &scan);
    if (error)
        return error;
    fc_view *view = fc_scan_view(scan);
    fc_view_first(view);
    int result = view->valid ? 1 : view->error;
    fc_scan_close(scan);
    return result;
}

/* Persist the CRDT kind of a key prefix. The kind may change only while the prefix has no keys, and this node then
 * resynchronizes like a new replica. REQUIRES: the partitions are not loaded yet, so that saving them resets their
 * stored metadata. */
static int record_kind(leaderless *self, const space *keyspace, fc_leaderless_error *detail)
{
    const fc_leaderless_space *settings = keyspace->settings;
    fc_slice key = {settings->prefix, strlen(settings->prefix)};
    fc_grow stored;
    fc_grow_init(&stored, 16);
    int found = read_entry(self, METADATA, key, &stored);
    uint8_t stored_kind = stored.len == 1 ? (uint8_t)stored.p[0] : 0;
    fc_grow_reset(&stored, 0);
    if (found < 0)
        return found;
    if (stored_kind == settings->kind)
        return 0;
    if (found && (stored_kind < FC_CRDT_REGISTER || stored_kind > FC_CRDT_COUNTER))
        return FC_STORE_EFORMAT;
    int has_keys = found ? has_entries(self, keyspace) : 0;
    if (has_keys < 0)
        return has_keys;
    if (has_keys) {
        snprintf(detail->text, sizeof detail->text,
                 "`leaderless`: prefix '%s' has kind %s, but this node stores keys of kind %s under it: "
                 "restore `kind: %s` and use another prefix for the new kind",
                 settings->prefix, fc_crdt_kind_name(settings->kind), fc_crdt_kind_name(stored_kind),
                 fc_crdt_kind_name(stored_kind));
        return -EINVAL;
    }
    fc_batch b = {0};
    for (uint32_t i = 0; found && i < PARTITIONS; i++)
        leaderless_encode_partition(&b, &keyspace->partitions[i]);
    const char kind = (char)settings->kind;
    fc_batch_put(&b, METADATA, key, (fc_slice){&kind, 1}, /* expires_ms */ 0);
    return write_batch(self, &b);
}

/* Advance the clock to the value that was last persisted, if there is one. Returns 0 or an error. */
static int load_clock(leaderless *self)
{
    fc_grow encoded;
    fc_grow_init(&encoded, FC_VARINT64_MAX);
    int found = read_entry(self, METADATA, CLOCK_KEY, &encoded);
    fc_slice rest = slice_of(&encoded);
    fc_hlc_advance(&self->clock, leaderless_get_varint(&rest)); /* A missing value reads as 0, which has no effect. */
    fc_grow_reset(&encoded, 0);
    return found < 0 ? found : 0;
}

int leaderless_load(leaderless *self, fc_leaderless_error *detail)
{
    int error = load_clock(self);
    for (uint32_t i = 0; i < self->options.spaces_count && !error; i++) {
        space *keyspace = &self->spaces[i];
        fc_slice prefix = {keyspace->settings->prefix, strlen(keyspace->settings->prefix)};
        error = fc_store_keyspace(self->store, prefix, /* options */ NULL, /* create */ true, &keyspace->id);
        if (!error)
            error = record_kind(self, keyspace, detail);
        if (!error)
            error = load(self, keyspace);
    }
    return error;
}
