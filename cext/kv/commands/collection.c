/* Commands that count or remove members, which work alike for several collection types. */
#include "commands.h"
#include "kv/keyspace/dict.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"

static int count_members(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                         kv_type type)
{
    const entry *e = ks_find_typed(k, args[1], type, call, out, ks_reply_zero);
    if (e)
        fc_resp_put_integer(out, (int64_t)ks_collection_count(type, entry_value(e)));
    return 0;
}

KS_VARIANT(ks_cmd_hlen, count_members, KV_HASH);
KS_VARIANT(ks_cmd_llen, count_members, KV_LIST);
KS_VARIANT(ks_cmd_scard, count_members, KV_SET);
KS_VARIANT(ks_cmd_zcard, count_members, KV_ZSET);

static const char *removal_event(kv_type type)
{
    if (type == KV_ZSET)
        return "zrem";
    return type == KV_SET ? "srem" : "hdel";
}

static int remove_members(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                          kv_type type)
{
    edit change = edit_existing(k, args[1], type, call, out, ks_reply_zero);
    if (change.value == NULL)
        return 0;
    int64_t removed = 0;
    for (uint32_t i = 2; i < argc; i++) {
        bool existed = type == KV_ZSET ? zset_remove(change.value, args[i]) : dict_remove(change.value, args[i]);
        if (existed)
            removed++;
    }
    edit_end_with_event(&change, removed > 0, removal_event(type));
    return ks_reply_integer(out, removed);
}

KS_VARIANT(ks_cmd_hdel, remove_members, KV_HASH);
KS_VARIANT(ks_cmd_srem, remove_members, KV_SET);
KS_VARIANT(ks_cmd_zrem, remove_members, KV_ZSET);
