#include <math.h>

#include "commands.h"

bool read_at_least(fc_slice text, int64_t least, const char *otherwise, int64_t *v, fc_resp_out *out)
{
    if (read_integer(text, v) && *v >= least)
        return true;
    say_error(out, otherwise);
    return false;
}

bool read_signed_count(fc_slice text, int64_t *v, fc_resp_out *out)
{
    if (!read_integer(text, v)) {
        say_not_integer(out);
        return false;
    }
    if (*v == INT64_MIN) {
        say_error(out, "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807");
        return false;
    }
    return true;
}

bool check_timeout(fc_slice text, fc_resp_out *out)
{
    long double seconds;
    const char *wrong = !read_long_double(text, &seconds) ? "ERR timeout is not a float or out of range"
                        : seconds<0 ? "ERR timeout is negative" : seconds * 1000>(long double) INT64_MAX
                            ? "ERR timeout is out of range"
                            : NULL;
    if (wrong)
        say_error(out, wrong);
    return wrong == NULL;
}

bool read_pop_request(const fc_slice *args, uint32_t argc, uint32_t at, const char *first, const char *second,
                      pop_request *r, fc_resp_out *out)
{
    int64_t n;
    if (!read_at_least(args[at], 1, "ERR numkeys should be greater than 0", &n, out))
        return false;
    if (n >= argc - at - 1 || !(is_word(args[at + 1 + n], first) || is_word(args[at + 1 + n], second))) {
        say_syntax(out);
        return false;
    }
    uint32_t where = at + 1 + (uint32_t)n;
    *r = (pop_request){args + at + 1, (uint32_t)n, is_word(args[where], second), 1};
    if (argc == where + 1)
        return true;
    if (argc < where + 3 || !is_word(args[where + 1], "count")) {
        say_syntax(out);
        return false;
    }
    if (!read_at_least(args[where + 2], 1, "ERR count should be greater than 0", &r->count, out))
        return false;
    if (argc > where + 3) {
        say_syntax(out);
        return false;
    }
    return true;
}
