/* Overrides: the replicated results of CONFIG SET and of the ACL commands that change users.
 *
 * They are one string in the system database, which only kvs_change_command writes. The server turns a client's request
 * into that command before it is logged, so the log contains password hashes but no passwords.
 *
 * Each node also has configured settings, from its configuration file and ACL file (effective.h). Where both exist, the
 * later change wins. */
#pragma once

#include "kv/core/change.h"

#define OVERRIDES_KEY ((fc_slice){"overrides", 9})
/* The name of the override that ACL LOAD leaves. It deletes the configured users that have no override of their own. */
#define OTHER_USERS ((fc_slice){"", 0})
#define SETTINGS_BYTES_MAX (4u << 20)

typedef enum setting_kind { SETTING_PARAMETER = 'p', SETTING_USER = 'u' } setting_kind;

typedef struct setting {
    setting_kind kind;
    fc_slice name;
    uint64_t changed_ms; /* Unix time; 0 for a configured setting that is not known to have changed. */
    fc_slice value;      /* A parameter's value, or a user's definition, which is empty if the user was deleted. */
} setting;

/* Settings in the order of their kinds and names. The list borrows the texts. Its functions abort if memory is
 * exhausted. */
typedef struct setting_list {
    setting *items;
    uint32_t count, capacity;
} setting_list;

/* Returns the setting, or NULL. */
setting *kvs_settings_find(const setting_list *list, setting_kind kind, fc_slice name);
void kvs_settings_put(setting_list *list, setting entry);
/* Adds the settings in `text`, up to the first malformed one. */
void kvs_settings_decode(setting_list *list, fc_slice text);
/* Appends the settings as text. Each is its kind, then its name, time and value, each followed by a NUL byte. */
void kvs_settings_encode(const setting_list *list, fc_grow *to);

static inline bool override_applies(const setting *override, const setting *configured)
{
    return override && (!configured || override->changed_ms >= configured->changed_ms);
}

typedef enum change_step {
    STEP_SET = 's',
    STEP_RULES = 'r',              /* Applies ACL rules to a user, which is created if necessary. */
    STEP_RULES_ALL_CHANNELS = 'c', /* The same, when acl-pubsub-default is allchannels. */
    STEP_DELETE = 'd',             /* Deletes a user. The command then returns the number of deleted users. */
    STEP_DELETE_EVERYWHERE = 'e',  /* The same, if the ACL file of another node may define the user. */
    STEP_ADOPT = 'a',              /* Replaces an override with the configured value, if that changed later. */
    STEP_RESET_USERS = 'z',        /* Replaces the overrides of all users with that of OTHER_USERS. */
} change_step;

/* Appends a step. `configured` names the setting and has its configured state on this node, which the log must record
 * because other nodes may differ. */
void kvs_change_add(change *ch, change_step step, const setting *configured, fc_slice operand);
void kvs_change_fail(change *ch, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* Implements configuration_role.apply_change. */
int kvs_change_apply(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out);
