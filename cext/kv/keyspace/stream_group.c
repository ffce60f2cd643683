/* All groups of a stream are stored as records in one sorted list, after an empty header item. They thereby share the
 * list's undo log, copy-on-write snapshots and lazy freeing, which work on one node at a time.
 *
 * A record's key starts with a scope and a kind. Scope 0 holds the groups. The scope with a group's number holds its
 * consumers and pending entries, so that destroying a group removes one range.
 *
 *     kind      rest of the key       value
 *     NUMBER    name                  number of the group or consumer
 *     NAME      number                name of a consumer
 *     OWNED     consumer number, ID   none; indexes the pending entries by consumer
 *     PENDING   ID                    consumer number, delivery time, delivery count
 *     STATE     number                group: last ID, pending count, entries read; consumer: seen time, pending count
 *
 * Numbers are 8 bytes and big-endian, so that keys sort bytewise. Names have records of their own, because they can be
 * long and must not be copied for each pending entry. */
#include "stream_group.h"

#include <stdlib.h>

#include "fc/base/bytes.h"

enum { NUMBER = 1, NAME, OWNED, PENDING, STATE };

#define GROUPS_SCOPE 0u /* The scope that holds the groups themselves. */
#define WORD 8u
#define PREFIX_BYTES (WORD + 1)
#define GROUP_STATE_BYTES (PREFIX_BYTES + 5 * WORD)

/* --- records ------------------------------------------------------------------------------------------------------ */

/* A key or a whole record. Its bytes are `head` followed by `name`. */
typedef struct record {
    char head[PREFIX_BYTES + 5 * WORD];
    size_t n;
    fc_slice name;
} record;

static record with_word(record r, uint64_t word)
{
    fc_store_be64(r.head + r.n, word);
    r.n += WORD;
    return r;
}

static record with_id(record r, stream_id id) { return with_word(with_word(r, id.ms), id.seq); }

static record with_name(record r, fc_slice name)
{
    r.name = name;
    return r;
}

static record prefix(uint64_t scope, char kind)
{
    record r = with_word((record){.name = {"", 0}}, scope);
    r.head[r.n++] = kind;
    return r;
}

static uint64_t word_at(fc_slice item, size_t i) { return fc_load_be64(item.p + PREFIX_BYTES + i * WORD); }
static stream_id id_at(fc_slice item, size_t i) { return (stream_id){word_at(item, i), word_at(item, i + 1)}; }

/* Returns the sorted part of an item. Keys other than names have a fixed size, so their values never affect order. */
static fc_slice sort_key(fc_slice item)
{
    if (item.p[WORD] == NUMBER)
        item.n -= WORD;
    return item;
}

static fc_slice name_in(fc_slice item) { return (fc_slice){item.p + PREFIX_BYTES, item.n - PREFIX_BYTES - WORD}; }
static uint64_t number_in(fc_slice item) { return fc_load_be64(item.p + item.n - WORD); }

/* Returns whether a stored item sorts before the record `bound`, whose bytes are its head followed by its name. */
static bool is_before(fc_slice item, const void *bound)
{
    const record *key = bound;
    item = sort_key(item);
    int order = memcmp(item.p, key->head, item.n < key->n ? item.n : key->n);
    if (order != 0)
        return order < 0;
    if (item.n < key->n)
        return true;
    return fc_slice_compare((fc_slice){item.p + key->n, item.n - key->n}, key->name) < 0;
}

static list_pos seek(const list *l, record key) { return stream_search(l, is_before, &key); }

/* Returns the item at `at` if it starts with key.head, or else a slice with a NULL pointer. */
static fc_slice match(const list *l, list_pos at, record key)
{
    if (stream_list_ends_at(l, at))
        return (fc_slice){NULL, 0};
    fc_slice item = list_get(l, at);
    if (item.n < key.n || memcmp(item.p, key.head, key.n) != 0)
        return (fc_slice){NULL, 0};
    return item;
}

static fc_slice get(const list *l, record key) { return match(l, seek(l, key), key); }

static fc_slice bytes_of(const record *r) { return (fc_slice){r->head, r->n}; }

/* Inserts a record whose key includes a name, at its sorted position. A name can have any length, so the item (the
 * key's head, the name and the value) is assembled in a temporary buffer, which list_insert copies. */
static void insert_named(list *records, record key, const char *value, size_t value_n)
{
    size_t item_n = key.n + key.name.n + value_n;
    char *item = ks_malloc(item_n);
    char *end = fc_slice_write(item, bytes_of(&key));
    end = fc_slice_write(end, key.name);
    memcpy(end, value, value_n);
    list_insert(records, seek(records, key), (fc_slice){item, item_n});
    free(item);
}

