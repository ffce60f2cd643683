/* Access control: users, authentication and permission checks.
 *
 *     rules.c     the text of a user's rules
 *     users.c     the users of this node, and the effect of a change on their connections
 *     logins.c    the confirmation of logins in replicated mode
 *     check.c     permission checks
 *     log.c       ACL LOG
 *     admit.c     the check of each request, and the feature's other hooks
 *
 * kv/admin/config has the ACL command and the ACL file, and passes the definitions of users to kvs_acl_set_users. */
#pragma once

#include "kv/core/server.h"
#include "kv/core/spec.h"
#include "rules.h"

#define DEFAULT_USER ((fc_slice){"default", 7})
#define USER_NAME_MAX 256u
#define SCOPED_TOKEN_PREFIX "acl-user:" /* It is followed by the hash of a user's name and ONCE token. */
#define SCOPED_TOKEN_BYTES (sizeof SCOPED_TOKEN_PREFIX - 1 + PASSWORD_HASH_BYTES)

typedef struct command_set {
    uint64_t bits[SPECS_MAX / 64]; /* Indexed by kvs_spec_id. */
    bool has_first_arguments;      /* Some rules, such as +select|0, allow further requests. */
} command_set;

/* A user keeps its address when its rules change. A deleted one has no permissions, and is freed with its last client.
 */
typedef struct acl_user {
    principal principal;
    bool deleted;
    uint32_t references;
    acl_rules rules;
    command_set *commands; /* One for each selector. */
    char *definition;
    uint64_t generation; /* The value of acl_state.generation at the last change. */
    char name[];
} acl_user;

static inline acl_user *user_of(const client *c) { return FC_CONTAINER_OF(c->user, acl_user, principal); }

typedef struct user_definition {
    fc_slice name;
    fc_slice value; /* The rules. It is empty if the user was deleted. */
} user_definition;

typedef struct acl_state {
    server *s;
    acl_user **users; /* In the order of their names. */
    uint32_t count;
    acl_user *default_user;
    acl_user *internal_user;   /* For the control plane. It has all permissions, and is not in `users`. */
    uint64_t generation;       /* Increases whenever a user changes. */
    struct acl_log_entry *log; /* The newest entry comes first. */
    uint64_t log_next_id;
    uint32_t log_max;
    /* Values of login.at_ms (logins.c): of the latest login, of the first one that `confirmation` does not cover, and
     * of the first one that is not confirmed. */
    uint64_t login_ms, confirming_ms, confirmed_ms;
    fc_kv_call confirmation;        /* on_reply is NULL unless it is pending. */
    bool all_channels;              /* acl-pubsub-default is allchannels. */
    bool protected_mode;            /* Only local clients may use a default user that has no password. */
    char token[SCOPED_TOKEN_BYTES]; /* The last result of kvs_acl_scope_token. */
    char error[256];                /* The last result of kvs_acl_error. */
} acl_state;

extern feature kvs_acl_feature;

static inline acl_state *acl_of(const server *s) { return server_state(s, &kvs_acl_feature); }

/* --- users.c ------------------------------------------------------------------------------------------------------ */

/* Creates the default user, without permissions until kvs_acl_set_users defines it, and the internal user. */
void kvs_acl_create_users(server *s);
void kvs_acl_free(server *s);
/* Replaces all users with `definitions`, which must be sorted, and ends whatever their clients may no longer do. */
void kvs_acl_set_users(server *s, const user_definition *definitions, uint32_t count);
acl_user *kvs_acl_find_user(const server *s, fc_slice name);
/* Makes the client the default user. It is authenticated if that user needs no password. */
void kvs_acl_reset_client(client *c);
/* Gives the client all permissions, regardless of the users. */
void kvs_acl_trust_client(client *c);
/* Gives the client a user that another node has authenticated. Its login is revoked if this node lacks that user. */
void kvs_acl_assume_user(client *c, fc_slice name);
void kvs_acl_release_client(client *c);
/* Returns the ONCE token under which the client's reply is stored, so that users cannot obtain each other's replies.
 * The result is valid until the next call. */
fc_slice kvs_acl_scope_token(const client *c, fc_slice token);
/* Implements AUTH. Returns false after replying with an error. */
bool kvs_acl_authenticate(client *c, fc_slice name, fc_slice password);
/* Returns whether the client's user was deleted, or stopped accepting its password before the login was confirmed. */
bool kvs_acl_is_revoked(const client *c);
/* Ends whatever the client's user may no longer do. */
void kvs_acl_enforce(client *c);

/* --- logins.c ----------------------------------------------------------------------------------------------------- */

/* Marks the client's login as unconfirmed, if this node's rules may be stale. */
void kvs_acl_doubt_login(client *c);
/* Starts the confirmation of the unconfirmed logins, unless one is pending. */
void kvs_acl_confirm_logins(server *s);
/* Calls `reload`, which sets the users of a keyspace that has replaced the previous one. */
void kvs_acl_reload_after_snapshot(server *s, void (*reload)(server *s));

/* --- check.c ------------------------------------------------------------------------------------------------------ */

/* In the order in which they are reported if several selectors deny a request. */
typedef enum denial_reason {
    DENIED_NOTHING,
    DENIED_COMMAND,
    DENIED_KEY,
    DENIED_CHANNEL,
    DENIED_PATTERN, /* SORT may not use BY or GET. */
    DENIED_AUTH,
} denial_reason;

typedef struct denial {
    denial_reason reason;
    fc_slice object; /* The name of the command, key, channel or option. */
} denial;

void kvs_acl_compile(const acl_selector *sel, command_set *set);
denial kvs_acl_check(const acl_user *u, const fc_slice *args, uint32_t argc);
/* Implements access_role.may_read_key. */
bool kvs_acl_may_read_key(const client *c, fc_slice key);
/* Returns whether the user may receive the messages of a channel or, if `is_pattern`, subscribe to that pattern. */
bool kvs_acl_allows_channel(const acl_user *u, fc_slice name, bool is_pattern);
/* Returns NULL if the client may send the request. Otherwise records the denial in ACL LOG, and returns the error
 * reply, which is valid until the next call. */
const char *kvs_acl_error(client *c, const fc_slice *args, uint32_t argc, acl_context context);

/* Returns whether a queued command is no longer permitted. In replicated mode, a node admits commands according to its
 * own replica, which may lag, so it checks them again after catching up. Overwrites server.args. */
bool kvs_acl_is_outdated(server *s, const batch *b, const item *it);

/* --- log.c -------------------------------------------------------------------------------------------------------- */

void kvs_acl_log_add(const client *c, denial d, acl_context context, fc_slice user);
void kvs_acl_log_trim(server *s, uint32_t count);
void kvs_acl_log_put(server *s, int64_t count);
