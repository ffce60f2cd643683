/* SCAN, KEYS and RANDOMKEY. table.h explains why cursors survive resizing. */
#include <stdlib.h>

#include "commands.h"
#include "fc/base/glob.h"
#include "fc/base/text.h"
#include "kv/keyspace/entry.h"
#include "rows.h"

/* --- options ------------------------------------------------------------------------------------------------------ */

bool ks_read_cursor(fc_slice text, uint64_t *cursor, fc_resp_out *out)
{
    uint64_t v = 0;
    /* Accept negative cursors, because some clients store the unsigned 64-bit cursor in a signed integer. */
    bool negative = text.n > 0 && text.p[0] == '-';
    size_t start = negative ? 1 : 0;
    if (text.n == start)
        return ks_reply_error(out, "ERR invalid cursor");
    for (size_t i = start; i < text.n; i++) {
        unsigned digit = (unsigned)(uint8_t)text.p[i] - '0';
        if (digit > 9 || __builtin_mul_overflow(v, 10u, &v) || __builtin_add_overflow(v, digit, &v))
            return ks_reply_error(out, "ERR invalid cursor");
    }
    *cursor = negative ? 0 - v : v;
    return true;
}

bool ks_read_scan_options(const fc_slice *args, uint32_t argc, uint32_t at, bool types, scan_options *o,
                          fc_resp_out *out)
{
    *o = (scan_options){.all = true, .count = 10};
    for (; at < argc; at++) {
        bool has_value = at + 1 < argc;
        if (has_value && fc_arg_is(args[at], "count")) {
            int64_t count;
            at++;
            if (!ks_read_integer_or_reply(args[at], &count, out))
                return false;
            if (count < 1)
                return ks_reply_syntax(out);
            o->count = (uint64_t)count;
        } else if (has_value && fc_arg_is(args[at], "match")) {
            at++;
            o->pattern = args[at];
            o->all = o->pattern.n == 1 && o->pattern.p[0] == '*';
        } else if (has_value && types && fc_arg_is(args[at], "type")) {
            at++;
            o->type = args[at];
        } else if (fc_arg_is(args[at], "novalues")) {
            if (!fc_arg_is(args[0], "hscan"))
                return ks_reply_error(out, "ERR NOVALUES option can only be used in HSCAN");
            o->no_values = true;
        } else {
            return ks_reply_syntax(out);
        }
    }
    return true;
}

void ks_reply_scanned(fc_resp_out *out, uint64_t cursor, uint64_t items)
{
    char digits[FC_RESP_INTEGER_MAX];
    fc_text text = fc_text_at(digits, sizeof digits);
    fc_text_u64(&text, cursor);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
    fc_resp_put_blob(out, digits, fc_text_len(&text));
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, items);
}

/* --- commands ----------------------------------------------------------------------------------------------------- */

static void reply_keys(const entry_array *found, fc_resp_out *out)
{
    for (size_t i = 0; i < found->n; i++)
        fc_resp_put_blob(out, found->at[i]->bytes, found->at[i]->key_n);
}

static bool matches_options(const entry *e, const scan_options *o)
{
    if (o->type.n > 0 && !fc_arg_is(o->type, ks_type_name(e->type)))
        return false;
    return o->all || fc_glob(o->pattern, entry_key(e), /*ignore_case=*/false);
}

/* Collects a bucket's matching keys and returns the number of keys examined. */
static uint64_t scan_bucket(const bucket *b, const scan_options *o, uint64_t now_ms, entry_array *found)
{
    uint64_t seen = 0;
    for (; b != NULL; b = b->next)
        for (uint32_t i = 0; i < b->used; i++, seen++) {
            entry *e = b->slot[i];
            if (!is_expired(e, now_ms) && matches_options(e, o))
                entry_array_add(found, e);
        }
    return seen;
}

/* Implements SCAN. It visits whole buckets until it has examined COUNT keys. The client's cursor is the bit-reversed
 * scan position (table.h). */
static int scan(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    uint64_t cursor;
    uint64_t now_ms = clock_of(k, call);
    scan_options o;
    if (!ks_read_cursor(args[1], &cursor, out) || !ks_read_scan_options(args, argc, /*at=*/2, /*types=*/true, &o, out))
        return 0;
    entry_array found = {0};
    uint64_t position = reversed(cursor);
    uint64_t seen = 0;
    do {
        const bucket *b = table_bucket_at(k->t, position, &position);
        uint64_t examined = scan_bucket(b, &o, now_ms, &found);
        seen += examined > 0 ? examined : 1; /* An empty bucket also counts towards COUNT. */
    } while (position != 0 && seen < o.count);
    ks_reply_scanned(out, reversed(position), found.n);
    reply_keys(&found, out);
    free(found.at);
    return 0;
}

/* Implements KEYS by scanning all buckets. The position returns to 0 after the last one. */
static int keys(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    scan_options o = {.all = args[1].n == 1 && args[1].p[0] == '*', .pattern = args[1]};
    entry_array found = {0};
    uint64_t position = 0;
    uint64_t now_ms = clock_of(k, call);
    do {
        const bucket *b = table_bucket_at(k->t, position, &position);
        scan_bucket(b, &o, now_ms, &found);
    } while (position != 0);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, found.n);
    reply_keys(&found, out);
    free(found.at);
    return 0;
}

/* Replies with a key from the first bucket that has a live one, starting at a random bucket. */
static int randomkey(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    const scan_options any = {.all = true};
    entry_array found = {0};
    uint64_t position = fc_hash_mix(call->seed);
    uint64_t now_ms = clock_of(k, call);
    for (uint64_t visited = 0; found.n == 0 && visited <= k->t->buckets; visited++) {
        const bucket *b = table_bucket_at(k->t, position, &position);
        scan_bucket(b, &any, now_ms, &found);
    }
    if (found.n > 0)
        ks_reply_text(out, entry_key(found.at[call->seed % found.n]));
    else
        fc_resp_put_null(out);
    free(found.at);
    return 0;
}

const fc_command ks_scan_commands[] = {
    KS_COMMAND("keys", 2, keys, "1.0.0", "pattern", "Get all keys that match a pattern", READONLY | FC_COMMAND_ALL,
               .group = "generic", .categories = CAT_KEYSPACE | CAT_DANGEROUS, .tips = REQUEST("all_shards") UNORDERED),
    KS_COMMAND("randomkey", 1, randomkey, "1.0.0", NULL, "Get a random key", READONLY | FC_COMMAND_ALL, GROUP_GENERIC,
               .tips = REQUEST("all_shards") VARIES),
    KS_COMMAND("scan", -2, scan, "2.8.0", "cursor [MATCH pattern] [COUNT count] [TYPE type]",
               "Iterate over the keys with a cursor", READONLY | FC_COMMAND_ALL, GROUP_GENERIC,
               .tips = VARIES REQUEST("special")),
    {0},
};
