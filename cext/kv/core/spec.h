/* Lookup of the row that specifies a command or subcommand for COMMAND and for access control. */
#pragma once

#include <string.h>

#include "fc/kv/keyspace.h"
#include "kv/commands/permissions.h"

/* The names of the bits of fc_command.flags, fc_command.categories and fc_key_spec.flags. Each array ends with NULL. */
extern const char *const kvs_spec_flag_names[], *const kvs_category_names[], *const kvs_key_flag_names[];

static inline bool is_subcommand(const fc_command *spec) { return strchr(spec->name, '|') != NULL; }
static inline uint32_t reported_flags(const fc_command *spec) { return spec->flags & ~spec->unreported; }

/* Assigns the IDs. REQUIRES: kvs_index_commands has run. */
void kvs_index_specs(void);
/* Returns the specification with this ID, or NULL after the last one. IDs start at 0, and are below SPECS_MAX. */
const fc_command *kvs_spec_at(uint32_t id);
uint32_t kvs_spec_id(const fc_command *spec);
/* Looks up a case-insensitive name such as "get" or "config|get". Returns NULL if it is unknown. */
const fc_command *kvs_spec_find(fc_slice name);
/* Returns the specification of a request's command or subcommand, or NULL if either is unknown. */
const fc_command *kvs_spec_of(const fc_slice *args, uint32_t argc);
/* Returns the row of parent->subcommands with this case-insensitive name, or NULL. */
const fc_command *kvs_find_subcommand(const fc_command *parent, fc_slice word);
/* Returns the number of subcommands, whose IDs follow that of `spec`. */
uint32_t kvs_spec_subcommands(const fc_command *spec);
uint32_t kvs_spec_categories(const fc_command *spec);
/* Returns the CAT_* bit with this case-insensitive name, or 0. */
uint32_t kvs_category_find(fc_slice name);
/* Visits the keys of a request as fc_command_visit_keys does, and also looks inside ONCE. */
bool kvs_spec_keys(const fc_command *spec, const fc_slice *args, uint32_t argc, fc_key_visitor *v);
