/* DUMP and RESTORE, and RESTOREFROM, which `fastcore kv import` needs for large values. */
#include <stdio.h>

#include "commands.h"
#include "expire.h"
#include "fc/base/event.h"
#include "kv/keyspace/access.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/list.h"
#include "kv/rdb/value.h"
#include "rows.h"

static int dump(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const entry *e = ks_find(k, args[1], call);
    if (e == NULL) {
        fc_resp_put_null(out);
        return 0;
    }
    rdb_value v = rdb_value_of(e);
    size_t reply_max = out->max > 0 ? out->max : out->capacity; /* A buffer without `max` cannot grow. */
    rdb_writer w = rdb_writer_of(reply_max);
    rdb_write_payload(&w, &v);
    if (w.failed)
        out->failed = true; /* Like any other reply that exceeds the output limit. */
    else
        fc_resp_put_blob(out, w.out.p, w.out.len);
    fc_grow_reset(&w.out, 0);
    return 0;
}

/* --- RESTORE ------------------------------------------------------------------------------------------------------ */

typedef struct restore_request {
    fc_keyspace *k;
    const fc_call *call;
    fc_resp_out *out;
    fc_slice key;
    bool replace, expires;
    int64_t expires_ms;
    int64_t idle_seconds, frequency; /* -1 if the option is absent. */
} restore_request;

/* Parses the options of RESTORE; IDLETIME and FREQ exclude each other. Returns false after an error reply. */
static bool read_options(restore_request *request, const fc_slice *args, uint32_t argc, bool *absolute)
{
    /* `frequency` and `idle_seconds` are negative until their option has been read. */
    for (uint32_t i = 4; i < argc; i++) {
        if (fc_arg_is(args[i], "replace")) {
            request->replace = true;
        } else if (fc_arg_is(args[i], "absttl")) {
            *absolute = true;
        } else if (fc_arg_is(args[i], "idletime") && i + 1 < argc && request->frequency < 0) {
            i++;
            if (!ks_read_integer_or_reply(args[i], &request->idle_seconds, request->out))
                return false;
            if (request->idle_seconds < 0)
                return ks_reply_error(request->out, "ERR Invalid IDLETIME value, must be >= 0");
        } else if (fc_arg_is(args[i], "freq") && i + 1 < argc && request->idle_seconds < 0) {
            i++;
            if (!ks_read_integer_or_reply(args[i], &request->frequency, request->out))
                return false;
            if (request->frequency < 0 || request->frequency > 255)
                return ks_reply_error(request->out, "ERR Invalid FREQ value, must be >= 0 and <= 255");
        } else {
            return ks_reply_syntax(request->out);
        }
    }
    return true;
}

/* Checks everything but the payload, in the order in which Redis reports errors. */
static bool read_request(restore_request *request, const fc_slice *args, uint32_t argc)
{
    bool absolute = false;
    int64_t ttl;
    request->key = args[1];
    /* -1 means that the option is not given. */
    request->idle_seconds = -1;
    request->frequency = -1;
    if (!read_options(request, args, argc, &absolute))
        return false;
    if (!request->replace && ks_find(request->k, request->key, request->call) != NULL)
        return ks_reply_error(request->out, "BUSYKEY Target key name already exists.");
    if (!ks_read_integer_or_reply(args[2], &ttl, request->out))
        return false;
    if (ttl < 0)
        return ks_reply_error(request->out, "ERR Invalid TTL value, must be >= 0");
    request->expires = ttl > 0; /* A TTL of 0 means no expiry. */
    return ks_read_expiry(args[2], MILLISECONDS, !absolute, "restore", request->call, &request->expires_ms,
                          request->out);
}

static bool fits(void *owner, uint64_t bytes)
{
    const restore_request *request = owner;
    return ks_reserve_memory(request->k, bytes, request->call, request->out);
}

/* Replies with `prefix`, which is Redis's whole message, and with what is wrong and where. */
static bool reply_invalid(const restore_request *request, const char *prefix, const rdb_reader *r)
{
    char text[400];
    snprintf(text, sizeof text, "%s: %s (key '%.*s', offset %zu)", prefix, r->error,
             (int)(request->key.n < 128 ? request->key.n : 128), request->key.p, r->error_at);
    return ks_reply_error(request->out, text);
}

/* Decodes the output of DUMP into *v. Returns false after an error reply. Either way, the caller must free *v. */
static bool decode(restore_request *request, fc_slice payload, rdb_value *v)
{
    rdb_reader r = rdb_open_payload(payload);
    if (r.error != NULL)
        return reply_invalid(request, "ERR DUMP payload version or checksum are wrong", &r);
    r.fits = fits;
    r.owner = request;
    rdb_read_byte(&r); /* This is the type, which rdb_read_value takes from r.start. */
    *v = rdb_read_value(&r, r.start, ks_hash_key(request->k));
    if (r.p != r.end)
        rdb_fail(&r, r.p, "there is data after the value");
    if (rdb_value_is_empty(v))
        rdb_fail(&r, r.start, "the collection is empty");
    /* For RDB_TOO_LARGE, `fits` has already replied. */
    if (r.error != NULL && r.error != RDB_TOO_LARGE)
        reply_invalid(request, "ERR Bad data format", &r);
    return r.error == NULL;
}

