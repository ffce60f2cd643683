#include "stream.h"

#include <stdlib.h>

#include "fc/base/event.h"
#include "fc/base/text.h"
#include "stream_group.h"
#include "undo.h"

#define ID_BYTES 16u

bool stream_id_increment(stream_id *id)
{
    if (id->seq == UINT64_MAX && id->ms == UINT64_MAX)
        return false;
    if (id->seq == UINT64_MAX)
        id->ms++;
    /* After a carry into the milliseconds, this wraps to 0. */
    id->seq++;
    return true;
}

bool stream_id_decrement(stream_id *id)
{
    if (id->seq == 0 && id->ms == 0)
        return false;
    if (id->seq == 0)
        id->ms--;
    /* After a borrow from the milliseconds, this wraps to UINT64_MAX. */
    id->seq--;
    return true;
}

size_t stream_id_write(char out[FC_STREAM_ID_TEXT_MAX], stream_id id)
{
    fc_text text = fc_text_at(out, FC_STREAM_ID_TEXT_MAX);
    fc_text_u64(&text, id.ms);
    FC_TEXT_LIT(&text, "-");
    fc_text_u64(&text, id.seq);
    return fc_text_len(&text);
}

/* --- encoding of an entry: its ID, the number of fields and values, and those strings ----------------------------- */

static stream_id id_of(fc_slice item) { return (stream_id){fc_get64(item.p), fc_get64(item.p + 8)}; }

static void put_id(char out[ID_BYTES], stream_id id)
{
    fc_put64(out, id.ms);
    fc_put64(out + 8, id.seq);
}

static stream *stream_of(list *entries, list *groups, stream_counters counters)
{
    stream *s = ks_malloc(sizeof *s);
    *s = (stream){.entries = entries, .groups = groups, .counters = counters};
    return s;
}

stream *stream_new(void)
{
    static const char zero[ID_BYTES];
    list *l = list_new();
    list_push(l, /*back=*/true, (fc_slice){zero, ID_BYTES});
    return stream_of(l, NULL, (stream_counters){0});
}

stream_id stream_first(const stream *s)
{
    if (stream_count(s) == 0)
        return STREAM_ID_MIN;
    list_pos header = list_seek(s->entries, 0);
    return stream_id_at(s, stream_after(s, header));
}

stream_id stream_top(const stream *s)
{
    return stream_count(s) ? id_of(list_end(s->entries, /*back=*/true)) : STREAM_ID_MIN;
}

stream_id stream_last(const stream *s) { return id_of(list_end(s->entries, /*back=*/false)); }

void stream_set_last(stream *s, stream_id id)
{
    char header[ID_BYTES];
    put_id(header, id);
    list_set(s->entries, list_seek(s->entries, 0), (fc_slice){header, ID_BYTES});
}

/* Appends an entry as one list item: its ID, the number of strings, and each string after its length. */
void stream_add(stream *s, stream_id id, const fc_slice *texts, uint32_t count)
{
    char head[ID_BYTES + FC_VARINT64_MAX];
    fc_grow item;
    fc_grow_init(&item, SIZE_MAX);
    put_id(head, id);
    char *head_end = fc_put_varint(head + ID_BYTES, count);
    bool ok = fc_grow_add(&item, head, (size_t)(head_end - head));
    for (uint32_t i = 0; i < count; i++)
        ok = ok && write_text(&item, texts[i]);
    if (!ok)
        fc_out_of_memory(0);
    stream_set_last(s, id);
    list_push(s->entries, /*back=*/true, (fc_slice){item.p, item.len});
    s->counters.added++;
    fc_grow_reset(&item, 0);
}

stream_texts stream_texts_at(const stream *s, list_pos where)
{
    fc_slice item = list_get(s->entries, where);
    stream_texts t = {.end = item.p + item.n};
    t.p = fc_get_varint(item.p + ID_BYTES, t.end, &t.left);
    return t;
}

fc_slice stream_next_text(stream_texts *t)
{
    fc_slice text = {NULL, 0};
    t->p = fc_get_slice(t->p, t->end, &text);
    t->left--;
    return text;
}

void stream_reply_id(stream_id id, fc_resp_out *out)
{
    char text[FC_STREAM_ID_TEXT_MAX];
    fc_resp_put_blob(out, text, stream_id_write(text, id));
}

