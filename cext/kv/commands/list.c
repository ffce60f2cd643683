/* Commands of lists. Those that take items away from an end, and wait for some: list_pop.c. */
#include "kv/keyspace/list.h"
#include "commands.h"
#include "kv/keyspace/edit.h"

/* --- adding */

static int push(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out, bool back,
                bool only_if_there)
{
    edit x = only_if_there ? edit_found(k, args[1], KV_LIST, call, out, say_zero)
                           : edit_begin(k, args[1], KV_LIST, call, out);
    if (x.value == NULL)
        return 0;
    for (uint32_t i = 2; i < argc; i++)
        list_push(x.value, back, args[i]);
    fc_resp_put_integer(out, (int64_t)((list *)x.value)->count);
    edit_end(&x, true);
    return 0;
}

static int lpush(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return push(k, args, argc, call, out, false, false);
}

static int rpush(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return push(k, args, argc, call, out, true, false);
}

static int lpushx(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return push(k, args, argc, call, out, false, true);
}

static int rpushx(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return push(k, args, argc, call, out, true, true);
}

static bool is_same(fc_slice a, fc_slice b) { return a.n == b.n && memcmp(a.p, b.p, a.n) == 0; }

static int linsert(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    bool behind = is_word(args[2], "after");
    if (!behind && !is_word(args[2], "before")) {
        say_syntax(out);
        return 0;
    }
    edit x = edit_found(k, args[1], KV_LIST, call, out, say_zero);
    if (x.value == NULL)
        return 0;
    list *l = x.value;
    list_place at = list_seek(l, 0);
    uint64_t i = 0;
    for (; i < l->count && !is_same(list_get(l, at), args[3]); i++)
        at = list_after(l, at);
    bool found = i < l->count;
    if (found)
        list_insert(l, behind ? list_after(l, at) : at, args[4]);
    fc_resp_put_integer(out, found ? (int64_t)l->count : -1);
    edit_end(&x, found);
    return 0;
}

/* --- by index */

/* An index as Redis counts, from the end when negative, among n items. Negative still: before the first one. */
static int64_t index_in(int64_t index, uint64_t n) { return index < 0 ? index + (int64_t)n : index; }

/* What of n items lies between two indexes, both included: from .. to - 1. */
static void range_in(int64_t start, int64_t stop, uint64_t n, uint64_t *from, uint64_t *to)
{
    start = index_in(start, n);
    stop = index_in(stop, n);
    *from = start < 0 ? 0 : (uint64_t)start;
    *to = stop < 0 ? 0 : (uint64_t)stop < n ? (uint64_t)stop + 1 : n;
    if (*from > *to)
        *from = *to;
}

static bool read_two(const fc_slice *args, int64_t *a, int64_t *b, fc_resp_out *out)
{
    if (read_integer(args[0], a) && read_integer(args[1], b))
        return true;
    say_not_integer(out);
    return false;
}

static int lindex(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    int64_t index;
    const entry *e = find_typed(k, args[1], KV_LIST, call, out, say_null);
    if (e == NULL)
        return 0;
    const list *l = entry_value(e);
    if (!read_integer(args[2], &index)) {
        say_not_integer(out);
        return 0;
    }
    index = index_in(index, l->count);
    if (index < 0 || (uint64_t)index >= l->count)
        say_null(out);
    else
        say_text(out, list_get(l, list_seek(l, (uint64_t)index)));
    return 0;
}

static void say_no_key(fc_resp_out *out) { say_error(out, "ERR no such key"); }

static int lset(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    int64_t index;
    edit x = edit_found(k, args[1], KV_LIST, call, out, say_no_key);
    if (x.value == NULL)
        return 0;
    list *l = x.value;
    if (!read_integer(args[2], &index)) {
        say_not_integer(out);
        return 0;
    }
    index = index_in(index, l->count);
    if (index < 0 || (uint64_t)index >= l->count) {
        say_error(out, "ERR index out of range");
        return 0;
    }
    list_set(l, list_seek(l, (uint64_t)index), args[3]);
    edit_end(&x, true);
    say_ok(out);
    return 0;
}

static int lrange(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    int64_t start, stop;
    if (!read_two(args + 2, &start, &stop, out))
        return 0;
    const entry *e = find_typed(k, args[1], KV_LIST, call, out, say_empty_array);
    if (e == NULL)
        return 0;
    const list *l = entry_value(e);
    uint64_t from, to;
    range_in(start, stop, l->count, &from, &to);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, to - from);
    for (list_place at = list_seek(l, from); from < to; from++, at = list_after(l, at))
        say_text(out, list_get(l, at));
    return 0;
}

