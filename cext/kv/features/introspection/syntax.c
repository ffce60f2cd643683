/* Converts a command's syntax string into the argument tree of COMMAND DOCS, which redis-cli and client generators use.
 *
 *     key [NX|XX] [EX seconds] (field value)... [member...]
 *
 * Uppercase words are literal tokens, and lowercase words are values. A token belongs to the value that follows it. [ ]
 * marks optional arguments, | separates alternatives within brackets, and ... means one or more. */
#include <string.h>

#include "fc/base/slice.h"
#include "introspection.h"
#include "kv/core/reply.h"

typedef struct argument {
    /* In the syntax "EX seconds", `token` is "EX" and `value` is "seconds". For a group of arguments, `value` is the
     * text between the brackets. */
    fc_slice token, value;
    bool group, optional, multiple, multiple_token;
} argument;

/* Returns the end of the word or bracketed group at `p`. */
static const char *skip_term(const char *p, const char *end)
{
    int depth = 0;
    for (; p < end; p++) {
        if (depth == 0 && strchr(" |]).", *p))
            break;
        if (*p == '[' || *p == '(')
            depth++;
        else if (*p == ']' || *p == ')')
            depth--;
    }
    return p;
}

static bool consume_ellipsis(const char **p, const char *end)
{
    if (end - *p < 3 || memcmp(*p, "...", 3) != 0)
        return false;
    *p += 3;
    return true;
}

/* Returns whether a value or a group follows the token that ends at `p`. */
static bool is_followed_by_value(const char *p, const char *end)
{
    return p + 1 < end && p[0] == ' ' && (p[1] == '(' || fc_ascii_is_lower(p[1]));
}

/* Parses the argument at *p and advances *p past it. */
static argument next_argument(const char **p, const char *end)
{
    argument a = {0};
    const char *from = *p;
    *p = skip_term(from, end);
    if (*from == '[' || *from == '(') {
        const char *inner = from + 1;
        const char *close = *p - 1;
        argument only = next_argument(&inner, close);
        /* The brackets hold only one argument, as in "[NX]", so use it directly instead of creating a group. */
        if (inner == close)
            a = only;
        else
            a = (argument){.group = true, .value = {from + 1, (size_t)(close - from - 1)}};
        a.optional = *from == '[';
        bool repeats = consume_ellipsis(p, end);
        /* In a form such as "[GET pattern]...", the token is repeated with each value. */
        a.multiple_token = repeats && a.token.n > 0;
        a.multiple |= repeats;
        return a;
    }
    fc_slice word = {from, (size_t)(*p - from)};
    /* A lower-case word is a value. An upper-case word is a token, which may introduce a value, as in "COUNT count". */
    if (fc_ascii_is_lower(*from)) {
        a.value = word;
    } else if (is_followed_by_value(*p, end)) {
        *p += 1; /* Skip the space. */
        a = next_argument(p, end);
        a.token = word;
        return a;
    } else {
        a.token = word;
    }
    a.multiple = consume_ellipsis(p, end);
    return a;
}

/* Returns whether the text is a list of alternatives rather than a sequence. */
static bool is_choice(fc_slice text)
{
    const char *end = text.p + text.n;
    for (const char *p = text.p; p < end; p++) {
        next_argument(&p, end);
        if (p < end && *p == '|')
            return true;
    }
    return false;
}

/* Returns the argument's type in the terms of COMMAND DOCS. Keys are recognized by their names in the syntax. */
static const char *type_of(const argument *a)
{
    static const char *const keys[] = {"key", "source", "destination", "newkey", "key1", "key2"};
    if (a->group)
        return is_choice(a->value) ? "oneof" : "block";
    for (size_t i = 0; i < FC_ARRAY_LEN(keys); i++)
        if (arg_is(a->value, keys[i]))
            return "key";
    return a->value.n ? "string" : "pure-token";
}

/* Writes one argument for COMMAND DOCS. Its name is the first word of its value or token, in lower case. */
static void put_argument(fc_resp_out *out, const argument *a)
{
    char name[32];
    fc_slice label = a->value.n ? a->value : a->token;
    size_t length = 0;
    while (length < label.n && length < sizeof name && !strchr(" |.", label.p[length]))
        length++;
    for (size_t i = 0; i < length; i++)
        name[i] = fc_ascii_lower(label.p[i]);
    uint32_t flag_count = a->optional + a->multiple + a->multiple_token;
    uint32_t optional_fields = (a->token.n > 0) + (flag_count > 0) + a->group;
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2 + optional_fields);
    PUT_TEXT(out, "name");
    fc_resp_put_blob(out, name, length);
    put_text_field(out, "type", type_of(a));
    if (a->token.n) {
        PUT_TEXT(out, "token");
        fc_resp_put_blob(out, a->token.p, a->token.n);
    }
    if (flag_count) {
        PUT_TEXT(out, "flags");
        fc_resp_put_aggregate(out, FC_RESP_SET, flag_count);
        if (a->optional)
            PUT_RAW(out, "+optional\r\n");
        if (a->multiple)
            PUT_RAW(out, "+multiple\r\n");
        if (a->multiple_token)
            PUT_RAW(out, "+multiple_token\r\n");
    }
    if (a->group) {
        PUT_TEXT(out, "arguments");
        kvs_put_arguments(out, a->value);
    }
}

/* Writes the arguments of a syntax string as an array, after a first pass that counts them. Each p++ skips a
 * separator. */
void kvs_put_arguments(fc_resp_out *out, fc_slice syntax)
{
    const char *end = syntax.p + syntax.n;
    uint32_t count = 0;
    for (const char *p = syntax.p; p < end; p++, count++)
        next_argument(&p, end);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
    for (const char *p = syntax.p; p < end; p++) {
        argument a = next_argument(&p, end);
        put_argument(out, &a);
    }
}
