/* Checks what the router assumes about a pattern: every match starts with its literal prefix, and its twin that ignores
 * case matches whatever it matches. The input is a pattern, a newline and a text. */
#include "fc/proxy/regex.h"

#include <stdlib.h>
#include <string.h>

static void require(bool condition)
{
    if (!condition)
        abort();
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const char *start = (const char *)data, *newline = size > 0 ? memchr(start, '\n', size) : NULL;
    if (newline == NULL || newline - start > 200)
        return 0;
    char error[FC_REGEX_ERROR_MAX];
    fc_slice pattern = {start, (size_t)(newline - start)}, text = {newline + 1, size - pattern.n - 1};
    fc_regex *re = fc_regex_new(pattern, true, error);
    if (re == NULL)
        return 0;
    fc_regex *twin = fc_regex_ignoring_literal_case(re, error);
    require(twin != NULL ? twin->groups == re->groups : strstr(error, "too large") != NULL);
    fc_slice captures[FC_REGEX_GROUPS_MAX];
    if (fc_regex_matches(re, text, captures)) {
        require(text.n >= re->literal.n && memcmp(text.p, re->literal.p, re->literal.n) == 0);
        require(twin == NULL || fc_regex_matches(twin, text, NULL));
        for (const fc_slice *group = captures; group < captures + re->groups; group++)
            require(group->p == NULL || (group->p >= text.p && group->p + group->n <= text.p + text.n));
    }
    fc_regex_free(twin);
    fc_regex_free(re);
    return 0;
}