void stream_reply(const stream *s, list_pos where, fc_resp_out *out)
{
    stream_texts t = stream_texts_at(s, where);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
    stream_reply_id(stream_id_at(s, where), out);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, t.left);
    while (t.left > 0 && !out->failed) {
        fc_slice text = stream_next_text(&t);
        fc_resp_put_blob(out, text.p, text.n);
    }
}

/* --- positions ---------------------------------------------------------------------------------------------------- */

static const pack *pack_of(const list *l, uint32_t i) { return l->packs[l->first + i]; }

bool stream_list_ends_at(const list *l, list_pos where)
{
    return where.pack + 1 >= l->used && where.at == pack_of(l, l->used - 1)->end;
}

/* Binary-searches for the last list node that starts before the bound, then scans forward. */
list_pos stream_search(const list *l, bool (*is_before)(fc_slice item, const void *bound), const void *bound)
{
    uint32_t low = 0;
    uint32_t high = l->used - 1;
    while (low < high) {
        uint32_t middle = low + (high - low + 1) / 2;
        const pack *node = pack_of(l, middle);
        if (is_before(pack_get(node, node->begin, NULL), bound))
            low = middle;
        else
            high = middle - 1;
    }
    /* Skip the node's first item, which is either the list's header or before the bound. */
    list_pos at = list_after(l, (list_pos){low, pack_of(l, low)->begin});
    while (!stream_list_ends_at(l, at) && is_before(list_get(l, at), bound))
        at = list_after(l, at);
    return at;
}

bool stream_at_end(const stream *s, list_pos where) { return stream_list_ends_at(s->entries, where); }

stream_id stream_id_at(const stream *s, list_pos where) { return id_of(list_get(s->entries, where)); }

static bool has_lower_id(fc_slice item, const void *id)
{
    return stream_compare(id_of(item), *(const stream_id *)id) < 0;
}

list_pos stream_seek(const stream *s, stream_id id) { return stream_search(s->entries, has_lower_id, &id); }

bool stream_find(const stream *s, stream_id id, list_pos *where)
{
    *where = stream_seek(s, id);
    return !stream_at_end(s, *where) && stream_compare(stream_id_at(s, *where), id) == 0;
}

/* --- collection_ops ----------------------------------------------------------------------------------------------- */

/* Frees part of a list, and sets *l to NULL once it is gone. */
static bool free_part(list **l, uint32_t items)
{
    if (*l != NULL && ks_list_ops.free(*l, items))
        *l = NULL;
    return *l == NULL;
}

static bool free_stream(void *value, uint32_t items)
{
    stream *s = value;
    if (!free_part(&s->entries, items) || !free_part(&s->groups, items))
        return false;
    free(s);
    return true;
}

static uint64_t bytes_of_stream(const void *value)
{
    const stream *s = value;
    return ks_list_ops.bytes(s->entries) + (s->groups ? ks_list_ops.bytes(s->groups) : 0);
}

static uint64_t footprint_of_stream(const void *value)
{
    const stream *s = value;
    return ks_chunk_size(sizeof *s) + ks_list_ops.footprint(s->entries) +
           (s->groups ? ks_list_ops.footprint(s->groups) : 0);
}

static void *clone_stream(const void *value)
{
    const stream *s = value;
    return stream_of(ks_list_ops.clone(s->entries), s->groups ? ks_list_ops.clone(s->groups) : NULL, s->counters);
}

/* Restores the counters that track_stream saved. The lists of entries and groups have undo records of their own. */
static void undo_track(const undo_record *r)
{
    stream *s = r->target;
    stream *before = r->old;
    if (before->groups == NULL) { /* The trial may have created the first group. */
        while (!free_part(&s->groups, /*items=*/UINT32_MAX))
            ;
    }
    s->counters = before->counters;
    free(before);
}

/* Starts recording the stream's changes in the undo log, and saves a shallow copy of it for the rollback. */
static void track_stream(void *value)
{
    stream *s = value;
    undo_add((undo_record){undo_track, s, stream_of(s->entries, s->groups, s->counters), 0}, sizeof *s);
    ks_list_ops.track(s->entries);
    if (s->groups)
        ks_list_ops.track(s->groups);
}

/* Serializes the nodes of the entries, followed by those of the groups. The latter start with an empty item. */
static int write_stream(const void *value, fc_grow *out)
{
    const stream *s = value;
    int error = ks_list_ops.write(s->entries, out);
    if (error != 0 || s->groups == NULL)
        return error;
    return ks_list_ops.write(s->groups, out);
}