static int ltrim(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    int64_t start, stop;
    edit x = {0};
    if (read_two(args + 2, &start, &stop, out))
        x = edit_found(k, args[1], KV_LIST, call, out, say_ok);
    if (x.value == NULL)
        return 0;
    uint64_t from, to;
    range_in(start, stop, ((list *)x.value)->count, &from, &to);
    list_trim(x.value, from, to);
    edit_end(&x, true);
    say_ok(out);
    return 0;
}

/* --- by value */

static int lrem(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    int64_t count;
    if (!read_integer(args[2], &count)) {
        say_not_integer(out);
        return 0;
    }
    edit x = edit_found(k, args[1], KV_LIST, call, out, say_zero);
    if (x.value == NULL)
        return 0;
    list *l = x.value;
    uint64_t left = count == 0 ? UINT64_MAX : count < 0 ? 0 - (uint64_t)count : (uint64_t)count, before = l->count;
    list_place at = list_seek(l, count < 0 ? l->count : 0);
    for (uint64_t i = l->count; i > 0 && left > 0; i--) {
        if (count < 0)
            at = list_before(l, at);
        bool gone = is_same(list_get(l, at), args[3]);
        if (gone) {
            at = list_remove(l, at);
            left--;
        } else if (count >= 0) {
            at = list_after(l, at);
        }
    }
    fc_resp_put_integer(out, (int64_t)(before - l->count));
    edit_end(&x, before > l->count);
    return 0;
}

typedef struct search {
    int64_t rank, count, most;
    bool counts;
} search;

static bool read_search(const fc_slice *args, uint32_t argc, search *s, fc_resp_out *out)
{
    *s = (search){.rank = 1, .count = 1};
    for (uint32_t i = 3; i < argc; i += 2) {
        bool rank = is_word(args[i], "rank"), count = is_word(args[i], "count");
        if (i + 1 == argc || !(rank || count || is_word(args[i], "maxlen"))) {
            say_syntax(out);
            return false;
        }
        if (rank && !read_integer(args[i + 1], &s->rank)) {
            say_not_integer(out);
            return false;
        }
        if (rank && s->rank == 0) {
            say_error(out, "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use "
                           "negative to start from the end of the list");
            return false;
        }
        if (count && !read_at_least(args[i + 1], 0, "ERR COUNT can't be negative", &s->count, out))
            return false;
        if (!rank && !count && !read_at_least(args[i + 1], 0, "ERR MAXLEN can't be negative", &s->most, out))
            return false;
        s->counts |= count;
    }
    return true;
}

static int lpos(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    search s;
    const entry *e = read_search(args, argc, &s, out)
                         ? find_typed(k, args[1], KV_LIST, call, out, s.counts ? say_empty_array : say_null)
                         : NULL;
    if (e == NULL)
        return 0;
    const list *l = entry_value(e);
    bool up = s.rank > 0;
    uint64_t skip = (up ? (uint64_t)s.rank : 0 - (uint64_t)s.rank) - 1, found = 0;
    uint64_t most = s.most && (uint64_t)s.most < l->count ? (uint64_t)s.most : l->count;
    fc_resp_out places = fc_resp_out_growing(SIZE_MAX / 2, out->protocol);
    list_place at = list_seek(l, up ? 0 : l->count);
    for (uint64_t i = 0; i < most && (s.count == 0 || found < (uint64_t)s.count); i++) {
        if (!up)
            at = list_before(l, at);
        if (is_same(list_get(l, at), args[2])) {
            if (skip > 0) {
                skip--;
            } else {
                fc_resp_put_integer(&places, (int64_t)(up ? i : l->count - 1 - i));
                found++;
            }
        }
        if (up)
            at = list_after(l, at);
    }
    if (s.counts)
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, found);
    else if (found == 0)
        say_null(out);
    fc_resp_put_raw(out, places.p, places.n);
    out->failed |= places.failed;
    fc_resp_out_free(&places);
    return 0;
}

static int llen(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    const entry *e = find_typed(k, args[1], KV_LIST, call, out, say_zero);
    if (e)
        fc_resp_put_integer(out, (int64_t)((const list *)entry_value(e))->count);
    return 0;
}

#define LIST .group = "list"
#define TWO_KEYS .first_key = 1, .last_key = 2, .key_step = 1
#define ALL_BUT_LAST .first_key = 1, .last_key = -2, .key_step = 1
#define READS .flags = FC_COMMAND_READS
#define GROWS .flags = FC_COMMAND_WRITES | FC_COMMAND_GROWS
#define TAKES .flags = FC_COMMAND_WRITES
#define WAITS .flags = FC_COMMAND_WRITES | FC_COMMAND_BLOCKS

