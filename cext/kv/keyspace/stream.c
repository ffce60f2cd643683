#include "stream.h"
#include "fc/base/event.h"
#include "fc/base/text.h"

#define ID_BYTES 16u

bool stream_id_increment(stream_id *id)
{
    if (id->seq == UINT64_MAX && id->ms == UINT64_MAX)
        return false;
    id->ms += id->seq == UINT64_MAX;
    id->seq++;
    return true;
}

bool stream_id_decrement(stream_id *id)
{
    if (id->seq == 0 && id->ms == 0)
        return false;
    id->ms -= id->seq == 0;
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

list *stream_new(void)
{
    static const char zero[ID_BYTES];
    list *l = list_new();
    list_push(l, true, (fc_slice){zero, ID_BYTES});
    return l;
}

stream_id stream_last(const list *l) { return id_of(list_end(l, false)); }

void stream_add(list *l, stream_id id, const fc_slice *texts, uint32_t count)
{
    char head[ID_BYTES + FC_VARINT64_MAX];
    fc_grow item;
    fc_grow_init(&item, SIZE_MAX);
    put_id(head, id);
    bool ok = fc_grow_add(&item, head, (size_t)(fc_put_varint(head + ID_BYTES, count) - head));
    for (uint32_t i = 0; i < count; i++)
        ok = ok && write_text(&item, texts[i]);
    if (!ok)
        fc_out_of_memory(0);
    list_set(l, list_seek(l, 0), (fc_slice){head, ID_BYTES});
    list_push(l, true, (fc_slice){item.p, item.len});
    fc_grow_reset(&item, 0);
}

static bool is_valid(fc_slice item)
{
    uint64_t count;
    const char *end = item.p + item.n, *p = item.n > ID_BYTES ? fc_get_varint(item.p + ID_BYTES, end, &count) : NULL;
    fc_slice text;
    for (; p != NULL && count > 0; count--)
        p = fc_get_slice(p, end, &text);
    return p == end;
}

/* Checks that all items are well-formed and that IDs increase without exceeding the stream's last ID. */
static bool is_stream(const list *l)
{
    stream_id before = STREAM_ID_MIN;
    if (list_end(l, false).n != ID_BYTES)
        return false;
    for (list_pos at = list_after(l, list_seek(l, 0)); !stream_at_end(l, at); at = list_after(l, at)) {
        if (!is_valid(list_get(l, at)) || stream_compare(before, stream_id_at(l, at)) >= 0)
            return false;
        before = stream_id_at(l, at);
    }
    return stream_compare(before, stream_last(l)) <= 0;
}

void *stream_read(const char *p, size_t n, const fc_hash_key *key)
{
    list *l = ks_list_ops.read(p, n, key);
    if (l == NULL || is_stream(l))
        return l;
    while (!ks_list_ops.free(l, UINT32_MAX))
        ;
    return NULL;
}

/* --- positions ---------------------------------------------------------------------------------------------------- */

static const pack *pack_of(const list *l, uint32_t i) { return l->packs[l->first + i]; }

bool stream_at_end(const list *l, list_pos where)
{
    return where.pack + 1 >= l->used && where.at == pack_of(l, l->used - 1)->end;
}

stream_id stream_id_at(const list *l, list_pos where) { return id_of(list_get(l, where)); }

/* Binary-searches for the last list node that starts with an ID below `id`, then scans forward. Node 0 starts with the
 * stream's header instead of an entry, and is never compared. */
list_pos stream_seek(const list *l, stream_id id)
{
    uint32_t low = 0, high = l->used - 1;
    while (low < high) {
        uint32_t middle = low + (high - low + 1) / 2;
        if (stream_compare(id_of(pack_get(pack_of(l, middle), pack_of(l, middle)->begin, NULL)), id) < 0)
            low = middle;
        else
            high = middle - 1;
    }
    list_pos at = {low, pack_of(l, low)->begin};
    if (low == 0)
        at = list_after(l, at);
    while (!stream_at_end(l, at) && stream_compare(stream_id_at(l, at), id) < 0)
        at = list_after(l, at);
    return at;
}

void stream_reply(const list *l, list_pos where, fc_resp_out *out)
{
    fc_slice item = list_get(l, where), text = {NULL, 0};
    const char *end = item.p + item.n;
    char id[FC_STREAM_ID_TEXT_MAX];
    uint64_t count = 0;
    const char *p = fc_get_varint(item.p + ID_BYTES, end, &count);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
    fc_resp_put_blob(out, id, stream_id_write(id, id_of(item)));
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
    for (; count > 0; count--) {
        p = fc_get_slice(p, end, &text);
        fc_resp_put_blob(out, text.p, text.n);
    }
}
