/* The users of this node, authentication, and the effect of a change of a user on its connections. */
#include <openssl/crypto.h>

#include "acl.h"
#include "fc/base/event.h"
#include "kv/core/reply.h"

#define DEFAULT_LOG_ENTRIES 128u
#define ALL_PERMISSIONS "on nopass ~* &* +@all"

static fc_slice name_of(const acl_user *u) { return (fc_slice){u->name, strlen(u->name)}; }

/* Replaces the user's rules. An invalid definition leaves the user without permissions. */
static void define(acl_user *u, fc_slice definition)
{
    char error[RULE_ERROR_MAX];
    kvs_rules_free(&u->rules);
    kvs_rules_init(&u->rules);
    /* A stored definition can be invalid here if a later release wrote it. */
    if (!kvs_rules_apply_text(&u->rules, definition, /*all_channels=*/false, error)) {
        kvs_rules_free(&u->rules);
        kvs_rules_init(&u->rules);
    }
    free(u->definition);
    free(u->commands);
    u->definition = strndup(definition.p, definition.n);
    u->commands = calloc(u->rules.count, sizeof *u->commands);
    if (!u->definition || !u->commands)
        fc_out_of_memory(0);
    for (uint32_t i = 0; i < u->rules.count; i++)
        kvs_acl_compile(&u->rules.selectors[i], &u->commands[i]);
    const acl_selector *root = u->rules.selectors;
    bool has_all_commands = root->all_commands && root->commands.len == 0;
    bool has_all_keys = arg_is(list_text(&root->keys), "~* ");
    bool has_all_channels = arg_is(list_text(&root->channels), "&* ");
    u->principal.restricted = !(has_all_commands && has_all_keys && has_all_channels);
}

static acl_user *new_user(fc_slice name, fc_slice definition)
{
    acl_user *u = calloc(1, sizeof *u + name.n + 1);
    if (!u)
        fc_out_of_memory(0);
    fc_slice_write(u->name, name);
    u->principal.name = u->name;
    u->references = 1;
    define(u, definition);
    return u;
}

static void release(acl_user *u)
{
    if (!u)
        return;
    u->references--;
    if (u->references > 0)
        return;
    kvs_rules_free(&u->rules);
    free(u->commands);
    free(u->definition);
    free(u);
}

void kvs_acl_create_users(server *s)
{
    acl_state *a = acl_of(s);
    a->s = s;
    a->default_user = new_user(DEFAULT_USER, (fc_slice){"", 0});
    /* The control plane's user has the name of the default user, but all permissions. */
    a->internal_user = new_user(DEFAULT_USER, (fc_slice){ALL_PERMISSIONS, strlen(ALL_PERMISSIONS)});
    a->internal_user->principal.is_internal = true;
    a->log_max = DEFAULT_LOG_ENTRIES;
    /* A login is unconfirmed if its login.at_ms is at least confirmed_ms. Starting just above the special value
     * LOGIN_CONFIRMED makes every login with a real timestamp unconfirmed, and no other. */
    a->confirmed_ms = LOGIN_CONFIRMED + 1;
    a->protected_mode = true;
}

void kvs_acl_free(server *s)
{
    kvs_acl_log_trim(s, 0);
    for (uint32_t i = 0; i < acl_of(s)->count; i++)
        release(acl_of(s)->users[i]);
    release(acl_of(s)->default_user);
    release(acl_of(s)->internal_user);
    free(acl_of(s)->users);
}

static int compare_name(const void *name, const void *user)
{
    return fc_slice_compare(*(const fc_slice *)name, name_of(*(acl_user *const *)user));
}

acl_user *kvs_acl_find_user(const server *s, fc_slice name)
{
    const acl_state *a = acl_of(s);
    acl_user **found = a->count ? bsearch(&name, a->users, a->count, sizeof *a->users, compare_name) : NULL;
    return found ? *found : NULL;
}

/* --- authentication ----------------------------------------------------------------------------------------------- */

/* Returns whether the user accepts a password whose hash starts with the `n` bytes at `hash`. */
static bool accepts(const acl_user *u, const char *hash, size_t n)
{
    bool found = u->rules.nopass;
    for (size_t at = 0; at < u->rules.passwords.len; at += PASSWORD_HASH_BYTES + 1)
        found |= !CRYPTO_memcmp(u->rules.passwords.p + at, hash, n);
    return found && u->rules.enabled;
}

static bool is_local(const fc_addr *peer)
{
    char text[FC_ADDR_TEXT_MAX];
    fc_addr_text(peer, text);
    return !peer->is_ip || !strncmp(text, "127.", 4) || !strcmp(text, "::1");
}

static bool is_protected(const client *c, const acl_user *u)
{
    const acl_state *a = acl_of(c->s);
    return a->protected_mode && u == a->default_user && u->rules.nopass && !is_local(&c->peer);
}