/* Replaces the key with the decoded value, and takes over its collection. An expiry in the past only deletes the key.
 */
static void store(const restore_request *request, rdb_value *v)
{
    fc_keyspace *k = request->k;
    entry *e = ks_find(k, request->key, request->call);
    if (e != NULL)
        ks_remove_entry(k, e);
    ks_reply_ok(request->out);
    if (request->expires && request->expires_ms <= (int64_t)time_of(k, request->call->now_ms)) {
        if (e != NULL)
            ks_notify(k, FC_NOTIFY_GENERIC, "del", request->key);
        return;
    }
    if (v->type == KV_STRING) {
        e = ks_put_string(k, request->key, NULL, v->string, /*keep=*/false, request->call);
    } else {
        e = ks_add_collection(k, request->key, v->type, v->collection, request->call);
        v->collection = NULL;
    }
    /* FREQ applies only under an LFU eviction policy, and IDLETIME only under the others. A negative value means that
     * the option was not given. */
    if (request->frequency >= 0 && counts_accesses(k))
        ks_set_frequency(k, e, (uint8_t)request->frequency);
    if (request->idle_seconds >= 0 && !counts_accesses(k))
        ks_set_idle_seconds(k, e, (uint64_t)request->idle_seconds);
    if (request->expires)
        ks_set_expiry(k, e, (uint64_t)request->expires_ms);
    /* Clients can block only on these types. */
    if (v->type == KV_LIST || v->type == KV_ZSET || v->type == KV_STREAM)
        ks_signal_ready(k, request->key);
    ks_notify(k, FC_NOTIFY_GENERIC, "restore", request->key);
}

static int restore(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    restore_request request = {.k = k, .call = call, .out = out};
    rdb_value v = {0};
    if (read_request(&request, args, argc) && decode(&request, args[3], &v))
        store(&request, &v);
    rdb_value_free(&v);
    return 0;
}

static void reply_no_such_key(fc_resp_out *out) { ks_reply_error(out, "ERR no such key"); }

/* Takes the payload from the items of a list, and deletes the list. This allows a payload that exceeds the size limit
 * of a request, and still creates the key in one step. */
static int restorefrom(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    restore_request request = {.k = k, .call = call, .out = out};
    if (!read_request(&request, args, argc))
        return 0;
    const entry *e = ks_find_typed(k, args[3], KV_LIST, call, out, reply_no_such_key);
    if (e == NULL || !ks_reserve_memory(k, entry_bytes(e), call, out))
        return 0;
    const list *parts = entry_value(e);
    rdb_writer payload = rdb_writer_of(SIZE_MAX);
    list_pos at = list_seek(parts, 0);
    for (uint64_t left = ks_collection_count(KV_LIST, parts); left > 0; left--) {
        fc_slice part = list_get(parts, at);
        rdb_write_bytes(&payload, part.p, part.n);
        at = list_after(parts, at);
    }
    if (payload.failed)
        fc_out_of_memory(payload.out.len);
    rdb_value v = {0};
    fc_slice joined = {payload.out.len > 0 ? payload.out.p : "", payload.out.len}; /* Its pointer is never NULL. */
    if (decode(&request, joined, &v)) {
        ks_remove_entry(k, ks_find(k, args[3], call));
        ks_notify(k, FC_NOTIFY_GENERIC, "del", args[3]);
        store(&request, &v);
    }
    rdb_value_free(&v);
    fc_grow_reset(&payload.out, 0);
    return 0;
}

#define OPTIONS " [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]"

const fc_command ks_dump_commands[] = {
    KS_COMMAND("dump", 2, dump, "2.6.0", "key", "Serialize a key's value in Redis's format", READONLY, GROUP_GENERIC,
               .keys = {KEY(1, READS)}, .tips = VARIES),
    KS_COMMAND("restore", -4, restore, "2.6.0", "key ttl serialized-value" OPTIONS,
               "Create a key from the output of DUMP", GROWS, .group = "generic",
               .categories = CAT_KEYSPACE | CAT_DANGEROUS, .keys = {KEY(1, OVERWRITES)}),
    KS_COMMAND("restore-asking", -4, restore, "3.0.0", "key ttl serialized-value" OPTIONS,
               "Same as RESTORE; a Redis Cluster node sends it for MIGRATE", GROWS | FC_COMMAND_ASKING,
               .group = "generic", .categories = CAT_KEYSPACE | CAT_DANGEROUS, .keys = {KEY(1, OVERWRITES)}),
    KS_COMMAND("restorefrom", -4, restorefrom, "fastcore", "key ttl source" OPTIONS,
               "Create a key from the output of DUMP, stored in parts in a list", GROWS | AMPLIFIES, .group = "generic",
               .categories = CAT_KEYSPACE | CAT_DANGEROUS, .keys = {KEY(1, OVERWRITES), KEY(3, POPS)}),
    {0},
};
