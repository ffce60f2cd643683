/* Encodes a stream as Redis 7.0 does. stream_read.c describes the layout. */
#include "items.h"
#include "kv/keyspace/stream_group.h"
#include "value.h"

/* A node ends at the defaults of Redis's stream-node-max-entries and stream-node-max-bytes. */
#define NODE_ENTRIES 100u
#define NODE_BYTES 4096u
/* Longer field names are repeated in each entry, so that a small payload does not expand to a huge stream. */
#define SHARED_NAME_MAX 64u
/* The tags of listpack integers. An integer below 128 has no tag. */
enum { LISTPACK_INT16 = 0xF1, LISTPACK_INT32 = 0xF3, LISTPACK_INT64 = 0xF4 };
#define LISTPACK_HEADER_BYTES 6u

/* --- listpacks ---------------------------------------------------------------------------------------------------- */

typedef struct listpack {
    rdb_writer items;
    uint64_t count;
} listpack;

static void end_item(listpack *p, size_t start)
{
    char back_length[RDB_BACK_LENGTH_MAX];
    size_t length = rdb_put_back_length(back_length, p->items.out.len - start);
    rdb_write_bytes(&p->items, back_length, length);
    p->count++;
}

static void put_number(listpack *p, uint64_t v)
{
    size_t start = p->items.out.len;
    if (v < 0x80) { /* A 7-bit integer is its own tag. */
        rdb_write_le(&p->items, v, 1);
    } else if (v <= INT16_MAX) {
        rdb_write_byte(&p->items, LISTPACK_INT16);
        rdb_write_le(&p->items, v, 2);
    } else if (v <= INT32_MAX) {
        rdb_write_byte(&p->items, LISTPACK_INT32);
        rdb_write_le(&p->items, v, 4);
    } else {
        rdb_write_byte(&p->items, LISTPACK_INT64);
        rdb_write_le(&p->items, v, 8);
    }
    end_item(p, start);
}

/* Appends a string. The listpack tag that precedes it holds a length of 6, 12 or 32 bits. */
static void put_text(listpack *p, fc_slice text)
{
    size_t start = p->items.out.len;
    if (text.n < 0x40) /* 10xxxxxx */
        rdb_write_byte(&p->items, (uint8_t)(0x80 | text.n));
    else if (text.n < 0x1000) /* 1110xxxx xxxxxxxx */
        rdb_write_be(&p->items, 0xE000 | text.n, 2);
    else /* The byte 0xF0, and then the length in 4 little-endian bytes. */
        rdb_write_le(&p->items, 0xF0 | text.n << 8, 5);
    rdb_write_bytes(&p->items, text.p, text.n);
    end_item(p, start);
}

/* --- entries ------------------------------------------------------------------------------------------------------ */

static void write_id(rdb_writer *w, stream_id id)
{
    rdb_write_length(w, id.ms);
    rdb_write_length(w, id.seq);
}

static void write_raw_id(rdb_writer *w, stream_id id)
{
    rdb_write_be(w, id.ms, 8);
    rdb_write_be(w, id.seq, 8);
}

/* Returns whether two entries have the same field names, all short enough to be stored only once per node. */
static bool can_share_names(stream_texts a, stream_texts b)
{
    if (a.left != b.left)
        return false;
    while (a.left > 0) {
        fc_slice name = stream_next_text(&a);
        if (name.n > SHARED_NAME_MAX || !fc_slice_equal(name, stream_next_text(&b)))
            return false;
        stream_next_text(&a); /* The values may differ. */
        stream_next_text(&b);
    }
    return true;
}

/* Appends the entry at `at`. Its ID is relative to the node's `first` entry, whose field names it omits if they are the
 * same. It ends with its number of items. */
static void put_entry(listpack *p, const stream *s, list_pos first, list_pos at)
{
    stream_id base = stream_id_at(s, first);
    stream_id id = stream_id_at(s, at);
    stream_texts texts = stream_texts_at(s, at);
    bool shares_names = can_share_names(texts, stream_texts_at(s, first));
    uint64_t items_before = p->count;
    put_number(p, shares_names ? RDB_ENTRY_SAME_FIELDS : 0);
    put_number(p, id.ms - base.ms);
    put_number(p, id.seq - base.seq);
    if (!shares_names)
        put_number(p, texts.left / 2); /* The number of fields. */
    while (texts.left > 0) {
        fc_slice name = stream_next_text(&texts);
        if (!shares_names)
            put_text(p, name);
        put_text(p, stream_next_text(&texts));
    }
    put_number(p, p->count - items_before);
}

