/* Lookup, parsing and formatting of CONFIG parameters. */
#include <inttypes.h>
#include <stdio.h>

#include "fc/base/event.h"
#include "kv/core/reply.h"
#include "parameter.h"

static const parameter *parameters[PARAMETERS_MAX + 1];

__attribute__((constructor)) static void register_parameters(void)
{
    const parameter *const tables[] = {kvs_active_parameters, kvs_tuning_parameters, kvs_fixed_parameters};
    uint32_t count = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(tables); i++)
        for (const parameter *p = tables[i]; p->name; p++) {
            bool is_duplicate = kvs_parameter_find((fc_slice){p->name, strlen(p->name)}) >= 0;
            if (count == PARAMETERS_MAX || is_duplicate)
                abort();
            parameters[count++] = p;
        }
}

extern feature kvs_parameters_feature;

/* Returns the values that CONFIG SET has given to parameters without accessors, by position. The others are NULL. */
static char **remembered_of(const server *s) { return server_state(s, &kvs_parameters_feature); }

const parameter *kvs_parameter_at(uint32_t index) { return parameters[index]; }

int kvs_parameter_find(fc_slice name)
{
    for (int i = 0; parameters[i]; i++)
        if (arg_is(name, parameters[i]->name) || (parameters[i]->alias && arg_is(name, parameters[i]->alias)))
            return i;
    return -1;
}

bool kvs_parse_memory(fc_slice text, int64_t *bytes)
{
    static const struct {
        const char *suffix;
        int64_t factor;
    } units[] = {{"", 1},        {"b", 1},        {"k", 1000},       {"kb", 1 << 10},
                 {"m", 1000000}, {"mb", 1 << 20}, {"g", 1000000000}, {"gb", 1 << 30}};
    size_t digits = 0;
    *bytes = 0;
    while (digits < text.n && text.p[digits] >= '0' && text.p[digits] <= '9') {
        int digit = text.p[digits] - '0';
        if (__builtin_mul_overflow(*bytes, 10, bytes) || __builtin_add_overflow(*bytes, digit, bytes))
            return false;
        digits++;
    }
    fc_slice suffix = {text.p + digits, text.n - digits};
    for (size_t i = 0; i < FC_ARRAY_LEN(units); i++)
        if (arg_is(suffix, units[i].suffix))
            return !__builtin_mul_overflow(*bytes, units[i].factor, bytes);
    return false;
}

/* Returns the word with the given position among the choices of a boolean or an enumeration; p is NULL after the last
 * word. */
static fc_slice choice_at(const parameter *p, int64_t position)
{
    const char *word = p->type == PARAM_BOOL ? "no, yes" : p->choices; /* The words are separated by ", ". */
    for (; position > 0; position--) {
        const char *space = strchr(word, ' ');
        if (!space)
            return (fc_slice){NULL, 0};
        word = space + 1;
    }
    return (fc_slice){word, strcspn(word, ",")};
}

/* Copies `text`, which must fit, to `value` as a C string. */
static void copy_text(char value[PARAMETER_TEXT_MAX], fc_slice text)
{
    char *end = fc_slice_write(value, text);
    *end = 0;
}

static void format_number(const parameter *p, int64_t number, char value[PARAMETER_TEXT_MAX])
{
    if (p->type == PARAM_INTEGER || p->type == PARAM_MEMORY)
        snprintf(value, PARAMETER_TEXT_MAX, "%" PRId64, number);
    else
        copy_text(value, choice_at(p, number));
}

static bool fail(char reason[PARAMETER_TEXT_MAX], const char *text)
{
    snprintf(reason, PARAMETER_TEXT_MAX, "%s", text);
    return false;
}

/* Sets *number to the position of `text` among the parameter's choices. Returns false after writing `reason`. */
static bool parse_choice(const parameter *p, fc_slice text, int64_t *number, char reason[PARAMETER_TEXT_MAX])
{
    for (int64_t position = 0; choice_at(p, position).p; position++)
        if (fc_slice_equal_nocase(text, choice_at(p, position))) {
            *number = position;
            return true;
        }
    if (p->type == PARAM_BOOL)
        return fail(reason, "argument must be 'yes' or 'no'");
    snprintf(reason, PARAMETER_TEXT_MAX, "argument(s) must be one of the following: %s", p->choices);
    return false;
}

