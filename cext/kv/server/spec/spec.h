/* Command specifications: the flags, ACL categories, tips and key access of every command and subcommand. COMMAND
 * reports them, and access control depends on them. A command without a specification is denied to every user that has
 * any restriction.
 *
 * The rows are in data_commands.c and server_commands.c. A test compares them with those of a real Redis. */
#ifndef FC_KV_SERVER_SPEC_SPEC_H
#define FC_KV_SERVER_SPEC_SPEC_H

#include "fc/base/base.h"

#define SPECS_MAX 512u
#define KEY_SPECS_MAX 3u

enum { /* Command flags, in the order of kvs_spec_flag_names. */
       SPEC_WRITE = 1 << 0,
       SPEC_READONLY = 1 << 1,
       SPEC_DENYOOM = 1 << 2,
       SPEC_ADMIN = 1 << 3,
       SPEC_PUBSUB = 1 << 4,
       SPEC_NOSCRIPT = 1 << 5,
       SPEC_BLOCKING = 1 << 6,
       SPEC_LOADING = 1 << 7,
       SPEC_STALE = 1 << 8,
       SPEC_SKIP_MONITOR = 1 << 9,
       SPEC_SKIP_SLOWLOG = 1 << 10,
       SPEC_ASKING = 1 << 11,
       SPEC_FAST = 1 << 12,
       SPEC_NO_AUTH = 1 << 13,
       SPEC_NO_MANDATORY_KEYS = 1 << 14,
       SPEC_NO_ASYNC_LOADING = 1 << 15,
       SPEC_NO_MULTI = 1 << 16,
       SPEC_MOVABLEKEYS = 1 << 17,
       SPEC_ALLOW_BUSY = 1 << 18,
       /* The command reveals keys that it does not name, so it requires read access to all keys. Not reported. */
       SPEC_READS_ANY_KEY = 1 << 19,
};

enum { /* ACL categories, in the order of kvs_category_names. */
       CAT_KEYSPACE = 1 << 0,
       CAT_READ = 1 << 1,
       CAT_WRITE = 1 << 2,
       CAT_SET = 1 << 3,
       CAT_SORTEDSET = 1 << 4,
       CAT_LIST = 1 << 5,
       CAT_HASH = 1 << 6,
       CAT_STRING = 1 << 7,
       CAT_BITMAP = 1 << 8,
       CAT_HYPERLOGLOG = 1 << 9,
       CAT_GEO = 1 << 10,
       CAT_STREAM = 1 << 11,
       CAT_PUBSUB = 1 << 12,
       CAT_ADMIN = 1 << 13,
       CAT_FAST = 1 << 14,
       CAT_SLOW = 1 << 15,
       CAT_BLOCKING = 1 << 16,
       CAT_DANGEROUS = 1 << 17,
       CAT_CONNECTION = 1 << 18,
       CAT_TRANSACTION = 1 << 19,
       CAT_SCRIPTING = 1 << 20,
};

enum { /* How a command uses a key, in the order of kvs_key_flag_names. */
       KEY_RO = 1 << 0,
       KEY_RW = 1 << 1,
       KEY_OW = 1 << 2,     /* Overwritten. */
       KEY_RM = 1 << 3,     /* Removed. */
       KEY_ACCESS = 1 << 4, /* The reply or another key receives its data. Requires read permission. */
       KEY_UPDATE = 1 << 5, /* This flag and the next two require write permission. */
       KEY_INSERT = 1 << 6,
       KEY_DELETE = 1 << 7,
       KEY_NOT_KEY = 1 << 8, /* A shard channel, which is routed like a key. */
       KEY_INCOMPLETE = 1 << 9,
       KEY_VARIABLE = 1 << 10,
};

/* The names of the bits above. Each array ends with NULL. */
extern const char *const kvs_spec_flag_names[], *const kvs_category_names[], *const kvs_key_flag_names[];

typedef enum key_search { SEARCH_RANGE, SEARCH_COUNTED, SEARCH_KEYWORD, SEARCH_UNKNOWN } key_search;

