/* Exports a keyspace as Redis commands. Any Redis-compatible server can import them, regardless of its sharding or our
 * internal encodings. */
#include <stdio.h>
#include <stdlib.h>

#include "dict.h"
#include "entry.h"
#include "fc/base/event.h"
#include "list.h"
#include "stream.h"
#include "zset.h"

#define COMMAND_BYTES (64u << 10) /* A new command starts once the current one, less its key, reaches this size. */
#define STRING_STEP (1u << 20)    /* Longer strings are split to stay within request size limits. */

typedef struct writer {
    fc_keyspace_command_fn command;
    void *owner;
    uint8_t db;
    fc_slice key;
    const char *name; /* Name of the command being built. */
    fc_resp_out args, scratch;
    uint32_t argc;
} writer;

static void add(writer *w, fc_slice text)
{
    fc_resp_put_blob(&w->args, text.p, text.n);
    w->argc++;
}

static void add_word(writer *w, const char *word) { add(w, (fc_slice){word, strlen(word)}); }

static void begin(writer *w, const char *name)
{
    w->name = name;
    w->args.n = w->argc = 0;
    add_word(w, name);
    add(w, w->key);
}

static void end(writer *w)
{
    if (w->args.failed)
        fc_out_of_memory(0);
    w->command(w->owner, w->db, w->key, w->argc, (fc_slice){w->args.p, w->args.n});
}

/* Starts a new command if the current one is full. Call it between items. */
static void flush_if_full(writer *w)
{
    if (w->args.n < w->key.n + COMMAND_BYTES)
        return;
    end(w);
    begin(w, w->name);
}

/* --- by type ------------------------------------------------------------------------------------------------------ */

static void export_string(writer *w, fc_slice text)
{
    const char *name = "SET";
    do {
        size_t n = text.n < STRING_STEP ? text.n : STRING_STEP;
        begin(w, name);
        add(w, (fc_slice){text.p, n});
        end(w);
        text = (fc_slice){text.p + n, text.n - n};
        name = "APPEND";
    } while (text.n);
}

static void export_list(writer *w, const list *l)
{
    list_pos at = list_seek(l, 0);
    begin(w, "RPUSH");
    for (uint64_t i = 0; i < l->count; i++, at = list_after(l, at)) {
        flush_if_full(w);
        add(w, list_get(l, at));
    }
    end(w);
}

static void export_dict(writer *w, const dict *d)
{
    dict_item item;
    begin(w, d->has_values ? "HSET" : "SADD");
    for (dict_iter walk = {0}; dict_next(d, &walk, &item);) {
        flush_if_full(w);
        add(w, item.name);
        if (d->has_values)
            add(w, item.value);
    }
    end(w);
}

static void export_zset(writer *w, const zset *z)
{
    zset_item item;
    begin(w, "ZADD");
    for (zset_iter walk = zset_from(z, 0, false); zset_next(&walk, &item);) {
        flush_if_full(w);
        fc_resp_put_double(&w->args, item.score);
        w->argc++;
        add(w, item.name);
    }
    end(w);
}

static const char *after_line(const char *p) { return strchr(p, '\n') + 1; }

/* Builds an XADD from the entry's XRANGE encoding: [id, [field, value, ...]]. */
static void export_stream_entry(writer *w, const list *l, list_pos at)
{
    w->scratch.n = 0;
    stream_reply(l, at, &w->scratch);
    fc_resp_put_raw(&w->scratch, "", 1);
    if (w->scratch.failed)
        fc_out_of_memory(0);
    const char *id = after_line(w->scratch.p), *fields = after_line(after_line(id)), *first = after_line(fields);
    begin(w, "XADD");
    fc_resp_put_raw(&w->args, id, (size_t)(fields - id));
    fc_resp_put_raw(&w->args, first, (size_t)(w->scratch.p + w->scratch.n - 1 - first));
    w->argc += 1 + (uint32_t)strtoul(fields + 1, NULL, 10);
    end(w);
}

/* Emits XADD and XDEL of a dummy entry with the ID `last`. This restores the last ID of a stream whose newest entry was
 * deleted, so that the ID is never reused. */
static void export_last_id(writer *w, stream_id last)
{
    char text[FC_STREAM_ID_TEXT_MAX];
    fc_slice id = {text, stream_id_write(text, last)};
    begin(w, "XADD");
    add(w, id);
    add_word(w, "");
    add_word(w, "");
    end(w);
    begin(w, "XDEL");
    add(w, id);
    end(w);
}

static void export_stream(writer *w, const list *l)
{
    stream_id id = STREAM_ID_MIN, last = stream_last(l);
    for (list_pos at = stream_seek(l, STREAM_ID_MIN); !stream_at_end(l, at); at = list_after(l, at)) {
        id = stream_id_at(l, at);
        export_stream_entry(w, l, at);
    }
    if (stream_compare(id, last) < 0)
        export_last_id(w, last);
}

static void export_value(writer *w, const entry *e)
{
    /* DEL makes the import idempotent: a snapshot may repeat a key, and an import may be restarted. */
    if (e->type != KV_STRING) {
        begin(w, "DEL");
        end(w);
    }
    switch ((kv_type)e->type) {
    case KV_STRING:
        export_string(w, string_of(e));
        break;
    case KV_LIST:
        export_list(w, e->value);
        break;
    case KV_SET:
    case KV_HASH:
        export_dict(w, e->value);
        break;
    case KV_ZSET:
        export_zset(w, e->value);
        break;
    case KV_STREAM:
        export_stream(w, e->value);
        break;
    case KV_TYPES:
        break;
    }
}

static void export_expiry(writer *w, uint64_t at_ms)
{
    char text[24];
    begin(w, "PEXPIREAT");
    snprintf(text, sizeof text, "%llu", (unsigned long long)at_ms);
    add_word(w, text);
    end(w);
}

static void export_table(writer *w, const table *t)
{
    uint64_t at = 0;
    do {
        for (const bucket *b = table_bucket_at(t, at, &at); b != NULL; b = b->next)
            for (uint32_t i = 0; i < b->used; i++) {
                const entry *e = b->slot[i];
                w->key = entry_key(e);
                export_value(w, e);
                if (e->flags & EXPIRES)
                    export_expiry(w, entry_expires(e));
            }
    } while (at);
}

/* --- public interface --------------------------------------------------------------------------------------------- */

void fc_keyspace_export(fc_keyspace *k, fc_keyspace_command_fn command, void *owner)
{
    writer w = {.command = command,
                .owner = owner,
                .args = fc_resp_out_growing(SIZE_MAX / 2, 2),
                .scratch = fc_resp_out_growing(SIZE_MAX / 2, 2)};
    FOR_DATABASES (k, db) {
        w.db = db;
        export_table(&w, k->tables[db]);
        ks_flush_database(k, db);
    }
    fc_resp_out_free(&w.args);
    fc_resp_out_free(&w.scratch);
    while (ks_lazy_free_step(k, UINT32_MAX / 2))
        ;
}
