/* Combines the configured settings with the overrides, and applies the result to the server. */
#include <errno.h>
#include <stdio.h>

#include "effective.h"
#include "fc/base/event.h"
#include "kv/core/data_dir.h"
#include "kv/core/dispatch.h"
#include "kv/core/reply.h"
#include "kv/core/routing.h"
#include "kv/features/acl/acl.h"
#include "parameter.h"
#include "user_file.h"

#define HISTORY_FILE "configured"
#define ADOPTION_RETRY_MS 1000u
#define ADOPTION_BYTES_MAX (1u << 19) /* Further steps are logged afterwards. */
#define HISTORY_BYTES_MAX (16 * SETTINGS_BYTES_MAX)

typedef struct config_state {
    setting_list configured;
    fc_grow text;         /* The encoding of `configured`, into which that list points. */
    bool unsaved;         /* HISTORY_FILE is missing or out of date. */
    bool applied;         /* The settings have been applied since `configured` last changed. */
    bool replaced;        /* A snapshot has arrived since then, in which equal versions may have other contents. */
    uint64_t reported_ms; /* Conflicts have been logged for the overrides up to this time. */
    change adoption;      /* A STEP_ADOPT for each override that an edit of the configuration replaces. */
    fc_kv_call call;      /* Receives the reply to `adoption`. on_reply is NULL unless that is pending. */
    uint64_t adopted_ms;  /* Loop time at which `adoption` was last submitted. */
} config_state;

extern feature kvs_config_feature;

static config_state *config_of(const server *s) { return server_state(s, &kvs_config_feature); }

/* --- configured settings ------------------------------------------------------------------------------------------ */

/* Replaces the configured settings with a copy of `list`. Encoding and decoding it makes the copy own its texts. */
static void set_configured(config_state *config, const setting_list *list)
{
    fc_grow encoded = {.max = UNLIMITED_BYTES};
    kvs_settings_encode(list, &encoded);
    config->unsaved |= !fc_slice_equal(list_text(&encoded), list_text(&config->text));
    config->applied = false;
    free(config->text.p);
    config->text = encoded;
    config->configured.count = 0;
    kvs_settings_decode(&config->configured, list_text(&encoded));
}

/* Makes `list` the configured settings. Those that differ from the previous ones get the time `now_ms`, or keep their
 * time if it is 0. */
static void update_configured(config_state *config, setting_list *list, uint64_t now_ms)
{
    for (uint32_t i = 0; i < config->configured.count; i++) {
        const setting *old = &config->configured.items[i];
        if (!kvs_settings_find(list, old->kind, old->name)) /* The removal of a user is a change too. */
            kvs_settings_put(list, (setting){.kind = old->kind, .name = old->name, .value = {"", 0}});
    }
    for (uint32_t i = 0; i < list->count; i++) {
        setting *entry = &list->items[i];
        const setting *old = kvs_settings_find(&config->configured, entry->kind, entry->name);
        if (old) {
            bool was_edited = now_ms && !fc_slice_equal(old->value, entry->value);
            entry->changed_ms = was_edited ? now_ms : old->changed_ms;
        } else if (entry->kind == SETTING_USER) { /* A new user is an edit. A new parameter comes from an upgrade. */
            entry->changed_ms = now_ms;
        }
    }
    set_configured(config, list);
}

/* Loads the settings that were configured at the previous start, with their times. Returns 0 or an error. */
static int read_history(server *s)
{
    fc_grow *text = &config_of(s)->text;
    fc_file *file;
    int error = fc_disk_file(s->disk, HISTORY_FILE, FC_FILE_READ, &file);
    if (error)
        return error;
    int64_t size = fc_file_size(file);
    if (size < 0)
        error = (int)size;
    else if (!fc_grow_reserve(text, (size_t)size))
        error = -EFBIG;
    else
        error = fc_file_read(file, text->p, (size_t)size, 0);
    fc_file_close(file);
    text->len = error ? 0 : (size_t)size;
    kvs_settings_decode(&config_of(s)->configured, list_text(text));
    return error;
}

