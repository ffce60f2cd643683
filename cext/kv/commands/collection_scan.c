/* HSCAN, SSCAN and ZSCAN. A small collection is returned in one call. A large one is scanned
 * in batches from its last index down, so that removals cannot make the scan miss a member (member_table.h). The cursor
 * is the number of members left, and is valid on all replicas. */
#include "commands.h"
#include "fc/base/glob.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"

typedef struct scan {
    scan_options options;
    kv_type type;
    uint64_t reply_count;
    fc_resp_out *out;
} scan;

static bool is_wanted(const scan *s, fc_slice name)
{
    return s->options.all || fc_glob(s->options.pattern, name, /*ignore_case=*/false);
}

static void reply_dict_item(scan *s, dict_item item)
{
    if (!is_wanted(s, item.name))
        return;
    ks_reply_text(s->out, item.name);
    bool with_value = s->type == KV_HASH && !s->options.no_values;
    if (with_value)
        ks_reply_text(s->out, item.value);
    s->reply_count += with_value ? 2 : 1;
}

static void reply_zset_item(scan *s, zset_item item)
{
    if (!is_wanted(s, item.name))
        return;
    char score[FC_RESP_DOUBLE_MAX];
    ks_reply_text(s->out, item.name);
    fc_resp_put_blob(s->out, score, fc_resp_format_double(score, item.score));
    s->reply_count += 2;
}

static void reply_small(scan *s, const void *value)
{
    dict_item pair;
    zset_item scored;
    if (s->type == KV_ZSET)
        for (zset_iter iter = zset_from(value, 0, /*reverse=*/false); zset_next(&iter, &scored);)
            reply_zset_item(s, scored);
    else
        for (dict_iter iter = {0}; dict_next(value, &iter, &pair);)
            reply_dict_item(s, pair);
}

/* Replies with up to COUNT members below the index `cursor`, and returns the next cursor. The cursor 0 starts a scan at
 * the last member. */
static uint64_t reply_batch(scan *s, const void *value, uint64_t cursor)
{
    uint64_t count = ks_collection_count(s->type, value);
    /* The scan runs backwards, because a removal moves the last member into the gap, where a forward scan would miss
     * it. */
    uint64_t end = cursor == 0 || cursor > count ? count : cursor;
    uint64_t start = end > s->options.count ? end - s->options.count : 0;
    if (s->type == KV_ZSET) {
        for (uint64_t i = end; i > start; i--)
            reply_zset_item(s, zset_member(value, (uint32_t)(i - 1)));
    } else {
        dict_item item;
        dict_iter iter = dict_from(value, (uint32_t)start);
        while (iter.index < end && dict_next(value, &iter, &item))
            reply_dict_item(s, item);
    }
    return start;
}

static void reply_empty_scan(fc_resp_out *out) { ks_reply_scanned(out, 0, /*items=*/0); }

/* Implements HSCAN, SSCAN and ZSCAN. A small collection is returned whole, whatever the cursor. */
static int scan_members(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                        kv_type type)
{
    uint64_t cursor;
    if (!ks_read_cursor(args[2], &cursor, out))
        return 0;
    const entry *e = ks_find_typed(k, args[1], type, call, out, reply_empty_scan);
    if (e == NULL)
        return 0;
    /* Buffer the matching members, because the reply must start with their count. */
    fc_resp_out members = fc_resp_out_growing(SIZE_MAX / 2, out->protocol);
    scan s = {.type = type, .out = &members};
    if (!ks_read_scan_options(args, argc, /*at=*/3, /*types=*/false, &s.options, out))
        return 0;

    const void *value = entry_value(e);
    /* A large hash may still be packed, so for a dict only `large` tells how it is scanned. */
    bool small = type == KV_ZSET ? ((const zset *)value)->pack != NULL : !((const dict *)value)->large;
    uint64_t next_cursor = 0;
    if (small)
        reply_small(&s, value);
    else
        next_cursor = reply_batch(&s, value, cursor);
    ks_reply_scanned(out, next_cursor, s.reply_count);
    ks_reply_buffered(out, &members);
    return 0;
}

KS_VARIANT(ks_cmd_hscan, scan_members, KV_HASH);
KS_VARIANT(ks_cmd_sscan, scan_members, KV_SET);
KS_VARIANT(ks_cmd_zscan, scan_members, KV_ZSET);
