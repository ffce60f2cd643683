/* The bits of fc_command.categories and fc_key_spec.flags, on which access control is based. */
#pragma once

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
