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
    if (*v == INT64_MIN) /* Callers negate a negative count, which would overflow for this one. */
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
