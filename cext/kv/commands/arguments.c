#include "commands.h"

bool ks_read_at_least(fc_slice text, int64_t min, const char *error, int64_t *v, fc_resp_out *out)
{
    if (ks_read_integer(text, v) && *v >= min)
        return true;
    return ks_reply_error(out, error);
}

bool ks_read_signed_count(fc_slice text, int64_t *v, fc_resp_out *out)
{
    if (!ks_read_integer_or_reply(text, v, out))
        return false;
    if (*v == INT64_MIN)
        return ks_reply_error(
            out, "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807");
    return true;
}

bool ks_check_timeout(fc_slice text, fc_resp_out *out)
{
    long double seconds;
    if (!ks_read_long_double(text, &seconds))
        return ks_reply_error(out, "ERR timeout is not a float or out of range");
    if (seconds < 0)
        return ks_reply_error(out, "ERR timeout is negative");
    if (seconds * 1000 > (long double)INT64_MAX)
        return ks_reply_error(out, "ERR timeout is out of range");
    return true;
}

bool ks_read_pop_request(const fc_slice *args, uint32_t argc, uint32_t at, const char *first, const char *second,
                         pop_request *r, fc_resp_out *out)
{
    int64_t n;
    if (!ks_read_at_least(args[at], 1, "ERR numkeys should be greater than 0", &n, out))
        return false;
    if (n >= argc - at - 1 || !(fc_arg_is(args[at + 1 + n], first) || fc_arg_is(args[at + 1 + n], second)))
        return ks_reply_syntax(out);
    uint32_t where = at + 1 + (uint32_t)n;
    *r = (pop_request){args + at + 1, (uint32_t)n, fc_arg_is(args[where], second), 1};
    if (argc == where + 1)
        return true;
    if (argc < where + 3 || !fc_arg_is(args[where + 1], "count"))
        return ks_reply_syntax(out);
    if (!ks_read_at_least(args[where + 2], 1, "ERR count should be greater than 0", &r->count, out))
        return false;
    if (argc > where + 3)
        return ks_reply_syntax(out);
    return true;
}