/* Adds the current values of the changeable parameters to `list`, which borrows their texts from `values`. */
static void list_parameters(const server *s, setting_list *list, char values[PARAMETERS_MAX][PARAMETER_TEXT_MAX])
{
    for (uint32_t i = 0; kvs_parameter_at(i); i++) {
        const parameter *p = kvs_parameter_at(i);
        kvs_parameter_get(s, i, values[i]);
        if (p->fixed || p->is_password)
            continue;
        fc_slice name = {p->name, strlen(p->name)};
        fc_slice value = {values[i], strlen(values[i])};
        kvs_settings_put(list, (setting){.kind = SETTING_PARAMETER, .name = name, .value = value});
    }
}

/* Makes the current parameters and the users of the ACL file the configured settings. See update_configured for
 * `now_ms`. Returns 0 or -errno. */
static int read_configuration(server *s, uint64_t now_ms, fc_kv_diagnostic *diagnostic)
{
    char (*values)[PARAMETER_TEXT_MAX] = calloc(PARAMETERS_MAX, sizeof *values);
    if (!values)
        return -ENOMEM;
    fc_grow users = {.max = UNLIMITED_BYTES};
    setting_list list = {0};
    bool valid = kvs_acl_read_users(s, &users, diagnostic);
    if (valid) {
        kvs_settings_decode(&list, list_text(&users));
        list_parameters(s, &list, values);
        update_configured(config_of(s), &list, now_ms);
    }
    free(list.items);
    free(users.p);
    free(values);
    return valid ? 0 : -EINVAL;
}

/* Reads this node's configuration at startup, and compares it with that of the previous start to date its edits.
 * Returns 0 or an error. */
static int load_configured(server *s, fc_kv_diagnostic *diagnostic)
{
    config_state *config = config_of(s);
    config->text.max = HISTORY_BYTES_MAX;
    config->adoption.steps.max = UNLIMITED_BYTES;
    int error = read_history(s);
    if (error == -ENOENT) /* Without a history, no setting is known to have been edited. */
        return read_configuration(s, /* now_ms */ 0, diagnostic);
    if (error) {
        snprintf(diagnostic->text, sizeof diagnostic->text, "cannot read the file `" HISTORY_FILE "`: %s",
                 fc_wal_strerror(error));
        return error;
    }
    return read_configuration(s, fc_wall_ns() / FC_NS_PER_MS, diagnostic);
}

static void free_state(server *s)
{
    free(config_of(s)->configured.items);
    free(config_of(s)->text.p);
    free(config_of(s)->adoption.steps.p);
}

setting kvs_config_configured(const server *s, setting_kind kind, fc_slice name)
{
    const setting *found = kvs_settings_find(&config_of(s)->configured, kind, name);
    return found ? *found : (setting){kind, name, 0, {"", 0}};
}

bool kvs_config_reload_users(server *s, fc_kv_diagnostic *error)
{
    config_state *config = config_of(s);
    fc_grow users = {.max = UNLIMITED_BYTES};
    setting_list list = {0};
    bool valid = kvs_acl_read_users(s, &users, error);
    /* Keep the configured parameters, which precede the users in the list. */
    for (uint32_t i = 0; i < config->configured.count && config->configured.items[i].kind == SETTING_PARAMETER; i++)
        kvs_settings_put(&list, config->configured.items[i]);
    kvs_settings_decode(&list, list_text(&users));
    if (valid)
        update_configured(config, &list, /* now_ms */ 0); /* With 0, the differences are not dated as edits. */
    free(list.items);
    free(users.p);
    return valid;
}

/* --- effective settings ------------------------------------------------------------------------------------------- */

/* Makes the value of a parameter's setting take effect on this node. */
static void apply_parameter(server *s, const setting *entry)
{
    char value[PARAMETER_TEXT_MAX];
    int index = kvs_parameter_find(entry->name);
    if (index < 0 || entry->value.n >= sizeof value) /* A node of a later release may know more parameters. */
        return;
    char *end = fc_slice_write(value, entry->value);
    *end = 0;
    kvs_parameter_set(s, (uint32_t)index, value);
}

static void apply_users(server *s, const setting *items, uint32_t count)
{
    user_definition *users = calloc(count + 1, sizeof *users); /* The 1 avoids a size of 0. */
    if (!users)
        fc_out_of_memory(0);
    for (uint32_t i = 0; i < count; i++)
        users[i] = (user_definition){items[i].name, items[i].value};
    kvs_acl_set_users(s, users, count);
    free(users);
}

/* Logs a disagreement between the configuration and an override from before this start, so that neither is ignored
 * silently. */
