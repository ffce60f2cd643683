/* List commands. The pop and move commands are in pop.c. */
#include "kv/keyspace/list.h"
#include "commands.h"
#include "fc/base/slice.h"
#include "kv/keyspace/edit.h"
#include "rows.h"

/* --- adding ------------------------------------------------------------------------------------------------------- */

/* Implements LPUSH, or RPUSH if `back` is set. `must_exist` selects LPUSHX and RPUSHX. */
static int push(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out, bool back,
                bool must_exist)
{
    edit change = must_exist ? edit_existing(k, args[1], KV_LIST, call, out, ks_reply_zero)
                             : edit_begin(k, args[1], KV_LIST, call, out);
    if (change.value == NULL)
        return 0;
    for (uint32_t i = 2; i < argc; i++)
        list_push(change.value, back, args[i]);
    fc_resp_put_integer(out, (int64_t)((list *)change.value)->count);
    edit_end_with_event(&change, /*is_changed=*/true, back ? "rpush" : "lpush");
    return 0;
}

static KS_VARIANT(lpush, push, false, false);
static KS_VARIANT(rpush, push, true, false);
static KS_VARIANT(lpushx, push, false, true);
static KS_VARIANT(rpushx, push, true, true);

/* Implements `LINSERT key BEFORE|AFTER pivot element`. It replies with the new length, or -1 if the pivot is
 * missing. */
static int linsert(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    bool after = fc_arg_is(args[2], "after");
    if (!after && !fc_arg_is(args[2], "before"))
        return ks_reply_syntax(out);
    edit change = edit_existing(k, args[1], KV_LIST, call, out, ks_reply_zero);
    if (change.value == NULL)
        return 0;
    list *l = change.value;
    list_pos at = list_seek(l, 0);
    uint64_t i = 0;
    for (; i < l->count && !fc_slice_equal(list_get(l, at), args[3]); i++)
        at = list_after(l, at);
    bool found = i < l->count;
    if (found)
        list_insert(l, after ? list_after(l, at) : at, args[4]);
    fc_resp_put_integer(out, found ? (int64_t)l->count : -1);
    edit_end_with_event(&change, found, "linsert");
    return 0;
}

/* --- commands that select items by index -------------------------------------------------------------------------- */

/* Resolves a negative index relative to the end of n items. The result is negative if it lies before the first item. */
static int64_t index_in(int64_t index, uint64_t n) { return index < 0 ? index + (int64_t)n : index; }

/* Converts inclusive Redis indexes to the range [from, to), clamped to n items. */
static void range_in(int64_t start, int64_t stop, uint64_t n, uint64_t *from, uint64_t *to)
{
    start = index_in(start, n);
    stop = index_in(stop, n);
    *from = start < 0 ? 0 : (uint64_t)start;
    if (stop < 0)
        *to = 0;
    else if ((uint64_t)stop < n)
        *to = (uint64_t)stop + 1;
    else
        *to = n;
    if (*from > *to)
        *from = *to;
}

static bool read_two(const fc_slice *args, int64_t *a, int64_t *b, fc_resp_out *out)
{
    return ks_read_integer_or_reply(args[0], a, out) && ks_read_integer_or_reply(args[1], b, out);
}

static int lindex(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t index;
    const entry *e = ks_find_typed(k, args[1], KV_LIST, call, out, fc_resp_put_null);
    if (e == NULL)
        return 0;
    const list *l = entry_value(e);
    if (!ks_read_integer_or_reply(args[2], &index, out))
        return 0;
    index = index_in(index, l->count);
    if (index < 0 || (uint64_t)index >= l->count)
        fc_resp_put_null(out);
    else
        ks_reply_text(out, list_get(l, list_seek(l, (uint64_t)index)));
    return 0;
}

static void reply_no_key(fc_resp_out *out) { ks_reply_error(out, "ERR no such key"); }