/* Moves *at past the entries of the node that starts there, and returns their number. */
static uint64_t skip_node(const stream *s, list_pos *at)
{
    uint64_t count = 0;
    size_t bytes = 0;
    while (!stream_at_end(s, *at) && count < NODE_ENTRIES) {
        stream_texts texts = stream_texts_at(s, *at);
        bytes += (size_t)(texts.end - texts.p);
        if (count > 0 && bytes > NODE_BYTES) /* A node takes at least one entry, however large. */
            break;
        count++;
        *at = stream_after(s, *at);
    }
    return count;
}

/* Writes `count` entries from `first` on as one node: the first ID as a string, and then a listpack as another. */
static void write_node(rdb_writer *w, const stream *s, list_pos first, uint64_t count)
{
    listpack p = {rdb_writer_of(w->out.max), 0};
    stream_texts shared = stream_texts_at(s, first);
    put_number(&p, count);
    put_number(&p, 0);               /* No entry is marked as deleted. */
    put_number(&p, shared.left / 2); /* The number of fields. */
    while (shared.left > 0) {
        put_text(&p, stream_next_text(&shared));
        stream_next_text(&shared); /* The header has only the field names. */
    }
    put_number(&p, 0); /* This ends the node's header. */
    for (list_pos at = first; count > 0; count--, at = stream_after(s, at))
        put_entry(&p, s, first, at);
    rdb_write_byte(&p.items, 0xFF); /* This ends the listpack. */

    rdb_write_length(w, sizeof(stream_id));
    write_raw_id(w, stream_id_at(s, first));
    rdb_write_length(w, LISTPACK_HEADER_BYTES + p.items.out.len);
    /* The listpack's header: its total size, and its number of items, where UINT16_MAX means unknown. */
    rdb_write_le(w, LISTPACK_HEADER_BYTES + p.items.out.len, 4);
    rdb_write_le(w, p.count < UINT16_MAX ? p.count : UINT16_MAX, 2);
    rdb_write_bytes(w, p.items.out.p, p.items.out.len);
    w->failed |= p.items.failed;
    fc_grow_reset(&p.items.out, 0);
}

/* Writes the entries in nodes. Their number comes first, so a first pass counts them. */
static void write_nodes(rdb_writer *w, const stream *s)
{
    uint64_t nodes = 0;
    for (list_pos at = stream_seek(s, STREAM_ID_MIN); skip_node(s, &at) > 0;)
        nodes++;
    rdb_write_length(w, nodes);
    for (list_pos at = stream_seek(s, STREAM_ID_MIN); nodes > 0 && !w->failed; nodes--) {
        list_pos first = at;
        write_node(w, s, first, skip_node(s, &at));
    }
}

/* --- groups ------------------------------------------------------------------------------------------------------- */

/* Writes a group's position, its pending entries, and its consumers with the IDs that each one owns. */
static void write_group(rdb_writer *w, const stream *s, const stream_group *g)
{
    stream_pending p;
    stream_consumer c;
    fc_slice name;
    write_id(w, g->last_id);
    rdb_write_length(w, (uint64_t)g->entries_read);
    rdb_write_length(w, g->pending);
    /* Consumer 0 selects the pending entries of the whole group. */
    for (stream_iter it = stream_pending_from(s, g, /*consumer=*/0, STREAM_ID_MIN); stream_next_pending(&it, &p);) {
        write_raw_id(w, p.id);
        rdb_write_le(w, p.delivered_ms, 8);
        rdb_write_length(w, p.deliveries);
    }
    rdb_write_length(w, stream_count_names(stream_consumers(s, g)));
    for (stream_iter consumers = stream_consumers(s, g); stream_next_consumer(&consumers, &name, &c);) {
        rdb_write_string(w, name);
        rdb_write_le(w, c.seen_ms, 8);
        rdb_write_length(w, c.pending);
        for (stream_iter it = stream_pending_from(s, g, c.number, STREAM_ID_MIN); stream_next_pending(&it, &p);)
            write_raw_id(w, p.id);
    }
}

void rdb_write_stream(rdb_writer *w, const void *value)
{
    const stream *s = value;
    stream_group g;
    fc_slice name;
    write_nodes(w, s);
    rdb_write_length(w, stream_count(s));
    write_id(w, stream_last(s));
    write_id(w, stream_first(s));
    write_id(w, s->counters.max_deleted);
    rdb_write_length(w, s->counters.added);
    rdb_write_length(w, stream_count_names(stream_groups(s)));
    for (stream_iter it = stream_groups(s); stream_next_group(&it, &name, &g);) {
        rdb_write_string(w, name);
        write_group(w, s, &g);
    }
}