/* Like arg_number, but rejects leading zeros. */
static bool parse_integer(fc_slice text, int64_t *number)
{
    char digits[FC_RESP_INTEGER_MAX];
    return arg_number(text, number) && fc_resp_format_integer(digits, *number) == text.n;
}

/* Parses the value of any type but PARAM_TEXT. Returns false after writing the reason why it is invalid. */
static bool parse_number(const parameter *p, fc_slice text, int64_t *number, char reason[PARAMETER_TEXT_MAX])
{
    if (p->type == PARAM_BOOL || p->type == PARAM_ENUM)
        return parse_choice(p, text, number, reason);
    if (p->type == PARAM_MEMORY && !kvs_parse_memory(text, number))
        return fail(reason, "argument must be a memory value");
    if (p->type == PARAM_INTEGER && !parse_integer(text, number))
        return fail(reason, "argument couldn't be parsed into an integer");
    if (*number >= p->min && *number <= p->max)
        return true;
    snprintf(reason, PARAMETER_TEXT_MAX, "argument must be between %" PRId64 " and %" PRId64 " inclusive", p->min,
             p->max);
    return false;
}

/* A fixed parameter accepts only its current value. */
bool kvs_parameter_parse(const server *s, uint32_t index, fc_slice text, char value[PARAMETER_TEXT_MAX])
{
    const parameter *p = parameters[index];
    int64_t number;
    if (p->type == PARAM_TEXT) {
        bool fits = text.n < PARAMETER_TEXT_MAX && !memchr(text.p, 0, text.n);
        if (!fits && !p->check)
            return fail(value, "argument must have at most 255 bytes and no NUL bytes");
        /* A text that does not fit is left to `check`, which may write a shorter form, such as a password's hash. */
        copy_text(value, (fc_slice){text.p, fits ? text.n : 0});
    } else if (parse_number(p, text, &number, value)) {
        format_number(p, number, value);
    } else {
        return false;
    }
    const char *reason = p->check ? p->check(s, text, value) : NULL;
    if (reason)
        return fail(value, reason);
    if (p->fixed) {
        char current[PARAMETER_TEXT_MAX];
        kvs_parameter_get(s, index, current);
        if (!arg_is((fc_slice){value, strlen(value)}, current))
            return fail(value, p->fixed); /* That field holds the reason why the parameter cannot change. */
    }
    return true;
}

void kvs_parameter_get(const server *s, uint32_t index, char value[PARAMETER_TEXT_MAX])
{
    const parameter *p = parameters[index];
    if (p->get)
        format_number(p, p->get(s), value);
    else if (p->get_text)
        p->get_text(s, value);
    else /* The parameter has no effect here, so it reports the value that was last set, or else its default. */
        snprintf(value, PARAMETER_TEXT_MAX, "%s", remembered_of(s)[index] ? remembered_of(s)[index] : p->initial);
}

/* Changes a parameter on this node to the canonical `value`. One without a setter has no effect, so its value is only
 * remembered for CONFIG GET. */
void kvs_parameter_set(server *s, uint32_t index, const char *value)
{
    const parameter *p = parameters[index];
    char current[PARAMETER_TEXT_MAX];
    int64_t number;
    kvs_parameter_get(s, index, current);
    if (p->fixed || !strcmp(current, value))
        return;
    if (p->set) {
        char reason[PARAMETER_TEXT_MAX];
        if (parse_number(p, (fc_slice){value, strlen(value)}, &number, reason))
            p->set(s, number);
    } else if (p->set_text) {
        p->set_text(s, value);
    } else {
        free(remembered_of(s)[index]);
        remembered_of(s)[index] = strdup(value);
        if (!remembered_of(s)[index])
            fc_out_of_memory(0);
    }
}

static void free_values(server *s)
{
    for (uint32_t i = 0; i < PARAMETERS_MAX; i++)
        free(remembered_of(s)[i]);
}

feature kvs_parameters_feature = {.server_bytes = PARAMETERS_MAX * sizeof(char *), .free = free_values};