static int lset(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t index;
    edit change = edit_existing(k, args[1], KV_LIST, call, out, reply_no_key);
    if (change.value == NULL)
        return 0;
    list *l = change.value;
    if (!ks_read_integer_or_reply(args[2], &index, out))
        return 0;
    index = index_in(index, l->count);
    if (index < 0 || (uint64_t)index >= l->count)
        return ks_reply_error(out, "ERR index out of range");
    list_set(l, list_seek(l, (uint64_t)index), args[3]);
    edit_end_with_event(&change, /*is_changed=*/true, "lset");
    return ks_reply_ok(out);
}

static int lrange(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t start, stop;
    if (!read_two(args + 2, &start, &stop, out))
        return 0;
    const entry *e = ks_find_typed(k, args[1], KV_LIST, call, out, ks_reply_empty_array);
    if (e == NULL)
        return 0;
    const list *l = entry_value(e);
    uint64_t from, to;
    range_in(start, stop, l->count, &from, &to);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, to - from);
    list_pos at = list_seek(l, from);
    for (uint64_t i = from; i < to; i++) {
        ks_reply_text(out, list_get(l, at));
        at = list_after(l, at);
    }
    return 0;
}

static void reply_ok(fc_resp_out *out) { ks_reply_ok(out); }

static int ltrim(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t start, stop;
    if (!read_two(args + 2, &start, &stop, out))
        return 0;
    edit change = edit_existing(k, args[1], KV_LIST, call, out, reply_ok);
    if (change.value == NULL)
        return 0;
    uint64_t from, to;
    range_in(start, stop, ((list *)change.value)->count, &from, &to);
    list_trim(change.value, from, to);
    edit_end_with_event(&change, /*is_changed=*/true, "ltrim");
    return ks_reply_ok(out);
}

/* --- commands that search for a value ----------------------------------------------------------------------------- */

/* Returns the absolute value, which is also defined for INT64_MIN. */
static uint64_t magnitude(int64_t v) { return v < 0 ? 0 - (uint64_t)v : (uint64_t)v; }

/* Implements `LREM key count element`. A negative count removes from the tail, and 0 removes all matches. */
static int lrem(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    int64_t count;
    if (!ks_read_integer_or_reply(args[2], &count, out))
        return 0;
    edit change = edit_existing(k, args[1], KV_LIST, call, out, ks_reply_zero);
    if (change.value == NULL)
        return 0;
    list *l = change.value;
    bool backwards = count < 0;
    uint64_t removals_left = count == 0 ? UINT64_MAX : magnitude(count);
    uint64_t old_length = l->count;
    list_pos at = list_seek(l, backwards ? l->count : 0);
    for (uint64_t i = l->count; i > 0 && removals_left > 0; i--) {
        if (backwards)
            at = list_before(l, at);
        bool matches = fc_slice_equal(list_get(l, at), args[3]);
        if (matches) {
            at = list_remove(l, at); /* This is now the position of the following item. */
            removals_left--;
        } else if (!backwards) {
            at = list_after(l, at);
        }
    }
    fc_resp_put_integer(out, (int64_t)(old_length - l->count));
    edit_end_with_event(&change, old_length > l->count, "lrem");
    return 0;
}

typedef struct search {
    int64_t rank, count, maxlen;
    bool has_count;
} search;

/* Parses the options of LPOS. Returns false after an error reply. */
static bool read_search(const fc_slice *args, uint32_t argc, search *s, fc_resp_out *out)
{
    *s = (search){.rank = 1, .count = 1};
    for (uint32_t i = 3; i < argc; i += 2) {
        if (i + 1 == argc)
            return ks_reply_syntax(out);
        if (fc_arg_is(args[i], "rank")) {
            if (!ks_read_integer_or_reply(args[i + 1], &s->rank, out))
                return false;
            if (s->rank == 0)
                return ks_reply_error(
                    out, "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use "
                         "negative to start from the end of the list");
        } else if (fc_arg_is(args[i], "count")) {
            if (!ks_read_at_least(args[i + 1], /*min=*/0, "ERR COUNT can't be negative", &s->count, out))
                return false;
            s->has_count = true;
        } else if (fc_arg_is(args[i], "maxlen")) {
            if (!ks_read_at_least(args[i + 1], /*min=*/0, "ERR MAXLEN can't be negative", &s->maxlen, out))
                return false;
        } else {
            return ks_reply_syntax(out);
        }
    }
    return true;
}