/* Switches the client to the user `u`. The login counts as confirmed, unless the caller then calls
 * kvs_acl_doubt_login. */
static void set_user(client *c, acl_user *u, bool authenticated)
{
    u->references++; /* This comes first, because `u` may be the user that is released next. */
    if (c->user)
        release(user_of(c));
    c->user = &u->principal;
    c->authenticated = authenticated;
    c->login = (login){.generation = acl_of(c->s)->generation, .at_ms = LOGIN_CONFIRMED};
}

void kvs_acl_reset_client(client *c)
{
    acl_user *u = acl_of(c->s)->default_user;
    set_user(c, u, u->rules.enabled && u->rules.nopass && !is_protected(c, u));
    if (c->authenticated)
        kvs_acl_doubt_login(c);
}

void kvs_acl_trust_client(client *c) { set_user(c, acl_of(c->s)->internal_user, /*authenticated=*/true); }

void kvs_acl_assume_user(client *c, fc_slice name)
{
    acl_user *u = kvs_acl_find_user(c->s, name);
    if (u)
        set_user(c, u, /*authenticated=*/true);
    else
        c->login.at_ms = LOGIN_REVOKED; /* This special value makes all of the client's requests fail. */
}

void kvs_acl_release_client(client *c) { release(user_of(c)); }

/* Returns the token under which ONCE stores this client's reply: a hash of the user's name, a NUL and `token`, so that
 * users cannot obtain each other's replies. */
fc_slice kvs_acl_scope_token(const client *c, fc_slice token)
{
    char name_and_token[USER_NAME_MAX + 1 + TOKEN_BYTES_MAX];
    size_t name_bytes = strlen(c->user->name) + 1; /* With the NUL. */
    /* The default user's tokens are stored as they are. One that starts with the prefix of hashed tokens is hashed
     * too, because it could otherwise name another user's reply. */
    if (user_of(c) == acl_of(c->s)->default_user && !fc_arg_starts_with(token, SCOPED_TOKEN_PREFIX))
        return token;
    char *token_at = fc_slice_write(name_and_token, (fc_slice){c->user->name, name_bytes});
    fc_slice_write(token_at, token);
    char *scoped = acl_of(c->s)->token;
    char *hash = fc_slice_write(scoped, (fc_slice){SCOPED_TOKEN_PREFIX, strlen(SCOPED_TOKEN_PREFIX)});
    kvs_hash_password((fc_slice){name_and_token, name_bytes + token.n}, hash);
    return (fc_slice){scoped, SCOPED_TOKEN_BYTES};
}

/* Implements AUTH. Returns false after an error reply. */
bool kvs_acl_authenticate(client *c, fc_slice name, fc_slice password)
{
    char hash[PASSWORD_HASH_BYTES];
    acl_user *u = kvs_acl_find_user(c->s, name);
    kvs_hash_password(password, hash);
    if (!u || !accepts(u, hash, sizeof hash)) {
        kvs_acl_log_add(c, (denial){DENIED_AUTH, {"AUTH", 4}}, IN_TOP_LEVEL, name);
        if (!c->user->is_internal) /* The control plane tests for `nopass` with a random password. */
            fc_failed_login_add("password", &c->peer);
        PUT_ERROR(&c->s->out, "WRONGPASS invalid username-password pair or user is disabled.");
        return false;
    }
    if (is_protected(c, u)) {
        PUT_ERROR(&c->s->out, "DENIED The default user has no password, so protected mode admits only local clients. "
                              "Set a password, or authenticate as another user");
        return false;
    }
    set_user(c, u, /*authenticated=*/true);
    if (!c->pipeline.caught_up) /* The password was checked against rules that may lag behind the leader's. */
        kvs_acl_doubt_login(c);
    /* kvs_acl_is_revoked checks this again if the user changes before the login is confirmed. */
    memcpy(c->login.hash, hash, sizeof c->login.hash);
    kvs_client_update_limits(c);
    kvs_acl_enforce(c);
    return true;
}

bool kvs_acl_is_revoked(const client *c)
{
    const acl_user *u = user_of(c);
    if (u->deleted || c->login.at_ms == LOGIN_REVOKED)
        return true;
    /* An unconfirmed login was checked against rules that may have been stale. A change of the user that arrives later
     * may in fact have preceded it, so the password must pass the new rules too (logins.c). */
    bool is_unconfirmed =
        c->s->topology->users_may_lag && c->authenticated && c->login.at_ms >= acl_of(c->s)->confirmed_ms;
    bool has_changed = u->generation > c->login.generation;
    return is_unconfirmed && has_changed && !accepts(u, c->login.hash, sizeof c->login.hash);
}

/* --- changes ------------------------------------------------------------------------------------------------------ */

