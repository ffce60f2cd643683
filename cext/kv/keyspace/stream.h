/* A stream: entries ordered by strictly increasing IDs.
 *
 * It is stored as a list (list.h) whose first item holds the last assigned ID, so that IDs are never reused. Each
 * further item is an entry. As in Redis, a stream without entries still exists. */
#ifndef FC_KV_KEYSPACE_STREAM_H
#define FC_KV_KEYSPACE_STREAM_H

#include "internal.h"
#include "list.h"

typedef struct stream_id {
    uint64_t ms, seq;
} stream_id;

#define STREAM_ID_MIN ((stream_id){0, 0})
#define STREAM_ID_MAX ((stream_id){UINT64_MAX, UINT64_MAX})

static inline int stream_compare(stream_id a, stream_id b)
{
    return a.ms != b.ms ? (a.ms > b.ms) - (a.ms < b.ms) : (a.seq > b.seq) - (a.seq < b.seq);
}
/* These functions increment or decrement an ID. They return false on overflow. */
bool stream_id_increment(stream_id *id);
bool stream_id_decrement(stream_id *id);
size_t stream_id_write(char out[FC_STREAM_ID_TEXT_MAX], stream_id id);

list *stream_new(void);
/* Deserializes a stream from a snapshot. Returns NULL if the data is corrupt. */
void *stream_read(const char *p, size_t n, const fc_hash_key *key);
static inline uint64_t stream_count(const list *l) { return l->count - 1; }
stream_id stream_last(const list *l);

/* Appends an entry. `texts` alternates fields and values. REQUIRES: `id` is greater than the last ID. */
void stream_add(list *l, stream_id id, const fc_slice *texts, uint32_t count);

/* Returns the position of the first entry whose ID is at least `id`, or the end of the list. */
list_pos stream_seek(const list *l, stream_id id);
bool stream_at_end(const list *l, list_pos where);
stream_id stream_id_at(const list *l, list_pos where);
/* Writes an entry as the reply [id, [field, value, ...]]. */
void stream_reply(const list *l, list_pos where, fc_resp_out *out);

#endif
