/* HSCAN, SSCAN, ZSCAN. A small collection comes at once; of a table, the cursor is the number of members, counted in
 * their order, that are yet to come, and they come from the last to the first: members.h tells why that misses none.
 * Copies share this order, so a scan may go on at another one. */
#include "commands.h"
#include "fc/base/glob.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"

typedef struct scan {
    scan_options options;
    kv_type type;
    uint64_t said;
    fc_resp_out *out;
} scan;

static bool is_wanted(const scan *s, fc_slice name)
{
    return s->options.all || fc_glob(s->options.pattern, name, false);
}

static void say_dict_item(scan *s, dict_item item)
{
    if (!is_wanted(s, item.name))
        return;
    say_text(s->out, item.name);
    if (s->type == KV_HASH)
        say_text(s->out, item.value);
    s->said += 1 + (s->type == KV_HASH);
}

static void say_zset_item(scan *s, zset_item item)
{
    if (!is_wanted(s, item.name))
        return;
    char score[FC_RESP_DOUBLE_MAX];
    say_text(s->out, item.name);
    fc_resp_put_blob(s->out, score, fc_resp_format_double(score, item.score));
    s->said += 2;
}

static void say_pack(scan *s, const void *value)
{
    dict_item pair;
    zset_item scored;
    if (s->type == KV_ZSET)
        for (zset_walk w = zset_from(value, 0, false); zset_next(&w, &scored);)
            say_zset_item(s, scored);
    else
        for (dict_walk w = {0}; dict_next(value, &w, &pair);)
            say_dict_item(s, pair);
}

static int scan_members(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                        kv_type type)
{
    uint64_t cursor;
    if (!read_cursor(args[2], &cursor, out))
        return 0;
    const entry *e = find(k, args[1], call);
    if (e == NULL || entry_type(e) != type) {
        if (e)
            say_wrong_type(out);
        else
            say_scanned(out, 0, 0);
        return 0;
    }
    fc_resp_out members = fc_resp_out_growing(SIZE_MAX / 2, out->protocol); /* how many there are stands before them */
    scan s = {.type = type, .out = &members};
    if (!read_scan_options(args, argc, 3, false, &s.options, out))
        return 0;

    const void *value = entry_value(e);
    bool packed = type == KV_ZSET ? ((const zset *)value)->pack != NULL : ((const dict *)value)->pack != NULL;
    uint64_t n = collection_count(type, value), from = packed ? 0 : cursor == 0 || cursor > n ? n : cursor;
    uint64_t to = from > s.options.count ? from - s.options.count : 0;
    if (packed)
        say_pack(&s, value);
    for (uint64_t i = from; i-- > to;)
        if (type == KV_ZSET)
            say_zset_item(&s, zset_member(value, (uint32_t)i));
        else
            say_dict_item(&s, dict_at(value, (uint32_t)i));

    say_scanned(out, to, s.said);
    fc_resp_put_raw(out, members.p, members.n);
    out->failed |= members.failed;
    fc_resp_out_free(&members);
    return 0;
}

int hscan(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return scan_members(k, args, argc, call, out, KV_HASH);
}

int sscan(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return scan_members(k, args, argc, call, out, KV_SET);
}

int zscan(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return scan_members(k, args, argc, call, out, KV_ZSET);
}
