/* The parameters of CONFIG GET and CONFIG SET. Each is a row in one of three tables:
 *
 *     active.c    parameters that change the server's behaviour
 *     tuning.c    Redis tuning options that have no observable effect here; their values are only remembered
 *     fixed.c     parameters that can be set only to the value that describes what the server does */
#pragma once

#include "kv/core/server.h"

#define PARAMETERS_MAX 256u
#define PARAMETER_TEXT_MAX 256u /* Capacity for a value or for the reason why a value is invalid. */

typedef enum parameter_type { PARAM_TEXT, PARAM_BOOL, PARAM_INTEGER, PARAM_MEMORY, PARAM_ENUM } parameter_type;

typedef struct parameter {
    const char *name, *alias;
    parameter_type type;
    int64_t min, max;    /* Inclusive range of PARAM_INTEGER and PARAM_MEMORY. */
    const char *choices; /* The words of PARAM_ENUM, separated by ", ". A word's position is its numeric value. */
    /* Accessors for all types but PARAM_TEXT. `set` receives only valid values, and is called on every node. */
    int64_t (*get)(const server *s);
    void (*set)(server *s, int64_t value);
    /* Accessors for PARAM_TEXT. `set_text` receives only results of `check` or `get_text`. */
    void (*get_text)(const server *s, char value[PARAMETER_TEXT_MAX]);
    void (*set_text)(server *s, const char *value);
    /* Optional. Returns the reason why `text` is invalid, or NULL. It may rewrite `value`, which holds the text, into
     * the form that CONFIG GET reports. */
    const char *(*check)(const server *s, fc_slice text, char value[PARAMETER_TEXT_MAX]);
    bool is_password;    /* requirepass, which is stored as a rule of the default user. */
    const char *initial; /* The value of a parameter without accessors. */
    const char *fixed;   /* The reason why the value cannot be changed, or NULL if it can. */
} parameter;

#define INTEGER(min_, max_) .type = PARAM_INTEGER, .min = (min_), .max = (max_)
#define MEMORY(min_, max_) .type = PARAM_MEMORY, .min = (min_), .max = (max_)
#define ENUM(choices_) .type = PARAM_ENUM, .choices = (choices_)
#define BOOLEAN .type = PARAM_BOOL

/* Each table ends with a row without a name. */
extern const parameter kvs_active_parameters[], kvs_tuning_parameters[], kvs_fixed_parameters[];

/* Returns the parameter with the given position in the three tables, or NULL after the last one. */
const parameter *kvs_parameter_at(uint32_t index);
/* Returns the position of the parameter with this case-insensitive name or alias, or -1. */
int kvs_parameter_find(fc_slice name);
/* Validates `text` and writes its canonical form to `value`. Returns false after writing the reason to `value`. */
bool kvs_parameter_parse(const server *s, uint32_t index, fc_slice text, char value[PARAMETER_TEXT_MAX]);
void kvs_parameter_get(const server *s, uint32_t index, char value[PARAMETER_TEXT_MAX]);
/* Changes a parameter on this node. `value` must be in canonical form. */
void kvs_parameter_set(server *s, uint32_t index, const char *value);
/* Parses a size such as "100mb". Returns false if it is invalid or exceeds INT64_MAX. */
bool kvs_parse_memory(fc_slice text, int64_t *bytes);