/* Returns whether the client's user still permits all of its subscriptions, and MONITOR if it is a monitor. */
static bool may_keep_listening(const client *c)
{
    for (registry_kind kind = CHANNELS; kind <= SHARD_CHANNELS; kind++)
        for (const membership *m = c->memberships[kind].first; m; m = m->client_next)
            if (!kvs_acl_allows_channel(user_of(c), registry_entry_name(m->entry), kind == PATTERNS))
                return false;
    if (!is_monitor(c))
        return true;
    const fc_slice monitor_request[] = {{"monitor", sizeof "monitor" - 1}};
    return kvs_acl_check(user_of(c), monitor_request, 1).reason == DENIED_NOTHING;
}

/* Returns whether the user still permits the command in which the client is blocked, whose arguments are stored
 * packed. */
static bool may_stay_blocked(const client *c)
{
    const char *p = c->blocked->args.p;
    const char *end = p + c->blocked->args.len;
    uint32_t argc = 0;
    uint8_t db;
    p = entry_get_count(p, end, &argc, &db);
    /* server.args cannot be used for unpacking, because it holds the arguments of the command that is running. */
    fc_slice *args = calloc(argc, sizeof *args);
    if (!args)
        return false;
    for (uint32_t i = 0; i < argc; i++) {
        uint32_t length = 0;
        p = fc_get_varint32(p, end, &length);
        args[i] = (fc_slice){p, length};
        p += length;
    }
    bool allowed = kvs_acl_check(user_of(c), args, argc).reason == DENIED_NOTHING;
    free(args);
    return allowed;
}

/* Applies the user's current rules to a client: closes it if its login or a subscription is no longer allowed, and
 * fails a blocked command that is not. */
void kvs_acl_enforce(client *c)
{
    /* A pending request may yet block or subscribe, so the rules must be applied again when it completes. */
    c->login.recheck = c->pending > 0;
    bool revoked = kvs_acl_is_revoked(c);
    if (revoked) /* Record this for good, or a later confirmation of the login would let its pending requests run. */
        c->login.at_ms = LOGIN_REVOKED;
    if (revoked || (c->user->restricted && !may_keep_listening(c))) {
        if (c == c->s->current) { /* It must still receive the reply to its command. */
            c->s->pubsub->unsubscribe_all(c);
            kvs_registry_remove_all(c, MONITORS);
            kvs_client_close_after_reply(c);
        } else {
            kvs_client_close(c);
        }
    } else if (c->blocked && c->user->restricted && !may_stay_blocked(c)) {
        c->s->blocking->unblock(c, "NOPERM this user no longer has the permissions that the blocked command requires");
    } else if (!c->authenticated) { /* The default user may no longer need a password. */
        kvs_acl_reset_client(c);
        kvs_client_update_limits(c);
    }
}

/* Redefines a user as part of the change `generation`, after which its connections are checked again. */
static void redefine(acl_state *a, acl_user *u, fc_slice definition, uint64_t generation)
{
    define(u, definition);
    u->generation = generation;
    a->generation = generation;
}

/* Replaces all users with the sorted `definitions`. An existing user keeps its address, and the clients of changed or
 * deleted users are checked again. */
void kvs_acl_set_users(server *s, const user_definition *definitions, uint32_t count)
{
    acl_state *a = acl_of(s);
    acl_user **users = calloc(count + 1, sizeof *users);
    uint64_t generation = a->generation + 1;
    uint32_t kept = 0;
    if (!users)
        fc_out_of_memory(0);
    /* A user counts as deleted unless a definition names it. The default user cannot be deleted. */
    for (uint32_t i = 0; i < a->count; i++)
        a->users[i]->deleted = a->users[i] != a->default_user;
    for (const user_definition *d = definitions; d < definitions + count; d++) {
        bool is_deleted = d->value.n == 0;
        if (is_deleted || d->name.n > USER_NAME_MAX)
            continue;
        acl_user *u = fc_slice_equal(d->name, DEFAULT_USER) ? a->default_user : kvs_acl_find_user(s, d->name);
        if (!u) {
            u = new_user(d->name, d->value);
        } else {
            u->references++; /* For the new array. The old array's reference is released below. */
            u->deleted = false;
        }
        if (!fc_slice_equal(d->value, (fc_slice){u->definition, strlen(u->definition)}))
            redefine(a, u, d->value, generation);
        users[kept++] = u;
    }
    for (uint32_t i = 0; i < a->count; i++) {
        if (a->users[i]->deleted) /* Clients may still refer to it, so it loses all permissions. */
            redefine(a, a->users[i], (fc_slice){"", 0}, generation);
        release(a->users[i]);
    }
    free(a->users);
    a->users = users;
    a->count = kept;
    /* `redefine` stores the new generation in each user that it changes, and in `a`. */
    if (a->generation == generation)
        s->users_version = s->settings_version;
    for (client *c = s->connections.first, *next; c; c = next) {
        next = c->next;
        if (user_of(c)->generation == generation)
            kvs_acl_enforce(c);
    }
}
