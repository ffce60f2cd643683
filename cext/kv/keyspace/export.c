/* Exports a keyspace as Redis commands. Any Redis-compatible server can import them, regardless of its sharding or our
 * internal encodings. */
#include <inttypes.h>
#include <stdio.h>

#include "dict.h"
#include "entry.h"
#include "fc/base/event.h"
#include "list.h"
#include "stream_group.h"
#include "zset.h"

#define COMMAND_BYTES (64u << 10) /* A new command starts once the current one, less its key, reaches this size. */
#define STRING_STEP (1u << 20)    /* Longer strings are split to stay within request size limits. */

typedef struct writer {
    fc_keyspace_command_fn command;
    void *owner;
    uint8_t db;
    fc_slice key;
    const char *name; /* Name of the command being built. */
    fc_resp_out args;
    uint32_t argc;
} writer;

static void add(writer *w, fc_slice text)
{
    fc_resp_put_blob(&w->args, text.p, text.n);
    w->argc++;
}

static void add_word(writer *w, const char *word) { add(w, (fc_slice){word, strlen(word)}); }

static void add_number(writer *w, uint64_t number)
{
    char text[24];
    snprintf(text, sizeof text, "%" PRIu64, number < INT64_MAX ? number : INT64_MAX);
    add_word(w, text);
}

static void add_id(writer *w, stream_id id)
{
    stream_reply_id(id, &w->args);
    w->argc++;
}

/* Starts a command whose key follows `subcommand`, or its name if `subcommand` is NULL. */
static void begin_subcommand(writer *w, const char *name, const char *subcommand)
{
    w->name = name;
    w->args.n = w->argc = 0;
    add_word(w, name);
    if (subcommand)
        add_word(w, subcommand);
    add(w, w->key);
}

static void begin(writer *w, const char *name) { begin_subcommand(w, name, NULL); }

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
    zset_item field;
    for (zset_iter walk = d->deadlines ? zset_from(d->deadlines, 0, false) : (zset_iter){0};
         zset_next(&walk, &field);) {
        begin(w, "HPEXPIREAT");
        add_number(w, (uint64_t)field.score);
        add_word(w, "FIELDS");
        add_word(w, "1");
        add(w, field.name);
        end(w);
    }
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

/* Replaces the stream's entries with a placeholder. */
static void export_placeholder(writer *w, stream_id id)
{
    begin(w, "XADD");
    add_word(w, "MAXLEN");
    add_word(w, "1");
    add_id(w, id);
    add_word(w, "");
    add_word(w, "");
    end(w);
}

/* Removes the placeholder, and allows any ID to be added again. */
static void export_reset(writer *w)
{
    begin(w, "XTRIM");
    add_word(w, "MAXLEN");
    add_word(w, "0");
    end(w);
    begin(w, "XSETID");
    add_id(w, STREAM_ID_MIN);
    end(w);
}

/* Only an entry that exists can be claimed, but a pending entry may have been deleted. So groups are exported while the
 * stream is still empty, and each pending entry claims a placeholder. */
static void export_group(writer *w, const stream *s, const stream_group *g, fc_slice name)
{
    fc_slice consumer;
    stream_consumer c;
    stream_pending p;
    begin_subcommand(w, "XGROUP", "CREATE");
    add(w, name);
    add_id(w, g->last_id);
    add_word(w, "MKSTREAM");
    if (g->entries_read >= 0) {
        add_word(w, "ENTRIESREAD");
        add_number(w, (uint64_t)g->entries_read);
    }
    end(w);
    for (stream_iter it = stream_consumers(s, g); stream_next_consumer(&it, &consumer, &c);) {
        begin_subcommand(w, "XGROUP", "CREATECONSUMER");
        add(w, name);
        add(w, consumer);
        end(w);
    }
    for (stream_iter it = stream_pending_from(s, g, 0, (stream_id){0, 1}); stream_next_pending(&it, &p);) {
        export_placeholder(w, p.id);
        begin(w, "XCLAIM");
        add(w, name);
        add(w, stream_consumer_name(s, g, p.consumer));
        add_word(w, "0");
        add_id(w, p.id);
        add_word(w, "TIME");
        add_number(w, p.delivered_ms);
        add_word(w, "RETRYCOUNT");
        add_number(w, p.deliveries);
        add_word(w, "FORCE");
        add_word(w, "JUSTID");
        end(w);
    }
    if (g->pending > 0)
        export_reset(w);
}

static void export_stream(writer *w, const stream *s)
{
    fc_slice name;
    stream_group g;
    if (stream_count(s) == 0) { /* Create the key. */
        export_placeholder(w, STREAM_ID_MAX);
        export_reset(w);
    }
    for (stream_iter it = stream_groups(s); stream_next_group(&it, &name, &g);)
        export_group(w, s, &g, name);
    for (list_pos at = stream_seek(s, STREAM_ID_MIN); !stream_at_end(s, at); at = stream_after(s, at)) {
        begin(w, "XADD");
        add_id(w, stream_id_at(s, at));
        for (stream_texts t = stream_texts_at(s, at); t.left > 0;)
            add(w, stream_next_text(&t));
        end(w);
    }
    /* The last ID is set separately, because it may be lower than MAXDELETEDID allows. */
    begin(w, "XSETID");
    add_id(w, STREAM_ID_MAX);
    add_word(w, "ENTRIESADDED");
    add_number(w, s->counters.added > stream_count(s) ? s->counters.added : stream_count(s));
    add_word(w, "MAXDELETEDID");
    add_id(w, s->counters.max_deleted);
    end(w);
    begin(w, "XSETID");
    add_id(w, stream_last(s));
    end(w);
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
    begin(w, "PEXPIREAT");
    add_number(w, at_ms);
    end(w);
}

static void export_table(writer *w, fc_keyspace *k)
{
    const table *t = k->tables[w->db];
    uint64_t at = 0;
    do {
        for (const bucket *b = table_bucket_at(t, at, &at); b != NULL; b = b->next)
            for (uint32_t i = 0; i < b->used; i++) {
                entry *e = b->slot[i];
                ks_expand(k, e);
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
    writer w = {.command = command, .owner = owner, .args = fc_resp_out_growing(SIZE_MAX / 2, 2)};
    FOR_DATABASES (k, db) {
        w.db = db;
        export_table(&w, k);
        ks_flush_database(k, db);
    }
    fc_resp_out_free(&w.args);
    while (ks_lazy_free_step(k, UINT32_MAX / 2))
        ;
}