/* Inserts or replaces the record `r`, which starts with `key`. */
static void put(list *l, record key, record r)
{
    list_pos at = seek(l, key);
    if (match(l, at, key).p)
        list_set(l, at, bytes_of(&r));
    else
        list_insert(l, at, bytes_of(&r));
}

/* --- names of groups and consumers -------------------------------------------------------------------------------- */

static record state_key(uint64_t scope, uint64_t number) { return with_word(prefix(scope, STATE), number); }

/* Returns the number that `name` has in the scope, or 0. */
static uint64_t find_number(const list *l, uint64_t scope, fc_slice name)
{
    if (l == NULL)
        return 0;
    fc_slice item = get(l, with_name(prefix(scope, NUMBER), name));
    /* The lookup matches only the scope and kind exactly, so it may have found the next name in order. */
    if (item.p == NULL || !fc_slice_equal(name_in(item), name))
        return 0;
    return number_in(item);
}

/* Gives `name` the number after the highest one in the scope, and returns it. */
static uint64_t add_number(list *l, uint64_t scope, fc_slice name)
{
    char encoded_number[WORD];
    /* STATE records sort by number, so the scope's last one has the highest. To find it, seek to where the next kind
     * of record would start, and step back. */
    list_pos after_states = seek(l, prefix(scope, STATE + 1));
    fc_slice last_state = match(l, list_before(l, after_states), prefix(scope, STATE));
    uint64_t number = last_state.p ? word_at(last_state, 0) + 1 : 1;
    fc_store_be64(encoded_number, number);
    insert_named(l, with_name(prefix(scope, NUMBER), name), encoded_number, WORD);
    return number;
}

static void remove_number(list *l, uint64_t scope, fc_slice name, uint64_t number)
{
    list_remove(l, seek(l, with_name(prefix(scope, NUMBER), name)));
    list_remove(l, seek(l, state_key(scope, number)));
}

static stream_iter names_in(const list *l, uint64_t scope)
{
    stream_iter it = {.records = l, .group = scope};
    if (l != NULL)
        it.at = seek(l, prefix(scope, NUMBER));
    return it;
}

/* Returns the next item if it starts with `key`, and advances the iterator past it. */
static fc_slice next_item(stream_iter *it, record key)
{
    fc_slice item = it->records ? match(it->records, it->at, key) : (fc_slice){NULL, 0};
    if (item.p)
        it->at = list_after(it->records, it->at);
    return item;
}

uint64_t stream_count_names(stream_iter it)
{
    uint64_t count = 0;
    while (next_item(&it, prefix(it.group, NUMBER)).p)
        count++;
    return count;
}

/* --- groups ------------------------------------------------------------------------------------------------------- */

/* Reads a group's STATE record, whose words are its number, last ID (two words), pending count and entries read. Like
 * the other loaders, returns false for a missing record, which only a corrupt snapshot can cause. */
static bool load_group(const list *l, uint64_t number, stream_group *g)
{
    fc_slice item = get(l, state_key(GROUPS_SCOPE, number));
    if (item.p == NULL)
        return false;
    *g = (stream_group){.number = number,
                        .last_id = id_at(item, 1),
                        .pending = word_at(item, 3),
                        .entries_read = (int64_t)word_at(item, 4)};
    return true;
}

bool stream_group_find(const stream *s, fc_slice name, stream_group *g)
{
    uint64_t number = find_number(s->groups, GROUPS_SCOPE, name);
    return number && load_group(s->groups, number, g);
}

/* Writes the group's STATE record: its last ID, its number of pending entries and its count of entries read. */
void stream_group_save(stream *s, const stream_group *g)
{
    record key = state_key(GROUPS_SCOPE, g->number);
    record r = with_id(key, g->last_id);
    r = with_word(r, g->pending);
    r = with_word(r, (uint64_t)g->entries_read);
    put(s->groups, key, r);
}

stream_group stream_group_create(stream *s, fc_slice name, stream_id last_id, int64_t entries_read)
{
    if (s->groups == NULL) {
        s->groups = list_new();
        /* The list starts with an empty header item, which stream_search never compares. */
        list_push(s->groups, /*back=*/true, (fc_slice){"", 0});
    }
    stream_group g = {
        .number = add_number(s->groups, GROUPS_SCOPE, name), .last_id = last_id, .entries_read = entries_read};
    stream_group_save(s, &g);
    return g;
}

