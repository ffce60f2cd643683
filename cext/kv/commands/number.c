/* Strings that are numbers. */
#include <math.h>

#include "kv/keyspace/entry.h"

static int add_to(fc_keyspace *k, const fc_slice *args, int64_t by, const fc_call *call, fc_resp_out *out)
{
    entry *e = find(k, args[1], call);
    int64_t v = 0;
    if (e != NULL && e->type != KV_STRING) {
        say_wrong_type(out);
    } else if (e != NULL && !read_integer(string_of(e), &v)) {
        say_not_integer(out);
    } else if (__builtin_add_overflow(v, by, &v)) {
        say_error(out, "ERR increment or decrement would overflow");
    } else {
        char text[FC_RESP_INTEGER_MAX];
        put_string(k, args[1], e, (fc_slice){text, fc_resp_format_integer(text, v)}, true, call);
        fc_resp_put_integer(out, v);
    }
    return 0;
}

static int incr(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    return add_to(k, args, 1, call, out);
}

static int decr(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    return add_to(k, args, -1, call, out);
}

static int incrby(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    int64_t by;
    if (read_integer(args[2], &by))
        return add_to(k, args, by, call, out);
    say_not_integer(out);
    return 0;
}

static int decrby(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    int64_t by;
    if (!read_integer(args[2], &by))
        say_not_integer(out);
    else if (by == INT64_MIN)
        say_error(out, "ERR decrement would overflow");
    else
        return add_to(k, args, -by, call, out);
    return 0;
}

static int incrbyfloat(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    (void)argc;
    entry *e = find(k, args[1], call);
    long double v = 0, by;
    if (e != NULL && e->type != KV_STRING) {
        say_wrong_type(out);
    } else if ((e != NULL && !read_long_double(string_of(e), &v)) || !read_long_double(args[2], &by)) {
        say_not_float(out);
    } else if (v += by, !isfinite(v)) {
        say_error(out, "ERR increment would produce NaN or Infinity");
    } else {
        char text[LONG_DOUBLE_MAX];
        size_t n = write_long_double(text, v);
        put_string(k, args[1], e, (fc_slice){text, n}, true, call);
        fc_resp_put_blob(out, text, n);
    }
    return 0;
}

#define GROWS .flags = FC_COMMAND_WRITES | FC_COMMAND_GROWS, .group = "string"

const fc_command number_commands[] = {
    {.name = "decr",
     .arity = 2,
     GROWS,
     ONE_KEY,
     .run = decr,
     .since = "1.0.0",
     .syntax = "key",
     .summary = "Take one from a number"},
    {.name = "decrby",
     .arity = 3,
     GROWS,
     ONE_KEY,
     .run = decrby,
     .since = "1.0.0",
     .syntax = "key decrement",
     .summary = "Take from a number"},
    {.name = "incr",
     .arity = 2,
     GROWS,
     ONE_KEY,
     .run = incr,
     .since = "1.0.0",
     .syntax = "key",
     .summary = "Add one to a number"},
    {.name = "incrby",
     .arity = 3,
     GROWS,
     ONE_KEY,
     .run = incrby,
     .since = "1.0.0",
     .syntax = "key increment",
     .summary = "Add to a number"},
    {.name = "incrbyfloat",
     .arity = 3,
     GROWS,
     ONE_KEY,
     .run = incrbyfloat,
     .since = "2.6.0",
     .syntax = "key increment",
     .summary = "Add to a number with decimals"},
    {0},
};
