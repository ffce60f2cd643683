/* Decodes an RDB stream: its nodes of entries, its counters and its consumer groups.
 *
 * A node is a base ID and a listpack. The listpack starts with the numbers of live and deleted entries and a list of
 * shared field names. Each entry has flags, its ID relative to the base, its fields and values (or only values for the
 * shared names), and the number of listpack items that all these took. */
#include "fc/base/event.h"
#include "items.h"
#include "kv/keyspace/stream_group.h"
#include "value.h"

#define RAW_ID_BYTES 16u

typedef struct loader {
    rdb_reader *r;
    uint8_t type;
    stream *s;
    fc_grow name;          /* Decoded string. */
    fc_grow shared, entry; /* Arrays of rdb_item: the node's shared field names, and one entry's fields and values. */
    fc_grow texts;         /* The entry as slices, followed by the digits of its integers. */
    fc_grow pending;       /* Array of stream_pending of the current group, in order of ID. */
} loader;

static bool check_size(loader *l, uint64_t extra)
{
    uint64_t scratch = l->shared.len + l->entry.len + l->pending.len;
    return rdb_check_size(l->r, ks_stream_ops.bytes(l->s) + scratch + extra);
}

static void append(loader *l, fc_grow *array, const void *item, size_t size)
{
    if (check_size(l, size) && !fc_grow_add(array, item, size))
        fc_out_of_memory(size);
}

static stream_id read_id(rdb_reader *r)
{
    uint64_t ms = rdb_read_length(r);
    return (stream_id){ms, rdb_read_length(r)};
}

static stream_id read_raw_id(rdb_reader *r)
{
    uint64_t ms = rdb_read_be(r, 8);
    return (stream_id){ms, rdb_read_be(r, 8)};
}

/* --- entries ------------------------------------------------------------------------------------------------------ */

static uint64_t read_number(rdb_items *it)
{
    rdb_item item = rdb_items_require(it);
    if (item.text.p != NULL)
        rdb_items_fail(it, "a stream node has a string in place of a number");
    return (uint64_t)item.integer;
}

static uint64_t read_field_count(rdb_items *it)
{
    uint64_t count = read_number(it);
    if (count >= 1 && count <= INT32_MAX)
        return count;
    rdb_items_fail(it, "a stream entry has an invalid number of fields");
    return 0;
}

static void read_into(loader *l, rdb_items *it, fc_grow *array)
{
    rdb_item item = rdb_items_require(it);
    append(l, array, &item, sizeof item);
}

/* Appends the fields and values in l->entry to the stream, with their integers converted to text. */
static void add_entry(loader *l, stream_id id)
{
    const rdb_item *items = (const rdb_item *)(void *)l->entry.p;
    size_t count = l->entry.len / sizeof *items;
    /* The scratch buffer holds an array of slices, followed by room for the digits of each item. */
    size_t scratch = count * (sizeof(fc_slice) + RDB_DIGITS_MAX);
    size_t bytes = 0;
    for (size_t i = 0; i < count; i++)
        bytes += items[i].text.n;
    if (!check_size(l, scratch + bytes))
        return;
    if (bytes > 2 * (size_t)FC_STRING_MAX) { /* The limit of XADD in Redis. */
        rdb_fail(l->r, l->r->p, "a stream entry is larger than 1 GB");
        return;
    }
    if (!fc_grow_reserve(&l->texts, scratch))
        fc_out_of_memory(scratch);
    fc_slice *texts = (fc_slice *)(void *)l->texts.p;
    char *digits = (char *)(texts + count);
    for (size_t i = 0; i < count; i++)
        texts[i] = rdb_item_text(items[i], digits + i * RDB_DIGITS_MAX);
    stream_add(l->s, id, texts, (uint32_t)count);
}

/* Reads the rest of an entry after its flags. Its ID is relative to `base`. A deleted entry is validated, but not
 * added. */
static void read_entry(loader *l, rdb_items *it, stream_id base, uint64_t flags)
{
    uint64_t flags_index = it->count - 1;
    stream_id id = base;
    id.ms += read_number(it);
    id.seq += read_number(it);
    if (!(flags & RDB_ENTRY_DELETED) && stream_compare(id, stream_last(l->s)) <= 0)
        rdb_items_fail(it, "the entries of a stream are not in ascending order");
    uint64_t field_count = flags & RDB_ENTRY_SAME_FIELDS ? l->shared.len / sizeof(rdb_item) : read_field_count(it);
    l->entry.len = 0;
    for (uint64_t i = 0; i < field_count && l->r->error == NULL; i++) {
        /* The field's name is one of the node's shared names, or is stored in the entry. Its value follows. */
        if (flags & RDB_ENTRY_SAME_FIELDS)
            append(l, &l->entry, l->shared.p + i * sizeof(rdb_item), sizeof(rdb_item));
        else
            read_into(l, it, &l->entry);
        read_into(l, it, &l->entry);
    }
    uint64_t item_count = it->count - flags_index;
    if (read_number(it) != item_count)
        rdb_items_fail(it, "a stream entry does not end with its number of items");
    if (l->r->error == NULL && !(flags & RDB_ENTRY_DELETED))
        add_entry(l, id);
}

