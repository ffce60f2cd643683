/* The check of each request against its user's permissions, and the other ties of access control to the server. */
#include "acl.h"
#include "kv/commands/permissions.h"
#include "kv/core/dispatch.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/core/spec.h"

/* Returns whether the request exposes neither data nor secrets, and affects only its own connection. */
static bool is_harmless(const fc_slice *args, uint32_t argc)
{
    const fc_command *spec = kvs_spec_of(args, argc);
    if (!spec || (kvs_spec_categories(spec) & (CAT_CONNECTION | CAT_ADMIN)) == CAT_CONNECTION)
        return true;
    return arg_is(args[0], "info") || arg_is(args[0], "role") || arg_is(args[0], "sentinel");
}

/* Holds a request until this node knows the current users, or rejects it if the node is cut off. */
static admission wait_for_users(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (c->pending || exec_mode_of(c, any_shard(c->s), /*writes=*/true, FC_KV_LINEARIZABLE) != EXEC_REDIRECT)
        return admit_later(c, HELD_RETRY);
    return refuse_request(c, command, c->s->topology->redirect_error(c->s, NO_SLOT), args, argc);
}

static bool permits(const client *c, const fc_slice *args, uint32_t argc)
{
    return kvs_acl_check(user_of(c), args, argc).reason == DENIED_NOTHING;
}

/* Admits the request if the client's user may send it, and otherwise refuses it. */
static admission check_permissions(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    /* Refuse a malformed request first. The permission check assumes a valid number of arguments, and would take a
     * request that names the internal command for changing settings to be genuine. */
    bool is_valid = command ? has_arity(command, argc) : kvs_spec_of(args, 1) != NULL;
    if (!is_valid)
        return refuse_request(c, command, NULL, args, argc);
    /* A refusal has to wait for the client's earlier requests, and this check then runs again. Wait before calling
     * kvs_acl_error, so that the denial is logged only once. */
    if (c->pending && !permits(c, args, argc))
        return admit_later(c, HELD_ORDER);
    acl_context context = c->multi.commands ? IN_TRANSACTION : IN_TOP_LEVEL;
    const char *reason = kvs_acl_error(c, args, argc, context);
    return reason ? refuse_request(c, command, reason, args, argc) : ADMIT;
}

/* Not inlined, so that the usual case in `admit` needs no stack frame. */
__attribute__((noinline)) static admission check_request(client *c, const fc_command *command, const fc_slice *args,
                                                         uint32_t argc)
{
    if (c->s->users_unconfirmed && !c->user->is_internal && !is_harmless(args, argc))
        return wait_for_users(c, command, args, argc);
    if (!c->user->restricted)
        return ADMIT;
    /* The core refuses these, with the errors that clients expect. */
    if (!c->authenticated || !kvs_is_known_request(c->s, command, args, argc) || is_http_word(args[0]))
        return ADMIT;
    return check_permissions(c, command, args, argc);
}

static admission admit(client *c, const fc_command *command, fc_slice *args, uint32_t argc)
{
    if (FC_LIKELY(!c->user->restricted && !c->s->users_unconfirmed))
        return ADMIT;
    return check_request(c, command, args, argc);
}

static void add_stats(server *s, fc_kv_stats *stats)
{
    const acl_user *anonymous = acl_of(s)->default_user;
    stats->requires_login = anonymous->principal.restricted || !anonymous->rules.enabled || !anonymous->rules.nopass;
}

static const access_role role = {
    .authorize = kvs_acl_error,
    .permits = permits,
    .may_read_key = kvs_acl_may_read_key,
    .is_outdated = kvs_acl_is_outdated,
    .enforce = kvs_acl_enforce,
    .trust = kvs_acl_trust_client,
    .assume_user = kvs_acl_assume_user,
    .scope_token = kvs_acl_scope_token,
};

static void init(server *s)
{
    s->access = &role;
    kvs_acl_create_users(s);
}

/* There is no `is_in_use`, so that no mistake in one can skip the check. */
feature kvs_acl_feature = {
    .server_bytes = sizeof(acl_state),
    .init = init,
    .tick = kvs_acl_confirm_logins,
    .add_stats = add_stats,
    .free = kvs_acl_free,
    .client_open = kvs_acl_reset_client,
    .client_free = kvs_acl_release_client,
    .admit = admit,
};