static void begin_view(void *value)
{
    stream *s = value;
    ks_list_ops.view_begin(s->entries);
    s->groups_in_view = s->groups != NULL;
    if (s->groups_in_view)
        ks_list_ops.view_begin(s->groups);
}

/* Writes the next part of the entries, and then of the groups. Returns 1 if more remains, 0 when done, or -1 on
 * failure. */
static int write_view(void *value, size_t bytes, fc_grow *out)
{
    stream *s = value;
    int more = ks_list_ops.view_write(s->entries, bytes, out);
    if (more != 0 || !s->groups_in_view)
        return more;
    return ks_list_ops.view_write(s->groups, bytes, out);
}

static void end_view(void *value)
{
    stream *s = value;
    ks_list_ops.view_end(s->entries);
    if (s->groups_in_view)
        ks_list_ops.view_end(s->groups);
}

/* Returns whether a list item consists of an ID, a count and exactly that many length-prefixed strings. */
static bool is_entry(fc_slice item)
{
    if (item.n <= ID_BYTES)
        return false;
    uint64_t count;
    const char *end = item.p + item.n;
    const char *p = fc_get_varint(item.p + ID_BYTES, end, &count);
    fc_slice text;
    for (; p != NULL && count > 0; count--)
        p = fc_get_slice(p, end, &text);
    return p == end;
}

/* Checks that all entries are well-formed and that IDs increase without exceeding the stream's last ID. */
static bool entries_are_valid(const stream *s)
{
    stream_id previous_id = STREAM_ID_MIN;
    fc_slice header = list_end(s->entries, /*back=*/false); /* The first item holds only the last ID. */
    if (header.n != ID_BYTES)
        return false;
    for (list_pos at = stream_after(s, list_seek(s->entries, 0)); !stream_at_end(s, at); at = stream_after(s, at)) {
        if (!is_entry(list_get(s->entries, at)) || stream_compare(previous_id, stream_id_at(s, at)) >= 0)
            return false;
        previous_id = stream_id_at(s, at);
    }
    return stream_compare(previous_id, stream_last(s)) <= 0;
}

/* Returns where the groups start in a serialized stream, or `end` if it has none or is corrupt. */
static const char *find_groups(const char *p, const char *end)
{
    while (p < end) {
        const char *begin = p;
        pack *node = pack_read(&p, end);
        if (node == NULL)
            break;
        /* Only the header of the groups is an empty item. */
        bool found = node->count > 0 && pack_get(node, node->begin, NULL).n == 0;
        free(node);
        if (found)
            return begin;
    }
    return end;
}

/* Loads the output of write_stream: the entries, and then any groups. Returns NULL if the data is corrupt. */
static void *read_stream(const char *p, size_t n, const fc_hash_key *key)
{
    const char *end = p + n;
    const char *groups = find_groups(p, end);
    bool has_groups = groups < end;
    stream *s = stream_of(ks_list_ops.read(p, (size_t)(groups - p), key), NULL, (stream_counters){0});
    if (has_groups)
        s->groups = ks_list_ops.read(groups, (size_t)(end - groups), key);
    bool is_valid = s->entries && entries_are_valid(s);
    if (is_valid && has_groups)
        is_valid = s->groups && stream_groups_are_valid(s);
    if (is_valid)
        return s;
    while (!free_stream(s, /*items=*/UINT32_MAX))
        ;
    return NULL;
}

char *stream_write_counters(const stream *s, char out[STREAM_COUNTERS_BYTES])
{
    put_id(out, s->counters.max_deleted);
    fc_put64(out + ID_BYTES, s->counters.added);
    return out + STREAM_COUNTERS_BYTES;
}

const char *stream_read_counters(stream_counters *counters, const char *p, const char *end)
{
    if (end - p < (ptrdiff_t)STREAM_COUNTERS_BYTES)
        return NULL;
    *counters = (stream_counters){.max_deleted = id_of((fc_slice){p, ID_BYTES}), .added = fc_get64(p + ID_BYTES)};
    return p + STREAM_COUNTERS_BYTES;
}

static const char *encoding_of_stream(const void *value) { return "stream"; }

const collection_ops ks_stream_ops = {
    .free = free_stream,
    .bytes = bytes_of_stream,
    .footprint = footprint_of_stream,
    .clone = clone_stream,
    .track = track_stream,
    .write = write_stream,
    .view_begin = begin_view,
    .view_write = write_view,
    .view_end = end_view,
    .read = read_stream,
    .encoding = encoding_of_stream,
};
