/* Taking items from the ends of lists, to answer them or to put them into another list, and the same for who waits. */
#include <stdlib.h>

#include "commands.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/list.h"

static void take(edit *x, bool back, uint64_t count, fc_resp_out *out)
{
    for (; count > 0; count--) {
        say_text(out, list_end(x->value, back));
        list_drop_end(x->value, back);
    }
    edit_end(x, true);
}

static uint64_t at_most(const edit *x, int64_t count)
{
    uint64_t there = ((const list *)x->value)->count;
    return (uint64_t)count < there ? (uint64_t)count : there;
}

/* key [count] */
static int pop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out, bool back)
{
    int64_t count = 1;
    if (argc > 3) {
        say_error(out, back ? "ERR wrong number of arguments for 'rpop' command"
                            : "ERR wrong number of arguments for 'lpop' command");
        return 0;
    }
    if (argc == 3 && !read_at_least(args[2], 0, "ERR value is out of range, must be positive", &count, out))
        return 0;
    edit x = edit_found(k, args[1], KV_LIST, call, out, argc == 3 ? fc_resp_put_null_array : say_null);
    if (x.value == NULL)
        return 0;
    if (argc == 3)
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, at_most(&x, count));
    if (count > 0)
        take(&x, back, at_most(&x, count), out);
    return 0;
}

int lpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return pop(k, args, argc, call, out, false);
}

int rpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return pop(k, args, argc, call, out, true);
}

/* --- the first of several lists */

/* 1: there is none yet. Otherwise its key is answered, and items: one, or an array of up to `count` (0: one by
 * itself). */
static int pop_first(fc_keyspace *k, const fc_slice *keys, uint32_t n, bool back, int64_t count, const fc_call *call,
                     fc_resp_out *out)
{
    for (uint32_t i = 0; i < n; i++) {
        entry *e = find(k, keys[i], call);
        if (e == NULL || (call->waited && entry_type(e) != KV_LIST))
            continue;
        edit x = edit_entry(k, e, KV_LIST, call, out);
        if (x.value == NULL)
            return 0;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
        say_text(out, keys[i]);
        if (count > 0)
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, at_most(&x, count));
        take(&x, back, count > 0 ? at_most(&x, count) : 1, out);
        return 0;
    }
    return 1;
}

int blpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return check_timeout(args[argc - 1], out) ? pop_first(k, args + 1, argc - 2, false, 0, call, out) : 0;
}

int brpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    return check_timeout(args[argc - 1], out) ? pop_first(k, args + 1, argc - 2, true, 0, call, out) : 0;
}

int blmpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    pop_request r;
    if (!read_pop_request(args, argc, 2, "left", "right", &r, out) || !check_timeout(args[1], out))
        return 0;
    return pop_first(k, r.keys, r.key_n, r.second, r.count, call, out);
}

int lmpop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    pop_request r;
    if (read_pop_request(args, argc, 1, "left", "right", &r, out) &&
        pop_first(k, r.keys, r.key_n, r.second, r.count, call, out) == 1)
        fc_resp_put_null_array(out);
    return 0;
}

/* --- from list to list */

/* 1: there is nothing to move yet. */
static int move(fc_keyspace *k, fc_slice from, fc_slice to, bool from_back, bool to_back, const fc_call *call,
                fc_resp_out *out)
{
    entry *e = find(k, from, call);
    if (e == NULL || (call->waited && entry_type(e) != KV_LIST))
        return 1;
    edit source = edit_entry(k, e, KV_LIST, call, out);
    if (source.value == NULL)
        return 0;
    const entry *there = find(k, to, call);
    if (there && entry_type(there) != KV_LIST) {
        say_wrong_type(out);
        return 0;
    }
    fc_slice item = list_end(source.value, from_back);
    char *copy = take_memory(item.n + 1);
    memcpy(copy, item.p, item.n);
    item.p = copy;
    say_text(out, item);
    list_drop_end(source.value, from_back);
    if (there == e) { /* in one go: it may be empty in between, and keeps its time */
        list_push(source.value, to_back, item);
        edit_end(&source, true);
    } else {
        edit_end(&source, true);
        edit target = edit_begin(k, to, KV_LIST, call, out);
        list_push(target.value, to_back, item);
        edit_end(&target, true);
    }
    free(copy);
    return 0;
}

static bool read_sides(const fc_slice *args, bool *from_back, bool *to_back, fc_resp_out *out)
{
    *from_back = is_word(args[0], "right");
    *to_back = is_word(args[1], "right");
    if ((*from_back || is_word(args[0], "left")) && (*to_back || is_word(args[1], "left")))
        return true;
    say_syntax(out);
    return false;
}

int blmove(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    bool from_back, to_back;
    if (!read_sides(args + 3, &from_back, &to_back, out) || !check_timeout(args[5], out))
        return 0;
    return move(k, args[1], args[2], from_back, to_back, call, out);
}

int brpoplpush(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    return check_timeout(args[3], out) ? move(k, args[1], args[2], true, false, call, out) : 0;
}

int lmove(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    bool from_back, to_back;
    if (read_sides(args + 3, &from_back, &to_back, out) &&
        move(k, args[1], args[2], from_back, to_back, call, out) == 1)
        say_null(out);
    return 0;
}

int rpoplpush(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    if (move(k, args[1], args[2], true, false, call, out) == 1)
        say_null(out);
    return 0;
}