/* Writes the indexes of the items that LPOS reports, and returns their number. A negative rank searches backwards. */
static uint64_t find_positions(const list *l, fc_slice value, const search *s, fc_resp_out *indexes)
{
    bool forwards = s->rank > 0;
    uint64_t matches_to_skip = magnitude(s->rank) - 1;
    uint64_t wanted = s->count == 0 ? UINT64_MAX : (uint64_t)s->count; /* COUNT 0 and MAXLEN 0 mean no limit. */
    uint64_t maxlen = s->maxlen && (uint64_t)s->maxlen < l->count ? (uint64_t)s->maxlen : l->count;
    uint64_t found = 0;
    list_pos at = list_seek(l, forwards ? 0 : l->count);
    for (uint64_t i = 0; i < maxlen && found < wanted; i++) {
        if (!forwards)
            at = list_before(l, at);
        if (fc_slice_equal(list_get(l, at), value)) {
            if (matches_to_skip > 0) {
                matches_to_skip--;
            } else {
                fc_resp_put_integer(indexes, (int64_t)(forwards ? i : l->count - 1 - i));
                found++;
            }
        }
        if (forwards)
            at = list_after(l, at);
    }
    return found;
}

static int lpos(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    search s;
    if (!read_search(args, argc, &s, out))
        return 0;
    const entry *e =
        ks_find_typed(k, args[1], KV_LIST, call, out, s.has_count ? ks_reply_empty_array : fc_resp_put_null);
    if (e == NULL)
        return 0;
    fc_resp_out indexes = fc_resp_out_growing(SIZE_MAX / 2, out->protocol);
    uint64_t found = find_positions(entry_value(e), args[2], &s, &indexes);
    /* Without COUNT, the reply is the one index that was found, not an array. */
    if (s.has_count)
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, found);
    else if (found == 0)
        fc_resp_put_null(out);
    ks_reply_buffered(out, &indexes);
    return 0;
}