/* The position of some keys among a command's arguments, as in Redis's key specifications. */
typedef struct key_spec {
    uint16_t flags; /* 0 if the element is unused. */
    key_search search;
    /* Index of the first key, of the numkeys argument, or of the argument at which the search for `keyword` starts. */
    int8_t index;
    int8_t last; /* Offset of the last key from the first; negative values count from the last argument. */
    int8_t step;
    int8_t limit; /* 2 if only the first half of the remaining arguments are keys. */
    const char *keyword;
} key_spec;

#define KEY(index_, flags_) KEYS(index_, 0, 1, flags_)
#define KEYS(index_, last_, step_, flags_) {flags_, SEARCH_RANGE, index_, last_, step_, 0, NULL}
#define COUNTED_KEYS(index_, flags_) {flags_, SEARCH_COUNTED, index_, 0, 1, 0, NULL}
#define KEYS_AFTER(keyword_, index_, last_, limit_, flags_) {flags_, SEARCH_KEYWORD, index_, last_, 1, limit_, keyword_}
#define UNKNOWN_KEYS(flags_) {flags_, SEARCH_UNKNOWN, 0, 0, 0, 0, NULL}

/* Receives each key of a command with its KEY_* flags. */
typedef struct key_visitor {
    void (*visit)(struct key_visitor *v, const fc_slice *key, uint16_t flags);
    /* Set to the option's name if the command reads keys whose names derive from a pattern (SORT's BY and GET). */
    const char *pattern_option;
} key_visitor;

typedef struct command_spec {
    const char *name; /* In lower case. A subcommand is named "config|get", and follows its command. */
    uint32_t flags;
    uint32_t categories; /* Without those that follow from the flags; see kvs_spec_categories. */
    key_spec keys[KEY_SPECS_MAX];
    /* Finds the keys instead of `keys`, if their positions or flags depend on options. */
    void (*find_keys)(const fc_slice *args, uint32_t argc, key_visitor *v);
    int8_t arity;     /* Only for subcommands. */
    const char *tips; /* Separated by spaces. */
} command_spec;

/* Each table ends with a row without a name. */
extern const command_spec kvs_data_specs[], kvs_server_specs[];

/* Returns the specification with this ID, or NULL after the last one. IDs start at 0, and are below SPECS_MAX. */
const command_spec *kvs_spec_at(uint32_t id);
uint32_t kvs_spec_id(const command_spec *spec);
/* Looks up a case-insensitive name such as "get" or "config|get". Returns NULL if it is unknown. */
const command_spec *kvs_spec_find(fc_slice name);
/* Returns the specification of a request's command or subcommand, or NULL if either is unknown. */
const command_spec *kvs_spec_of(const fc_slice *args, uint32_t argc);
/* Returns the number of subcommands, whose rows follow `spec`. */
uint32_t kvs_spec_subcommands(const command_spec *spec);
uint32_t kvs_spec_categories(const command_spec *spec);
/* Returns the CAT_* bit with this case-insensitive name, or 0. */
uint32_t kvs_category_find(fc_slice name);
/* Visits the keys of a request. Returns false if its numkeys argument is invalid. */
bool kvs_spec_keys(const command_spec *spec, const fc_slice *args, uint32_t argc, key_visitor *v);

/* Values of command_spec.find_keys. */
void kvs_find_set_keys(const fc_slice *args, uint32_t argc, key_visitor *v);
void kvs_find_bitfield_keys(const fc_slice *args, uint32_t argc, key_visitor *v);
void kvs_find_sort_keys(const fc_slice *args, uint32_t argc, key_visitor *v);
void kvs_find_georadius_keys(const fc_slice *args, uint32_t argc, key_visitor *v);
void kvs_find_xread_keys(const fc_slice *args, uint32_t argc, key_visitor *v);
void kvs_find_once_keys(const fc_slice *args, uint32_t argc, key_visitor *v);

#endif
