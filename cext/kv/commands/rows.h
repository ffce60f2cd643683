/* The vocabulary of the command tables. A test compares the rows with the commands of a real Redis. */
#pragma once

#include "fc/kv/keyspace.h"
#include "permissions.h"

/* A command that the keyspace implements. The remaining arguments initialize other fields of fc_command. */
#define KS_COMMAND(name_, arity_, run_, since_, syntax_, summary_, flags_, ...) \
    {name_, arity_, .flags = flags_, .run = run_, .since = since_, .syntax = syntax_, .summary = summary_, __VA_ARGS__}
/* Initializes a row of fc_command.subcommands. */
#define SUBCOMMAND(name_, arity_, syntax_, flags_, categories_) \
    .name = name_, .arity = arity_, .syntax = syntax_, .flags = flags_, .categories = categories_

#define READONLY FC_COMMAND_READS
#define WRITE FC_COMMAND_WRITES
#define AMPLIFIES FC_COMMAND_AMPLIFIES
#define GROWS (FC_COMMAND_WRITES | FC_COMMAND_GROWS)
#define BLOCKING FC_COMMAND_BLOCKS
#define FAST FC_COMMAND_FAST
#define ADMIN FC_COMMAND_ADMIN
#define NOSCRIPT FC_COMMAND_NOSCRIPT
#define STALE FC_COMMAND_STALE
#define ANY_STATE (FC_COMMAND_LOADING | FC_COMMAND_STALE)

/* The documentation group of a data type, and its ACL category. */
#define GROUP_STRING .group = "string", .categories = CAT_STRING
#define GROUP_BITMAP .group = "bitmap", .categories = CAT_BITMAP
#define GROUP_HYPERLOGLOG .group = "hyperloglog", .categories = CAT_HYPERLOGLOG
#define GROUP_GENERIC .group = "generic", .categories = CAT_KEYSPACE
#define GROUP_HASH .group = "hash", .categories = CAT_HASH
#define GROUP_LIST .group = "list", .categories = CAT_LIST
#define GROUP_SET .group = "set", .categories = CAT_SET
#define GROUP_SORTED_SET .group = "sorted-set", .categories = CAT_SORTEDSET
#define GROUP_GEO .group = "geo", .categories = CAT_GEO
#define GROUP_STREAM .group = "stream", .categories = CAT_STREAM

/* The positions of keys. */
#define KEY(index_, flags_) KEYS(index_, 0, 1, flags_)
#define KEYS(index_, last_, step_, flags_) {flags_, FC_SEARCH_RANGE, index_, last_, step_, 0, NULL}
#define COUNTED_KEYS(index_, flags_) {flags_, FC_SEARCH_COUNTED, index_, 0, 1, 0, NULL}
#define KEYS_AFTER(keyword_, index_, last_, limit_, flags_) \
    {flags_, FC_SEARCH_KEYWORD, index_, last_, 1, limit_, keyword_}
#define UNKNOWN_KEYS(flags_) {flags_, FC_SEARCH_UNKNOWN, 0, 0, 0, 0, NULL}

/* How keys are used. */
#define INSPECTS KEY_RO /* Reads only metadata, such as the length. */
#define READS (KEY_RO | KEY_ACCESS)
#define UPDATES (KEY_RW | KEY_UPDATE)
#define INSERTS (KEY_RW | KEY_INSERT)
#define DELETES (KEY_RW | KEY_DELETE)
#define POPS (DELETES | KEY_ACCESS)
#define OVERWRITES (KEY_OW | KEY_UPDATE)

/* Values of fc_command.find_keys (key_positions.c). */
typedef void key_finder(const fc_slice *args, uint32_t argc, fc_key_visitor *v);
key_finder ks_find_set_keys, ks_find_bitfield_keys, ks_find_sort_keys, ks_find_georadius_keys, ks_find_xread_keys;

/* Command tips. The policies tell a cluster client to which nodes it sends a command, and how it combines the
 * replies. */
#define REQUEST(policy) "request_policy:" policy " "
#define RESPONSE(policy) "response_policy:" policy " "
#define VARIES "nondeterministic_output "
#define UNORDERED "nondeterministic_output_order "