const fc_command ks_list_commands[] = {
    KS_COMMAND("lpush", -3, lpush, "1.0.0", "key element...", "Prepend elements to a list", GROWS | FAST, GROUP_LIST,
               .keys = {KEY(1, INSERTS)}),
    KS_COMMAND("rpush", -3, rpush, "1.0.0", "key element...", "Append elements to a list", GROWS | FAST, GROUP_LIST,
               .keys = {KEY(1, INSERTS)}),
    KS_COMMAND("lpushx", -3, lpushx, "2.2.0", "key element...", "Prepend elements if the list exists", GROWS | FAST,
               GROUP_LIST, .keys = {KEY(1, INSERTS)}),
    KS_COMMAND("rpushx", -3, rpushx, "2.2.0", "key element...", "Append elements if the list exists", GROWS | FAST,
               GROUP_LIST, .keys = {KEY(1, INSERTS)}),
    KS_COMMAND("linsert", 5, linsert, "2.2.0", "key (BEFORE|AFTER) pivot element",
               "Insert an element before or after another element", GROWS, GROUP_LIST, .keys = {KEY(1, INSERTS)}),
    KS_COMMAND("llen", 2, ks_cmd_llen, "1.0.0", "key", "Get the length of a list", READONLY | FAST, GROUP_LIST,
               .keys = {KEY(1, INSPECTS)}),
    KS_COMMAND("lindex", 3, lindex, "1.0.0", "key index", "Get a list element by index", READONLY, GROUP_LIST,
               .keys = {KEY(1, READS)}),
    KS_COMMAND("lrange", 4, lrange, "1.0.0", "key start stop", "Get a range of list elements", READONLY, GROUP_LIST,
               .keys = {KEY(1, READS)}),
    KS_COMMAND("lpos", -3, lpos, "6.0.6", "key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
               "Get the indexes of matching list elements", READONLY, GROUP_LIST, .keys = {KEY(1, READS)}),
    KS_COMMAND("lset", 4, lset, "1.0.0", "key index element", "Replace the item at an index", GROWS, GROUP_LIST,
               .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("ltrim", 4, ltrim, "1.0.0", "key start stop", "Remove all but the items between two indexes", WRITE,
               GROUP_LIST, .keys = {KEY(1, DELETES)}),
    KS_COMMAND("lrem", 4, lrem, "1.0.0", "key count element", "Remove items by value", WRITE, GROUP_LIST,
               .keys = {KEY(1, DELETES)}),
    KS_COMMAND("lpop", -2, ks_cmd_lpop, "1.0.0", "key [count]", "Remove and return the first elements of a list",
               WRITE | FAST, GROUP_LIST, .keys = {KEY(1, POPS)}),
    KS_COMMAND("rpop", -2, ks_cmd_rpop, "1.0.0", "key [count]", "Remove and return the last elements of a list",
               WRITE | FAST, GROUP_LIST, .keys = {KEY(1, POPS)}),
    KS_COMMAND("lmpop", -4, ks_cmd_lmpop, "7.0.0", "numkeys key... (LEFT|RIGHT) [COUNT count]",
               "Pop elements from the first non-empty list", WRITE, GROUP_LIST, .keys = {COUNTED_KEYS(1, POPS)}),
    KS_COMMAND("lmove", 5, ks_cmd_lmove, "6.2.0", "source destination (LEFT|RIGHT) (LEFT|RIGHT)",
               "Pop an element from one list and push it to another", GROWS, GROUP_LIST,
               .keys = {KEY(1, POPS), KEY(2, INSERTS)}),
    KS_COMMAND("rpoplpush", 3, ks_cmd_rpoplpush, "1.2.0", "source destination",
               "Pop the last element of one list and prepend it to another", GROWS, GROUP_LIST,
               .keys = {KEY(1, POPS), KEY(2, INSERTS)}),
    KS_COMMAND("blpop", -3, ks_cmd_blpop, "2.0.0", "key... timeout", "Blocking version of LPOP", WRITE | BLOCKING,
               GROUP_LIST, .keys = {KEYS(1, -2, 1, POPS)}),
    KS_COMMAND("brpop", -3, ks_cmd_brpop, "2.0.0", "key... timeout", "Blocking version of RPOP", WRITE | BLOCKING,
               GROUP_LIST, .keys = {KEYS(1, -2, 1, POPS)}),
    KS_COMMAND("blmpop", -5, ks_cmd_blmpop, "7.0.0", "timeout numkeys key... (LEFT|RIGHT) [COUNT count]",
               "Blocking version of LMPOP", WRITE | BLOCKING, GROUP_LIST, .keys = {COUNTED_KEYS(2, POPS)}),
    KS_COMMAND("blmove", 6, ks_cmd_blmove, "6.2.0", "source destination (LEFT|RIGHT) (LEFT|RIGHT) timeout",
               "Blocking version of LMOVE", GROWS | BLOCKING, GROUP_LIST, .keys = {KEY(1, POPS), KEY(2, INSERTS)}),
    KS_COMMAND("brpoplpush", 4, ks_cmd_brpoplpush, "2.2.0", "source destination timeout",
               "Blocking version of RPOPLPUSH", GROWS | BLOCKING, GROUP_LIST, .keys = {KEY(1, POPS), KEY(2, INSERTS)}),
    {0},
};
