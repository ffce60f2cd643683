/* Parser for HTTP Structured Field dictionaries (RFC 9651). Each function advances the slice `s` past the text that it
 * has parsed. */
#include "structured_field.h"

#include <string.h>

#define DIGITS "0123456789"
#define LOWER "abcdefghijklmnopqrstuvwxyz"
#define LETTERS LOWER "ABCDEFGHIJKLMNOPQRSTUVWXYZ"

static bool take(fc_slice *s, const char *set)
{
    if (!s->n || !*s->p || !strchr(set, *s->p))
        return false;
    s->p++;
    s->n--;
    return true;
}

static size_t take_all(fc_slice *s, const char *set)
{
    size_t n = 0;
    while (take(s, set))
        n++;
    return n;
}

/* Parse a key (RFC 9651 4.2.3.3). */
static bool parse_key(fc_slice *s, fc_slice *key)
{
    key->p = s->p;
    if (!take(s, LOWER "*"))
        return false;
    key->n = 1 + take_all(s, LOWER DIGITS "_-.*");
    return true;
}

/* Parse an integer or decimal (RFC 9651 4.2.4). */
static bool parse_number(fc_slice *s, sf_member *value)
{
    int sign = take(s, "-") ? -1 : 1;
    const char *digits = s->p;
    size_t n = take_all(s, DIGITS);
    if (n == 0 || n > 15)
        return false;
    if (take(s, ".")) {
        size_t fraction = take_all(s, DIGITS);
        return n <= 12 && fraction >= 1 && fraction <= 3;
    }
    value->type = SF_INTEGER;
    for (size_t i = 0; i < n; i++)
        value->number = value->number * 10 + sign * (digits[i] - '0');
    return true;
}

/* Parse a string after its opening quote (RFC 9651 4.2.5). */
static bool parse_string(fc_slice *s)
{
    while (!take(s, "\"")) {
        if (take(s, "\\")) {
            if (!take(s, "\"\\"))
                return false;
            continue;
        }
        if (!s->n || (unsigned char)*s->p < ' ' || (unsigned char)*s->p > '~')
            return false;
        s->p++;
        s->n--;
    }
    return true;
}

/* Parse a bare item (RFC 9651 4.2.3.1). Dates and display strings are rejected, because RFC 9213 builds on RFC 8941,
 * which lacks them. */
static bool parse_bare_item(fc_slice *s, sf_member *value)
{
    value->type = SF_OTHER;
    value->number = 0;
    if (take(s, "\""))
        return parse_string(s);
    if (take(s, LETTERS "*")) {
        take_all(s, LETTERS DIGITS "!#$%&'*+-.^_`|~:/");
        return true;
    }
    if (take(s, ":")) {
        take_all(s, LETTERS DIGITS "+/=");
        return take(s, ":");
    }
    if (take(s, "?")) {
        value->type = SF_BOOLEAN;
        value->number = take(s, "1");
        return value->number || take(s, "0");
    }
    return parse_number(s, value);
}

/* Validate and skip parameters (RFC 9651 4.2.3.2). */
static bool parse_parameters(fc_slice *s)
{
    sf_member ignored;
    while (take(s, ";")) {
        take_all(s, " ");
        if (!parse_key(s, &ignored.key) || (take(s, "=") && !parse_bare_item(s, &ignored)))
            return false;
    }
    return true;
}

/* Validate and skip an inner list after its opening parenthesis (RFC 9651 4.2.1.2). */
static bool parse_inner_list(fc_slice *s)
{
    sf_member ignored;
    take_all(s, " ");
    for (bool separated = true; !take(s, ")"); separated = take_all(s, " ") > 0)
        if (!separated || !parse_bare_item(s, &ignored) || !parse_parameters(s))
            return false;
    return true;
}

/* Implements one step of the dictionary parsing algorithm in RFC 9651 4.2.2. */
bool proxy_sf_dictionary_next(fc_slice *text, sf_member *member)
{
    *member = (sf_member){.type = SF_BOOLEAN, .number = 1};
    if (!parse_key(text, &member->key))
        return false;
    if (take(text, "=")) {
        member->type = SF_OTHER;
        if (!(take(text, "(") ? parse_inner_list(text) : parse_bare_item(text, member)))
            return false;
    }
    if (!parse_parameters(text))
        return false;
    take_all(text, " \t");
    if (!text->n)
        return true;
    if (!take(text, ","))
        return false;
    take_all(text, " \t");
    return text->n > 0;
}
