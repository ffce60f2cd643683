/* Checks that scanning a JSON value does not depend on trailing input, and that each slice of a parsed job is valid
 * JSON. */
#include <stdlib.h>
#include <string.h>

#include "fc/proto/jobtext.h"
#include "fc/proto/json.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static const fc_slice option_names[] = {
    {"priority", 8}, {"unique_for", 10}, {"notify", 6}, {"enqueue_token", 13}, {"enqueue_token_ttl", 17}};
static const fc_jobtext_options options = {option_names, FC_ARRAY_LEN(option_names)};

static void must(bool holds)
{
    if (!holds)
        abort();
}

/* Checks that the members form a valid object when wrapped in braces. */
static void check_members(fc_slice members)
{
    char *text = malloc(members.n + 2);
    must(text != NULL);
    text[0] = '{';
    if (members.n > 0)
        memcpy(text + 1, members.p, members.n);
    text[members.n + 1] = '}';
    fc_slice value;
    must(fc_json_value(text, text + members.n + 2, &value) == text + members.n + 2);
    free(text);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char *text = malloc(size + 1);
    must(text != NULL);
    memcpy(text, data, size);
    fc_slice value, again;
    const char *end = fc_json_value(text, text + size, &value);
    if (end != NULL) {
        must(value.p >= text && value.p + value.n == end && end <= text + size);
        bool number = *value.p == '-' || (*value.p >= '0' && *value.p <= '9');
        must(number || (fc_json_value(value.p, end, &again) == end && again.n == value.n));
    }
    fc_jobtext job;
    const char *p = fc_json_skip_space(text, text + size), *after = fc_jobtext_read(p, text + size, options, &job);
    must(after == NULL || after == end);
    if (after != NULL) {
        check_members(job.before);
        check_members(job.after);
        check_members(job.custom);
        char *packed = malloc(fc_jobtext_packed_max(&job));
        must(packed != NULL && fc_jobtext_pack(&job, (uint64_t)size << 30, packed) <= fc_jobtext_packed_max(&job));
        free(packed);
    }
    free(text);
    return 0;
}
