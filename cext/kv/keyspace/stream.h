/* stream.h - entries in the order of their IDs, which only grow.
 *
 * A stream is a list (list.h): its first item is the last ID that was given, so that none is given twice, and each
 * further item is an entry. So a stream that has lost all its entries is still there, as in Redis.
 */
#ifndef FC_KV_KEYSPACE_STREAM_H
#define FC_KV_KEYSPACE_STREAM_H

#include "internal.h"
#include "list.h"

typedef struct stream_id {
    uint64_t ms, seq;
} stream_id;

#define STREAM_ID_MIN ((stream_id){0, 0})
#define STREAM_ID_MAX ((stream_id){UINT64_MAX, UINT64_MAX})
#define STREAM_ID_TEXT_MAX FC_STREAM_ID_TEXT_MAX

static inline int stream_compare(stream_id a, stream_id b)
{
    return a.ms != b.ms ? (a.ms > b.ms) - (a.ms < b.ms) : (a.seq > b.seq) - (a.seq < b.seq);
}
/* The next one, or the one before. False: there is none. */
bool stream_id_up(stream_id *id);
bool stream_id_down(stream_id *id);
size_t stream_id_write(char out[STREAM_ID_TEXT_MAX], stream_id id);

list *stream_new(void);
void *stream_read(const char *p, size_t n, const fc_hash_key *key); /* collection_ops */
static inline uint64_t stream_count(const list *l) { return l->count - 1; }
stream_id stream_last(const list *l);

/* REQUIRES: id is greater than the last one. `texts`: fields and values by turns. */
void stream_add(list *l, stream_id id, const fc_slice *texts, uint32_t count);

/* The first entry with this ID or a greater one; or the end, which is also where a walk by list_after comes to. */
list_place stream_seek(const list *l, stream_id id);
bool stream_at_end(const list *l, list_place where);
stream_id stream_id_at(const list *l, list_place where);
/* [id, [field, value, ...]] */
void stream_say(const list *l, list_place where, fc_resp_out *out);

#endif