static void report_conflict(const server *s, const setting *override, const setting *configured)
{
    if (!configured || fc_slice_equal(override->value, configured->value))
        return;
    uint64_t uptime_ms = fc_loop_now_ms(s->loop) - s->started_ms;
    bool is_from_this_run = override->changed_ms + uptime_ms >= fc_wall_ns() / FC_NS_PER_MS;
    if (is_from_this_run)
        return;
    bool is_user = override->kind == SETTING_USER;
    const char *kind = is_user ? "user" : "parameter";
    const char *command = is_user ? "ACL or CONFIG SET requirepass" : "CONFIG SET";
    fc_slice name = override->name;
    if (override_applies(override, configured))
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP,
                     "%s %.*s differs from this node's configuration, because it was changed later with %s", kind,
                     (int)name.n, name.p, command);
    else
        fc_event_log(FC_EVENT_INFO, FC_EVENT_NO_GROUP,
                     "%s %.*s was edited in this node's configuration, which replaces an earlier change with %s", kind,
                     (int)name.n, name.p, command);
}

/* Deletes the configured users that have not been edited since the last ACL LOAD; see OTHER_USERS. */
static void delete_replaced_users(setting_list *effective, const setting_list *overrides)
{
    const setting *last_load = kvs_settings_find(overrides, SETTING_USER, OTHER_USERS);
    for (uint32_t i = 0; i < effective->count; i++) {
        setting *entry = &effective->items[i];
        if (entry->kind == SETTING_USER && override_applies(last_load, entry))
            entry->value.n = 0; /* An empty definition means that the user is deleted. */
    }
}

/* Puts the overrides that apply into `effective`, and prepares the adoption of the edits that replace the others. */
static void merge_overrides(server *s, setting_list *effective, const setting_list *overrides)
{
    config_state *config = config_of(s);
    uint64_t latest_ms = 0;
    config->adoption.steps.len = 0;
    for (uint32_t i = 0; i < overrides->count; i++) {
        const setting *entry = &overrides->items[i];
        const setting *configured = kvs_settings_find(&config->configured, entry->kind, entry->name);
        if (entry->changed_ms > config->reported_ms)
            report_conflict(s, entry, configured);
        if (entry->changed_ms > latest_ms)
            latest_ms = entry->changed_ms;
        if (override_applies(entry, configured))
            kvs_settings_put(effective, *entry);
        else if (config->adoption.steps.len < ADOPTION_BYTES_MAX)
            kvs_change_add(&config->adoption, STEP_ADOPT, configured, (fc_slice){"", 0});
    }
    config->reported_ms = latest_ms;
}

/* Makes the configured settings, combined with the encoded overrides `stored`, take effect. */
static void apply(server *s, fc_slice stored)
{
    setting_list overrides = {0};
    setting_list effective = {0};
    kvs_settings_decode(&overrides, stored);
    kvs_settings_decode(&effective, list_text(&config_of(s)->text));
    delete_replaced_users(&effective, &overrides);
    merge_overrides(s, &effective, &overrides);

    uint32_t i = 0; /* In the list, the parameters precede the users. */
    for (; i < effective.count && effective.items[i].kind == SETTING_PARAMETER; i++)
        if (logs_settings(s)) /* Otherwise CONFIG SET changes parameters directly. */
            apply_parameter(s, &effective.items[i]);
    apply_users(s, effective.items + i, effective.count - i);
    free(overrides.items);
    free(effective.items);
}

/* Stores the configured settings, by which the next start recognises edits. After a failure, they remain unsaved. */
static void save_history(server *s)
{
    config_state *config = config_of(s);
    int error = kvs_data_dir_replace(s->disk, HISTORY_FILE, HISTORY_FILE "~", list_text(&config->text));
    if (error)
        fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP,
                     "cannot write the file `" HISTORY_FILE "`, so later edits of "
                     "the configuration may not replace values from CONFIG SET or ACL: %s",
                     fc_wal_strerror(error));
    else
        config->unsaved = false;
}

/* Applies the configured settings and the replicated overrides, if either has changed since the last time. The
 * overrides are one key, whose version is 0 if it does not exist. */
