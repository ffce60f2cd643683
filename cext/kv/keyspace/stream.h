/* A stream: entries ordered by strictly increasing IDs, and consumer groups (stream_group.h).
 *
 * The entries are stored in a list (list.h) whose first item holds the last assigned ID, so that IDs are never reused.
 * As in Redis, a stream without entries still exists. */
#pragma once

#include "internal.h"
#include "list.h"

typedef struct stream_id {
    uint64_t ms, seq;
} stream_id;

#define STREAM_ID_MIN ((stream_id){0, 0})
#define STREAM_ID_MAX ((stream_id){UINT64_MAX, UINT64_MAX})

static inline int stream_compare(stream_id a, stream_id b)
{
    if (a.ms != b.ms)
        return a.ms > b.ms ? 1 : -1;
    return (a.seq > b.seq) - (a.seq < b.seq);
}
static inline bool stream_id_is_zero(stream_id id) { return id.ms == 0 && id.seq == 0; }
/* These functions increment or decrement an ID. They return false on overflow. */
bool stream_id_increment(stream_id *id);
bool stream_id_decrement(stream_id *id);
size_t stream_id_write(char out[FC_STREAM_ID_TEXT_MAX], stream_id id);

/* The counters from which the lag of a group is derived. They are not part of the serialized value, but of the key's
 * snapshot record. */
typedef struct stream_counters {
    uint64_t added;        /* Number of entries that were ever added. */
    stream_id max_deleted; /* The highest ID that XDEL removed. */
} stream_counters;

typedef struct stream {
    list *entries;
    list *groups; /* The records of stream_group.c. NULL until the first group is created. */
    stream_counters counters;
    bool groups_in_view; /* The running snapshot includes `groups`. */
} stream;

/* Returns an empty stream, which ks_stream_ops.free frees. */
stream *stream_new(void);
static inline uint64_t stream_count(const stream *s) { return s->entries->count - 1; }
stream_id stream_first(const stream *s); /* Returns the ID of the first entry, or 0-0 if there is none. */
stream_id stream_top(const stream *s);   /* Returns the ID of the last entry, or 0-0 if there is none. */
stream_id stream_last(const stream *s);  /* Returns the last assigned ID. */
/* REQUIRES: `id` is at least stream_top(s). */
void stream_set_last(stream *s, stream_id id);

/* Appends an entry. `texts` alternates fields and values. REQUIRES: `id` is greater than the last ID. */
void stream_add(stream *s, stream_id id, const fc_slice *texts, uint32_t count);

/* Returns the position in s->entries of the first entry whose ID is at least `id`, or the end of the list. */
list_pos stream_seek(const stream *s, stream_id id);
/* Stores the position of the entry `id` in *where. Returns false if there is no such entry. */
bool stream_find(const stream *s, stream_id id, list_pos *where);
bool stream_at_end(const stream *s, list_pos where);
static inline list_pos stream_after(const stream *s, list_pos where) { return list_after(s->entries, where); }
stream_id stream_id_at(const stream *s, list_pos where);

/* An iterator over the fields and values of an entry. Usage:
 * for (stream_texts t = stream_texts_at(s, where); t.left > 0;) use(stream_next_text(&t)); */
typedef struct stream_texts {
    const char *p, *end;
    uint64_t left;
} stream_texts;
stream_texts stream_texts_at(const stream *s, list_pos where);
fc_slice stream_next_text(stream_texts *t);

void stream_reply_id(stream_id id, fc_resp_out *out);
/* Writes an entry as the reply [id, [field, value, ...]]. */
void stream_reply(const stream *s, list_pos where, fc_resp_out *out);

#define STREAM_COUNTERS_BYTES 24u
/* These functions serialize and parse the counters. They return the end, or NULL if the input is too short. */
char *stream_write_counters(const stream *s, char out[STREAM_COUNTERS_BYTES]);
const char *stream_read_counters(stream_counters *counters, const char *p, const char *end);

/* --- sorted lists, whose first item is a header that is never compared -------------------------------------------- */

/* Returns the position of the first item after the header for which `is_before` is false, or the end of the list. */
list_pos stream_search(const list *l, bool (*is_before)(fc_slice item, const void *bound), const void *bound);
bool stream_list_ends_at(const list *l, list_pos where);