/* Reads one node of a stream: its base ID, and a listpack with the counts of live and deleted entries, the shared field
 * names, and the entries. */
static void read_node(loader *l)
{
    const char *at = l->r->p;
    rdb_reader key = rdb_reader_of(rdb_read_string(l->r, &l->name));
    if (key.end - key.p != RAW_ID_BYTES)
        rdb_fail(l->r, at, "a stream node does not start with an ID");
    stream_id base = read_raw_id(&key);
    rdb_items it;
    rdb_items_open(&it, l->r, RDB_LISTPACK);
    uint64_t live_left = read_number(&it);
    uint64_t deleted_left = read_number(&it);
    l->shared.len = 0;
    for (uint64_t n = read_field_count(&it); n > 0 && l->r->error == NULL; n--)
        read_into(l, &it, &l->shared);
    if (read_number(&it) != 0)
        rdb_items_fail(&it, "the header of a stream node does not end with 0");
    for (rdb_item flags; rdb_items_next(&it, &flags);) {
        if (flags.text.p != NULL || flags.integer & ~(RDB_ENTRY_DELETED | RDB_ENTRY_SAME_FIELDS))
            rdb_items_fail(&it, "a stream entry has unknown flags");
        if (flags.integer & RDB_ENTRY_DELETED)
            deleted_left--;
        else
            live_left--;
        read_entry(l, &it, base, (uint64_t)flags.integer);
    }
    if (live_left != 0 || deleted_left != 0)
        rdb_fail(l->r, at, "the number of entries in the header of a stream node is wrong");
    rdb_items_close(&it);
}

/* Reads and validates the length, the last ID and, since Redis 7.0, the counters that follow a stream's nodes. */
static void read_counters(loader *l)
{
    rdb_reader *r = l->r;
    const char *at = r->p;
    if (rdb_read_length(r) != stream_count(l->s))
        rdb_fail(r, at, "the length of a stream differs from its number of entries");
    at = r->p;
    stream_id last = read_id(r);
    if (stream_compare(last, stream_last(l->s)) < 0)
        rdb_fail(r, at, "the last ID of a stream is lower than that of an entry");
    else
        stream_set_last(l->s, last);
    if (l->type < RDB_TYPE_STREAM_2)
        return;
    read_id(r); /* The first ID, which follows from the entries. */
    l->s->counters.max_deleted = read_id(r);
    at = r->p;
    /* As in Redis, this counter and a group's entries_read may exceed INT64_MAX, and then appear negative. */
    l->s->counters.added = rdb_read_length(r);
    if (l->s->counters.added < stream_count(l->s))
        rdb_fail(r, at, "the number of entries ever added to a stream is impossible");
}

/* --- groups ------------------------------------------------------------------------------------------------------- */

/* Reads a group's pending entries into l->pending. They have no owner until read_consumer assigns one. */
static void read_pending_entries(loader *l)
{
    rdb_reader *r = l->r;
    stream_pending p = {0};
    l->pending.len = 0;
    for (uint64_t n = rdb_read_length(r); n > 0 && r->error == NULL; n--) {
        const char *at = r->p;
        stream_id previous = p.id;
        p.id = read_raw_id(r);
        p.delivered_ms = rdb_read_le(r, 8);
        p.deliveries = rdb_read_length(r);
        if (stream_compare(previous, p.id) >= 0)
            rdb_fail(r, at, "the pending entries of a group are not in ascending order");
        append(l, &l->pending, &p, sizeof p);
    }
}

static int compare_pending(const void *id, const void *p)
{
    return stream_compare(*(const stream_id *)id, ((const stream_pending *)p)->id);
}