void kvs_config_refresh(server *s)
{
    config_state *config = config_of(s);
    if (!s->loop || s->stopped || s->scripting) /* A running script's changes are tentative. */
        return;
    const shard *sh = settings_shard(s);
    uint64_t version = sh ? fc_keyspace_version(sh->keyspace, FC_SYSTEM_DB, OVERRIDES_KEY, sh->written_ms) : 0;
    /* Keep the overrides while a replica is without its data, because they may restrict users. */
    bool lacks_data = !version && s->topology->users_may_lag && !(sh && sh->is_synced);
    bool is_unchanged = version == s->settings_version && !config->replaced;
    if (config->applied && (lacks_data || is_unchanged))
        return;
    fc_slice stored = {NULL, 0};
    if (version)
        fc_keyspace_get(sh->keyspace, FC_SYSTEM_DB, OVERRIDES_KEY, sh->written_ms, &stored);
    if (version < s->users_version) /* A majority has lost an unsynced change that this node had applied. */
        s->users_version = version;
    config->applied = true;
    config->replaced = false;
    s->settings_version = version;
    apply(s, stored);
    if (version && config->unsaved) /* The history matters only once there are overrides. */
        save_history(s);
}

/* Makes a committed change of the settings take effect. args[3] is the client's subcommand. */
static void on_change(server *s, const fc_slice *args, bool succeeded)
{
    /* Otherwise the next start would take the loaded file for an edit that replaces later changes. */
    if (succeeded && arg_is(args[3], "load"))
        kvs_config_reload_users(s, &(fc_kv_diagnostic){0});
    kvs_config_refresh(s);
}

static void on_keyspace_replaced(shard *sh)
{
    config_of(sh->s)->replaced = true;
    kvs_acl_reload_after_snapshot(sh->s, kvs_config_refresh);
}

static void on_shard_created(shard *sh) { kvs_config_refresh(sh->s); }

static int start(server *s)
{
    kvs_config_refresh(s);
    return 0;
}

/* A failure needs no handling, because the steps are submitted again until the overrides have changed. */
static void on_adopted(fc_kv_call *call, fc_slice reply) { call->on_reply = NULL; }

/* Queues config_state.adoption as a change of the settings, unless that is not possible at the moment. */
static void submit_adoption(server *s, shard *sh, uint64_t now_ms)
{
    config_state *config = config_of(s);
    client *c = kvs_client_for_call(s, &config->call);
    if (!c)
        return;
    const fc_command *command = &kvs_change_command;
    /* A logged change ends with the command and subcommand whose permission it requires. */
    const fc_slice args[] = {
        {command->name, strlen(command->name)}, list_text(&config->adoption.steps), {"config", 6}, {"set", 3}};
    size_t begin = s->out.n;
    config->adopted_ms = now_ms;
    config->call.on_reply = on_adopted;
    exec_mode mode = exec_mode_of(c, sh, /* writes */ true, FC_KV_LINEARIZABLE);
    if (mode == EXEC_LOCAL || mode == EXEC_VIA_LOG) {
        bool is_accepted = kvs_enqueue_command(c, sh, command, ITEM_COMMAND, args, FC_ARRAY_LEN(args), FC_KV_FLUSHED);
        if (is_accepted && s->out.n == begin) /* No error was written, so the reply follows later. */
            return;
    }
    s->out.n = begin;
    config->call.on_reply = NULL;
    kvs_client_complete_pending(c, 0); /* Nothing is pending, so this frees the internal client. */
}

static bool is_adoption_pending(const config_state *config) { return config->call.on_reply != NULL; }

/* Refreshes the settings, and logs the edits of the configuration that replace overrides, so that other nodes and
 * backups do not keep the replaced values. */
static void tick(server *s)
{
    const config_state *config = config_of(s);
    shard *sh = settings_shard(s);
    uint64_t now_ms = fc_loop_now_ms(s->loop);
    kvs_config_refresh(s);
    bool has_edits = config->adoption.steps.len > 0;
    bool is_due = has_edits && !is_adoption_pending(config) && now_ms >= config->adopted_ms + ADOPTION_RETRY_MS;
    bool can_write = sh && !s->scripting && !s->stats.error;
    if (is_due && can_write)
        submit_adoption(s, sh, now_ms);
}

static const configuration_role role = {.apply_change = kvs_change_apply, .change_applied = on_change};

static void init(server *s) { s->configuration = &role; }

feature kvs_config_feature = {
    .server_bytes = sizeof(config_state),
    .init = init,
    .open = load_configured,
    .start = start,
    .tick = tick,
    .free = free_state,
    .shard_created = on_shard_created,
    .keyspace_replaced = on_keyspace_replaced,
    .caught_up = kvs_config_refresh,
};