void stream_group_destroy(stream *s, const stream_group *g, fc_slice name)
{
    record scope = prefix(g->number, 0);
    scope.n = WORD; /* Without its kind, the prefix matches all records of the group's scope. */
    list_pos at = seek(s->groups, scope);
    while (match(s->groups, at, scope).p)
        at = list_remove(s->groups, at);
    remove_number(s->groups, GROUPS_SCOPE, name, g->number);
}

stream_iter stream_groups(const stream *s) { return names_in(s->groups, 0); }

bool stream_next_group(stream_iter *it, fc_slice *name, stream_group *g)
{
    fc_slice item = next_item(it, prefix(GROUPS_SCOPE, NUMBER));
    if (item.p == NULL)
        return false;
    *name = name_in(item);
    return load_group(it->records, number_in(item), g);
}

/* --- lag ---------------------------------------------------------------------------------------------------------- */

/* Returns whether XDEL may have left a gap between the stream's entries, at or after `id`. */
static bool has_gap_from(const stream *s, stream_id id)
{
    stream_id deleted = s->counters.max_deleted;
    return stream_count(s) > 0 && stream_compare(deleted, stream_first(s)) >= 0 && stream_compare(deleted, id) >= 0;
}

/* Returns how many entries were ever added up to `id`. That is known only at either end of the stream. */
static int64_t added_up_to(const stream *s, stream_id id)
{
    uint64_t added = s->counters.added;
    int order_to_last = stream_compare(id, stream_last(s));
    int order_to_first = stream_compare(id, stream_first(s));
    /* All entries ever added are at or before `id`. As in Redis, an emptied stream counts as read to its end. */
    if (added == 0 || order_to_last == 0 || (order_to_last < 0 && stream_count(s) == 0))
        return (int64_t)added;
    /* Beyond the first entry, or once XDEL has left a gap, the count cannot be derived. */
    if (order_to_last > 0 || order_to_first > 0 || has_gap_from(s, STREAM_ID_MIN))
        return STREAM_READ_UNKNOWN;
    uint64_t before_first = added - stream_count(s);
    return (int64_t)(order_to_first == 0 ? before_first + 1 : before_first);
}

/* Records that `id` was delivered to the group, and updates its count of entries read. */
void stream_group_advance(const stream *s, stream_group *g, stream_id id)
{
    /* Adding one is exact only if XDEL has left no gap from `id` on. Otherwise the count is derived from the ends of
     * the stream, and may become unknown. */
    if (g->entries_read != STREAM_READ_UNKNOWN && !has_gap_from(s, id))
        g->entries_read = (int64_t)((uint64_t)g->entries_read + 1);
    else if (s->counters.added > 0)
        g->entries_read = added_up_to(s, id);
    g->last_id = id;
}

bool stream_group_lag(const stream *s, const stream_group *g, int64_t *lag)
{
    bool is_exact = s->counters.added > 0 && g->entries_read != STREAM_READ_UNKNOWN && !has_gap_from(s, g->last_id);
    int64_t read = is_exact ? g->entries_read : added_up_to(s, g->last_id);
    *lag = (int64_t)(s->counters.added - (uint64_t)read);
    return read != STREAM_READ_UNKNOWN;
}

/* --- consumers ---------------------------------------------------------------------------------------------------- */

static record name_key(uint64_t group, uint64_t consumer) { return with_word(prefix(group, NAME), consumer); }
static record owned_prefix(uint64_t group, uint64_t consumer) { return with_word(prefix(group, OWNED), consumer); }
static record pending_key(uint64_t group, stream_id id) { return with_id(prefix(group, PENDING), id); }

/* Reads a consumer's STATE record, whose words are its number, seen time and pending count. */
static bool load_consumer(const list *l, uint64_t group, uint64_t number, stream_consumer *c)
{
    fc_slice item = get(l, state_key(group, number));
    if (item.p == NULL)
        return false;
    *c = (stream_consumer){.number = number, .seen_ms = word_at(item, 1), .pending = word_at(item, 2)};
    return true;
}

static void save_consumer(list *l, uint64_t group, const stream_consumer *c)
{
    record key = state_key(group, c->number);
    record r = with_word(key, c->seen_ms);
    r = with_word(r, c->pending);
    put(l, key, r);
}

bool stream_consumer_find(const stream *s, const stream_group *g, fc_slice name, stream_consumer *c)
{
    uint64_t number = find_number(s->groups, g->number, name);
    return number && load_consumer(s->groups, g->number, number, c);
}

uint64_t stream_consumer_create(stream *s, const stream_group *g, fc_slice name, uint64_t seen_ms)
{
    stream_consumer c = {.number = add_number(s->groups, g->number, name), .seen_ms = seen_ms};
    insert_named(s->groups, with_name(name_key(g->number, c.number), name), "", 0);
    save_consumer(s->groups, g->number, &c);
    return c.number;
}

