#include "fc/proto/json.h"

#include <string.h>

#include "fc/base/slice.h"

/* Return whether `c` needs special handling in a JSON string: a quote, backslash or control character. */
static inline bool is_special(char c) { return (uint8_t)c < 0x20 || c == '"' || c == '\\'; }

static int hex4(const char *p)
{
    int value = 0;
    for (int i = 0; i < 4; i++) {
        int digit = fc_hex_value(p[i]);
        if (digit < 0)
            return -1;
        value = value << 4 | digit;
    }
    return value;
}

/* Scans an escape sequence, starting after the backslash. */
static const char *escape(const char *p, const char *end, bool strict)
{
    if (p == end)
        return NULL;
    if (*p != 'u')
        return *p != '\0' && strchr("\"\\/bfnrt", *p) != NULL ? p + 1 : NULL;
    int unit = end - p > 4 ? hex4(p + 1) : -1;
    if (unit < 0 || (strict && unit >= 0xdc00 && unit < 0xe000))
        return NULL;
    p += 5;
    if (!strict || unit < 0xd800 || unit >= 0xe000)
        return p;
    int low = end - p > 5 && p[0] == '\\' && p[1] == 'u' ? hex4(p + 2) : -1;
    return low >= 0xdc00 && low < 0xe000 ? p + 6 : NULL;
}

/* Scans a string from after its opening quote, and returns its end. */
static const char *string(const char *p, const char *end, bool strict)
{
    while (p < end) {
        if (!is_special(*p)) {
            p++;
        } else if (*p == '"') {
            return p + 1;
        } else if (*p != '\\' || (p = escape(p + 1, end, strict)) == NULL) {
            return NULL;
        }
    }
    return NULL;
}

static const char *digits(const char *p, const char *end)
{
    const char *begin = p;
    while (p < end && *p >= '0' && *p <= '9')
        p++;
    return p > begin ? p : NULL;
}

/* A number of this length with a two-digit exponent cannot overflow a double. */
#define PLAIN_NUMBER_MAX 200

static const char *number(const char *p, const char *end, bool strict)
{
    const char *begin = p, *exponent;
    if (*p == '-')
        p++;
    if (p < end && *p == '0')
        p++;
    else if ((p = digits(p, end)) == NULL)
        return NULL;
    if (p < end && *p == '.' && (p = digits(p + 1, end)) == NULL)
        return NULL;
    if (p < end && (*p == 'e' || *p == 'E')) {
        p++;
        if (p < end && (*p == '+' || *p == '-'))
            p++;
        exponent = p;
        p = digits(p, end);
        if (strict && p != NULL && p - exponent > 2)
            return NULL;
    }
    return strict && p != NULL && p - begin > PLAIN_NUMBER_MAX ? NULL : p;
}

static const char *word(const char *p, const char *end, const char *wanted, size_t n)
{
    return (size_t)(end - p) >= n && memcmp(p, wanted, n) == 0 ? p + n : NULL;
}

static const char *scalar(const char *p, const char *end, bool strict)
{
    switch (*p) {
    case '"':
        return string(p + 1, end, strict);
    case 't':
        return word(p, end, "true", 4);
    case 'f':
        return word(p, end, "false", 5);
    case 'n':
        return word(p, end, "null", 4);
    default:
        return number(p, end, strict);
    }
}

/* Scans a member's name and the colon after it. */
static const char *name_of(const char *p, const char *end, bool strict, fc_slice *name)
{
    p = fc_json_skip_space(p, end);
    if (p == end || *p != '"')
        return NULL;
    const char *begin = p + 1;
    if ((p = string(begin, end, strict)) == NULL)
        return NULL;
    *name = (fc_slice){begin, (size_t)(p - 1 - begin)};
    p = fc_json_skip_space(p, end);
    return p < end && *p == ':' ? p + 1 : NULL;
}

/* The open arrays and objects. A scan does not recurse, so deeply nested input cannot overflow the stack. */
typedef struct nesting {
    unsigned depth, max;
    char closing[FC_JSON_JAVASCRIPT_DEPTH_MAX];
} nesting;

/* Scans the closing brackets after a value, and the comma if a container stays open. */
static const char *close_containers(const char *p, const char *end, nesting *open)
{
    for (; open->depth; open->depth--, p++) {
        p = fc_json_skip_space(p, end);
        if (p < end && *p == ',')
            return p + 1;
        if (p == end || *p != open->closing[open->depth - 1])
            return NULL;
    }
    return p;
}

/* Scans one value and returns its end, or NULL. `strict` also rejects lone surrogates and numbers that may overflow. */
static const char *scan(const char *p, const char *end, bool strict)
{
    nesting open;
    fc_slice name;
    open.depth = 0;
    open.max = strict ? FC_JSON_DEPTH_MAX : FC_JSON_JAVASCRIPT_DEPTH_MAX;
    do {
        if (open.depth && open.closing[open.depth - 1] == '}' && (p = name_of(p, end, strict, &name)) == NULL)
            return NULL;
        p = fc_json_skip_space(p, end);
        if (p == end)
            return NULL;
        if (*p == '{' || *p == '[') {
            if (open.depth == open.max)
                return NULL;
            char closing = open.closing[open.depth++] = *p == '{' ? '}' : ']';
            p = fc_json_skip_space(p + 1, end);
            if (p == end || *p != closing)
                continue;
        } else if ((p = scalar(p, end, strict)) == NULL) {
            return NULL;
        }
        p = close_containers(p, end, &open);
    } while (p != NULL && open.depth);
    return p;
}

const char *fc_json_value(const char *p, const char *end, fc_slice *value)
{
    const char *begin = fc_json_skip_space(p, end);
    if ((p = scan(begin, end, true)) != NULL)
        *value = (fc_slice){begin, (size_t)(p - begin)};
    return p;
}

bool fc_json_parses_in_javascript(fc_slice text)
{
    const char *end = text.p + text.n, *p = scan(text.p, end, false);
    return p != NULL && fc_json_skip_space(p, end) == end;
}

const char *fc_json_member(const char *p, const char *end, bool first, fc_slice *name, fc_slice *value)
{
    *value = (fc_slice){NULL, 0};
    p = fc_json_skip_space(p, end);
    if (p == end)
        return NULL;
    if (*p == '}')
        return p + 1;
    if (!first && *p != ',')
        return NULL;
    p = name_of(first ? p : p + 1, end, true, name);
    return p == NULL ? NULL : fc_json_value(p, end, value);
}