const fc_command list_commands[] = {
    {"lpush", -3, GROWS, ONE_KEY, LIST, .run = lpush, .since = "1.0.0", .syntax = "key element...",
     .summary = "Add items before the first"},
    {"rpush", -3, GROWS, ONE_KEY, LIST, .run = rpush, .since = "1.0.0", .syntax = "key element...",
     .summary = "Add items behind the last"},
    {"lpushx", -3, GROWS, ONE_KEY, LIST, .run = lpushx, .since = "2.2.0", .syntax = "key element...",
     .summary = "LPUSH, if there is a list"},
    {"rpushx", -3, GROWS, ONE_KEY, LIST, .run = rpushx, .since = "2.2.0", .syntax = "key element...",
     .summary = "RPUSH, if there is a list"},
    {"linsert", 5, GROWS | FC_COMMAND_COSTLY, ONE_KEY, LIST, .run = linsert, .since = "2.2.0",
     .syntax = "key (BEFORE|AFTER) pivot element", .summary = "Add an item beside another"},
    {"llen", 2, READS, ONE_KEY, LIST, .run = llen, .since = "1.0.0", .syntax = "key", .summary = "Number of items"},
    {"lindex", 3, READS, ONE_KEY, LIST, .run = lindex, .since = "1.0.0", .syntax = "key index",
     .summary = "The item at an index"},
    {"lrange", 4, READS, ONE_KEY, LIST, .run = lrange, .since = "1.0.0", .syntax = "key start stop",
     .summary = "Items between two indexes"},
    {"lpos", -3, READS, ONE_KEY, LIST, .run = lpos, .since = "6.0.6",
     .syntax = "key element [RANK rank] [COUNT num-matches] [MAXLEN len]", .summary = "Indexes of an item"},
    {"lset", 4, GROWS, ONE_KEY, LIST, .run = lset, .since = "1.0.0", .syntax = "key index element",
     .summary = "Replace the item at an index"},
    {"ltrim", 4, TAKES, ONE_KEY, LIST, .run = ltrim, .since = "1.0.0", .syntax = "key start stop",
     .summary = "Remove all but the items between two indexes"},
    {"lrem", 4, TAKES | FC_COMMAND_COSTLY, ONE_KEY, LIST, .run = lrem, .since = "1.0.0", .syntax = "key count element",
     .summary = "Remove items by value"},
    {"lpop", -2, TAKES, ONE_KEY, LIST, .run = lpop, .since = "1.0.0", .syntax = "key [count]",
     .summary = "Take the first items"},
    {"rpop", -2, TAKES, ONE_KEY, LIST, .run = rpop, .since = "1.0.0", .syntax = "key [count]",
     .summary = "Take the last items"},
    {"lmpop", -4, TAKES, .count_at = 1, LIST, .run = lmpop, .since = "7.0.0",
     .syntax = "numkeys key... (LEFT|RIGHT) [COUNT count]", .summary = "Take items of the first list that has some"},
    {"lmove", 5, GROWS, TWO_KEYS, LIST, .run = lmove, .since = "6.2.0",
     .syntax = "source destination (LEFT|RIGHT) (LEFT|RIGHT)",
     .summary = "Move an item from one list's end to another's"},
    {"rpoplpush", 3, GROWS, TWO_KEYS, LIST, .run = rpoplpush, .since = "1.2.0", .syntax = "source destination",
     .summary = "Move a list's last item before another's first"},
    {"blpop", -3, WAITS, ALL_BUT_LAST, LIST, .run = blpop, .since = "2.0.0", .syntax = "key... timeout",
     .summary = "LPOP that waits"},
    {"brpop", -3, WAITS, ALL_BUT_LAST, LIST, .run = brpop, .since = "2.0.0", .syntax = "key... timeout",
     .summary = "RPOP that waits"},
    {"blmpop", -5, WAITS, .count_at = 2, LIST, .run = blmpop, .since = "7.0.0",
     .syntax = "timeout numkeys key... (LEFT|RIGHT) [COUNT count]", .summary = "LMPOP that waits"},
    {"blmove", 6, .flags = FC_COMMAND_WRITES | FC_COMMAND_GROWS | FC_COMMAND_BLOCKS, TWO_KEYS, LIST, .run = blmove,
     .since = "6.2.0", .syntax = "source destination (LEFT|RIGHT) (LEFT|RIGHT) timeout", .summary = "LMOVE that waits"},
    {"brpoplpush", 4, .flags = FC_COMMAND_WRITES | FC_COMMAND_GROWS | FC_COMMAND_BLOCKS, TWO_KEYS, LIST,
     .run = brpoplpush, .since = "2.2.0", .syntax = "source destination timeout", .summary = "RPOPLPUSH that waits"},
    {0},
};