uint64_t stream_consumer_touch(stream *s, const stream_group *g, fc_slice name, uint64_t seen_ms, bool *created)
{
    stream_consumer c;
    *created = !stream_consumer_find(s, g, name, &c);
    if (*created)
        return stream_consumer_create(s, g, name, seen_ms);
    c.seen_ms = seen_ms;
    save_consumer(s->groups, g->number, &c);
    return c.number;
}

void stream_consumer_delete(stream *s, stream_group *g, const stream_consumer *c, fc_slice name)
{
    list *l = s->groups;
    /* An OWNED record holds the consumer's number in word 0, and then the ID of one of its pending entries. */
    record owned = owned_prefix(g->number, c->number);
    /* Removing the PENDING record invalidates `at`, so each round searches again. */
    for (list_pos at = seek(l, owned); match(l, at, owned).p; at = seek(l, owned)) {
        stream_id id = id_at(list_get(l, at), 1);
        list_remove(l, at);
        list_remove(l, seek(l, pending_key(g->number, id)));
        g->pending--;
    }
    list_remove(l, seek(l, name_key(g->number, c->number)));
    remove_number(l, g->number, name, c->number);
}

fc_slice stream_consumer_name(const stream *s, const stream_group *g, uint64_t number)
{
    record key = name_key(g->number, number);
    fc_slice item = get(s->groups, key);
    return item.p ? (fc_slice){item.p + key.n, item.n - key.n} : item;
}

stream_iter stream_consumers(const stream *s, const stream_group *g) { return names_in(s->groups, g->number); }

bool stream_next_consumer(stream_iter *it, fc_slice *name, stream_consumer *c)
{
    fc_slice item = next_item(it, prefix(it->group, NUMBER));
    if (item.p == NULL)
        return false;
    *name = name_in(item);
    return load_consumer(it->records, it->group, number_in(item), c);
}

/* --- pending entries ---------------------------------------------------------------------------------------------- */

/* Parses a PENDING record. Returns false if `item` is the NULL slice of a failed lookup. */
static bool read_pending(fc_slice item, stream_pending *p)
{
    if (item.p == NULL)
        return false;
    /* The record consists of words, of which the ID takes the first two. */
    *p = (stream_pending){.id = id_at(item, 0),
                          .consumer = word_at(item, 2),
                          .delivered_ms = word_at(item, 3),
                          .deliveries = word_at(item, 4)};
    return true;
}

/* Adds an entry to its consumer's index and count, or removes it from them. */
static void set_owned(list *l, stream_group *g, const stream_pending *p, bool owned)
{
    stream_consumer c = {0};
    record key = with_id(owned_prefix(g->number, p->consumer), p->id);
    if (owned)
        list_insert(l, seek(l, key), bytes_of(&key));
    else
        list_remove(l, seek(l, key));
    load_consumer(l, g->number, p->consumer, &c);
    if (owned) {
        c.pending++;
        g->pending++;
    } else {
        c.pending--;
        g->pending--;
    }
    save_consumer(l, g->number, &c);
}

bool stream_pending_find(const stream *s, const stream_group *g, stream_id id, stream_pending *p)
{
    return read_pending(get(s->groups, pending_key(g->number, id)), p);
}

void stream_pending_put(stream *s, stream_group *g, const stream_pending *p)
{
    stream_pending old = {0};
    record key = pending_key(g->number, p->id);
    record r = with_word(key, p->consumer);
    r = with_word(r, p->delivered_ms);
    r = with_word(r, p->deliveries);
    list_pos at = seek(s->groups, key);
    bool exists = read_pending(match(s->groups, at, key), &old);
    if (exists)
        list_set(s->groups, at, bytes_of(&r));
    else
        list_insert(s->groups, at, bytes_of(&r));
    /* No consumer has the number 0, so a new entry always counts as a change of owner. */
    if (old.consumer == p->consumer)
        return;
    if (exists)
        set_owned(s->groups, g, &old, /*owned=*/false);
    set_owned(s->groups, g, p, /*owned=*/true);
}

bool stream_pending_remove(stream *s, stream_group *g, stream_id id)
{
    stream_pending p;
    record key = pending_key(g->number, id);
    list_pos at = seek(s->groups, key);
    if (!read_pending(match(s->groups, at, key), &p))
        return false;
    list_remove(s->groups, at);
    set_owned(s->groups, g, &p, /*owned=*/false);
    return true;
}