/* Creates a consumer of `g`, and makes it the owner of the entries in l->pending whose IDs it lists. */
static void read_consumer(loader *l, const stream_group *g)
{
    rdb_reader *r = l->r;
    const char *at = r->p;
    fc_slice name = rdb_read_string(r, &l->name);
    uint64_t seen_ms = rdb_read_le(r, 8);
    stream_consumer existing;
    if (l->type >= RDB_TYPE_STREAM_3)
        rdb_read_le(r, 8); /* The time of the last successful read, which Redis 7.0 does not have. */
    if (stream_consumer_find(l->s, g, name, &existing))
        rdb_fail(r, at, "a group has a duplicate consumer");
    if (!check_size(l, 2 * name.n)) /* A consumer's name is stored in two records. */
        return;
    uint64_t number = stream_consumer_create(l->s, g, name, seen_ms);
    uint64_t count = l->pending.len / sizeof(stream_pending);
    for (uint64_t n = rdb_read_length(r); n > 0 && r->error == NULL; n--) {
        at = r->p;
        stream_id id = read_raw_id(r);
        stream_pending *p = count > 0 ? bsearch(&id, l->pending.p, count, sizeof *p, compare_pending) : NULL;
        if (p == NULL || p->consumer != 0)
            rdb_fail(r, at, "a consumer owns an entry that is not pending in its group, or that has another owner");
        else
            p->consumer = number;
    }
}

/* Adds l->pending to the group, after read_consumer() has given each entry its owner. */
static void store_pending_entries(loader *l, stream_group *g, const char *group_at)
{
    const stream_pending *pending = (const stream_pending *)(void *)l->pending.p;
    size_t count = l->pending.len / sizeof *pending;
    /* Each entry enlarges the stream, so its size is checked against the limit in every round. */
    for (size_t i = 0; i < count && check_size(l, 0); i++) {
        if (pending[i].consumer == 0)
            rdb_fail(l->r, group_at, "a pending entry of a group has no consumer");
        else
            stream_pending_put(l->s, g, &pending[i]);
    }
}

/* Reads a consumer group: its name and position, its pending entries, and then the consumers that own them. */
static void read_group(loader *l)
{
    rdb_reader *r = l->r;
    const char *at = r->p;
    fc_slice name = rdb_read_string(r, &l->name);
    stream_id last_id = read_id(r);
    int64_t entries_read = l->type >= RDB_TYPE_STREAM_2 ? (int64_t)rdb_read_length(r) : STREAM_READ_UNKNOWN;
    stream_group g;
    if (stream_group_find(l->s, name, &g))
        rdb_fail(r, at, "a stream has a duplicate group");
    if (!check_size(l, 2 * name.n)) /* The name is held both in the buffer and in the stream. */
        return;
    g = stream_group_create(l->s, name, last_id, entries_read);
    /* The oldest format does not store entries_read, so derive it where the lag is known. */
    int64_t lag;
    if (l->type < RDB_TYPE_STREAM_2 && stream_group_lag(l->s, &g, &lag))
        g.entries_read = (int64_t)l->s->counters.added - lag;
    read_pending_entries(l);
    for (uint64_t n = rdb_read_length(r); n > 0 && r->error == NULL; n--)
        read_consumer(l, &g);
    const char *end = r->p;
    if (l->type >= RDB_TYPE_STREAM_5 && rdb_read_length(r) != 0)
        rdb_fail_unsupported(r, end, "entries released with XNACK are not supported; claim or acknowledge them");
    store_pending_entries(l, &g, at);
    stream_group_save(l->s, &g);
}

/* Reads the state of XADD's IDMP option. Its two settings and two statistics have no effect without producers. */
static void read_producers(rdb_reader *r)
{
    read_id(r); /* The two settings. Like an ID, they are two lengths. */
    const char *at = r->p;
    if (rdb_read_length(r) != 0)
        rdb_fail_unsupported(r, at, "idempotent producers (XADD IDMP) are not supported; wait until their IDs expire");
    read_id(r); /* The two statistics. */
}

void *rdb_read_stream(rdb_reader *r, uint8_t type)
{
    const fc_grow empty = {.max = SIZE_MAX};
    loader l = {.r = r,
                .type = type,
                .s = stream_new(),
                .name = empty,
                .shared = empty,
                .entry = empty,
                .texts = empty,
                .pending = empty};
    for (uint64_t n = rdb_read_length(r); n > 0 && r->error == NULL; n--)
        read_node(&l);
    read_counters(&l);
    for (uint64_t n = rdb_read_length(r); n > 0 && r->error == NULL; n--)
        read_group(&l);
    if (type >= RDB_TYPE_STREAM_4)
        read_producers(r);
    fc_grow *buffers[] = {&l.name, &l.shared, &l.entry, &l.texts, &l.pending};
    for (size_t i = 0; i < FC_ARRAY_LEN(buffers); i++)
        fc_grow_reset(buffers[i], 0);
    return l.s;
}
