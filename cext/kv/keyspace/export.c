/* Takes a keyspace apart into the commands that make it again, in any store that speaks the protocol: so keys go where
 * they belong there, and what they are made of here stays our own affair. */
#include <stdio.h>
#include <stdlib.h>

#include "dict.h"
#include "entry.h"
#include "fc/base/event.h"
#include "list.h"
#include "stream.h"
#include "zset.h"

#define COMMAND_BYTES (64u << 10) /* a command that has so many gets no further item */
#define STRING_STEP (1u << 20)    /* longer strings come in parts: requests are bounded */

typedef struct writer {
    fc_keyspace_command_fn command;
    void *owner;
    fc_slice key;
    const char *name; /* of the command that is under way */
    fc_resp_out args, said;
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
    w->command(w->owner, w->key, w->argc, (fc_slice){w->args.p, w->args.n});
}

/* Between two items. */
static void go_on(writer *w)
{
    if (w->args.n < COMMAND_BYTES)
        return;
    end(w);
    begin(w, w->name);
}

static void end_items(writer *w)
{
    if (w->argc > 2)
        end(w);
}

/* --- by type ------------------------------------------------------------------------------------------------------ */

static void unload_string(writer *w, fc_slice text)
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

static void unload_list(writer *w, const list *l)
{
    list_place at = list_seek(l, 0);
    begin(w, "RPUSH");
    for (uint64_t i = 0; i < l->count; i++, at = list_after(l, at)) {
        go_on(w);
        add(w, list_get(l, at));
    }
    end_items(w);
}

static void unload_dict(writer *w, const dict *d)
{
    dict_item item;
    begin(w, d->valued ? "HSET" : "SADD");
    for (dict_walk walk = {0}; dict_next(d, &walk, &item);) {
        go_on(w);
        add(w, item.name);
        if (d->valued)
            add(w, item.value);
    }
    end_items(w);
}

static void unload_zset(writer *w, const zset *z)
{
    zset_item item;
    begin(w, "ZADD");
    for (zset_walk walk = zset_from(z, 0, false); zset_next(&walk, &item);) {
        go_on(w);
        fc_resp_put_double(&w->args, item.score);
        w->argc++;
        add(w, item.name);
    }
    end_items(w);
}

static const char *after_line(const char *p) { return strchr(p, '\n') + 1; }

/* What XRANGE says of it: an array of the ID, a line and one of text, and of an array of fields and values. */
static void unload_stream_entry(writer *w, const list *l, list_place at)
{
    w->said.n = 0;
    stream_say(l, at, &w->said);
    fc_resp_put_raw(&w->said, "", 1);
    if (w->said.failed)
        fc_out_of_memory(0);
    const char *id = after_line(w->said.p), *fields = after_line(after_line(id)), *first = after_line(fields);
    begin(w, "XADD");
    fc_resp_put_raw(&w->args, id, (size_t)(fields - id));
    fc_resp_put_raw(&w->args, first, (size_t)(w->said.p + w->said.n - 1 - first));
    w->argc += 1 + (uint32_t)strtoul(fields + 1, NULL, 10);
    end(w);
}

/* The last ID that was given counts also when its entry is gone: none is given twice. */
static void unload_last_id(writer *w, stream_id last)
{
    char text[STREAM_ID_TEXT_MAX];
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

static void unload_stream(writer *w, const list *l)
{
    stream_id id = STREAM_ID_MIN, last = stream_last(l);
    for (list_place at = stream_seek(l, STREAM_ID_MIN); !stream_at_end(l, at); at = list_after(l, at)) {
        id = stream_id_at(l, at);
        unload_stream_entry(w, l, at);
    }
    if (stream_compare(id, last) < 0)
        unload_last_id(w, last);
}

static void unload_value(writer *w, const entry *e)
{
    if (e->type != KV_STRING) { /* a copy may have a key twice, and who was interrupted begins again */
        begin(w, "DEL");
        end(w);
    }
    switch ((kv_type)e->type) {
    case KV_STRING:
        unload_string(w, string_of(e));
        break;
    case KV_LIST:
        unload_list(w, e->value);
        break;
    case KV_SET:
    case KV_HASH:
        unload_dict(w, e->value);
        break;
    case KV_ZSET:
        unload_zset(w, e->value);
        break;
    case KV_STREAM:
        unload_stream(w, e->value);
        break;
    case KV_TYPES:
        break;
    }
}

static void unload_expiry(writer *w, uint64_t at_ms)
{
    char text[24];
    begin(w, "PEXPIREAT");
    snprintf(text, sizeof text, "%llu", (unsigned long long)at_ms);
    add_word(w, text);
    end(w);
}

/* --- all of them -------------------------------------------------------------------------------------------------- */

void fc_keyspace_unload(fc_keyspace *k, fc_keyspace_command_fn command, void *owner)
{
    writer w = {.command = command,
                .owner = owner,
                .args = fc_resp_out_growing(SIZE_MAX / 2, 2),
                .said = fc_resp_out_growing(SIZE_MAX / 2, 2)};
    uint64_t at = 0;
    do {
        for (const bucket *b = bucket_at_position(&k->t, at, &at); b != NULL; b = b->next)
            for (uint32_t i = 0; i < b->used; i++) {
                const entry *e = b->slot[i];
                w.key = entry_key(e);
                unload_value(&w, e);
                if (e->flags & EXPIRES)
                    unload_expiry(&w, entry_expires(e));
            }
    } while (at);
    fc_resp_out_free(&w.args);
    fc_resp_out_free(&w.said);
    flush_all(k);
    while (give_back(k, UINT32_MAX / 2))
        ;
}