stream_iter stream_pending_from(const stream *s, const stream_group *g, uint64_t consumer, stream_id from)
{
    record key = consumer ? with_id(owned_prefix(g->number, consumer), from) : pending_key(g->number, from);
    return (stream_iter){.records = s->groups, .at = seek(s->groups, key), .group = g->number, .consumer = consumer};
}

bool stream_next_pending(stream_iter *it, stream_pending *p)
{
    if (it->consumer == 0) /* The iterator covers the whole group. */
        return read_pending(next_item(it, prefix(it->group, PENDING)), p);
    /* A consumer's OWNED record holds only the entry's ID, which leads to its PENDING record. */
    fc_slice owned = next_item(it, owned_prefix(it->group, it->consumer));
    if (owned.p == NULL)
        return false;
    record key = pending_key(it->group, id_at(owned, 1));
    return read_pending(get(it->records, key), p);
}

stream_id stream_pending_last(const stream *s, const stream_group *g)
{
    list_pos after_pending = seek(s->groups, prefix(g->number, PENDING + 1));
    fc_slice last = list_get(s->groups, list_before(s->groups, after_pending));
    return id_at(last, 0);
}

uint64_t stream_pending_growth(const stream *s, const stream_group *g, fc_slice consumer, uint64_t entries)
{
    const size_t record_bytes_max = sizeof((record){0}).head; /* Without a name. */
    uint64_t two_records = 2 * record_bytes_max;
    uint64_t bytes = entries * two_records; /* Each entry has an OWNED and a PENDING record. */
    /* A new consumer needs records too, and its name is stored twice: in its NUMBER and its NAME record. */
    if (find_number(s->groups, g->number, consumer) == 0)
        bytes += two_records + 2 * consumer.n;
    return bytes;
}

/* --- serialization ------------------------------------------------------------------------------------------------ */

static bool is_group_state(fc_slice item) { return item.p[WORD] == STATE && fc_load_be64(item.p) == 0; }

/* Returns whether a loaded record has a known kind, and the size or number that this kind requires. */
static bool is_well_formed(fc_slice item)
{
    if (item.n < PREFIX_BYTES + WORD)
        return false;
    char kind = item.p[WORD]; /* It follows the scope. The top of this file lists the words of each kind. */
    switch (kind) {
    case NUMBER:
        return number_in(item) > 0 && number_in(item) < INT64_MAX;
    case NAME:
        return true;
    case OWNED:
        return item.n == PREFIX_BYTES + 3 * WORD;
    case PENDING:
        return item.n == PREFIX_BYTES + 5 * WORD;
    case STATE:
        return item.n == (is_group_state(item) ? GROUP_STATE_BYTES : PREFIX_BYTES + 3 * WORD);
    default:
        return false;
    }
}

/* Checks that a group's records refer to each other, and adds their number to *records. */
static bool is_consistent(const stream *s, const stream_group *g, uint64_t *records)
{
    fc_slice name;
    stream_consumer c;
    stream_pending p;
    uint64_t pending_total = 0;
    for (stream_iter consumers = stream_consumers(s, g); stream_next_consumer(&consumers, &name, &c);) {
        uint64_t owned = 0;
        fc_slice stored = stream_consumer_name(s, g, c.number);
        for (stream_iter it = stream_pending_from(s, g, c.number, STREAM_ID_MIN); stream_next_pending(&it, &p);)
            if (p.consumer == c.number)
                owned++;
        if (owned != c.pending || stored.p == NULL || !fc_slice_equal(stored, name))
            return false;
        pending_total += owned;
        *records += 3 + 2 * owned; /* NUMBER, NAME and STATE, and for each entry OWNED and PENDING. */
    }
    *records += 2; /* The group's own NUMBER and STATE. */
    return pending_total == g->pending;
}

bool stream_groups_are_valid(const stream *s)
{
    const list *l = s->groups;
    fc_slice previous_key = {"", 0};
    fc_slice name;
    stream_group g;
    uint64_t expected_records = 1; /* The list's header. */
    /* The records after the header must be well-formed and in strictly ascending order. */
    for (list_pos at = list_after(l, list_seek(l, 0)); !stream_list_ends_at(l, at); at = list_after(l, at)) {
        fc_slice item = list_get(l, at);
        if (!is_well_formed(item) || fc_slice_compare(previous_key, sort_key(item)) >= 0)
            return false;
        previous_key = sort_key(item);
    }
    for (stream_iter it = stream_groups(s); stream_next_group(&it, &name, &g);)
        if (!is_consistent(s, &g, &expected_records))
            return false;
    return expected_records == l->count; /* Any other record belongs to no group or consumer. */
}
