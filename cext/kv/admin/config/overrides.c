/* The encoding of overrides, and the logged command that changes them. */
#include <stdarg.h>
#include <stdio.h>

#include "fc/base/array.h"
#include "fc/base/event.h"
#include "kv/core/reply.h"
#include "kv/features/acl/rules.h"
#include "overrides.h"

/* --- lists of settings -------------------------------------------------------------------------------------------- */

/* Returns the position of the first setting that is not before the given one. */
static uint32_t position_of(const setting_list *list, setting_kind kind, fc_slice name)
{
    uint32_t low = 0;
    uint32_t high = list->count;
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        const setting *entry = &list->items[middle];
        bool is_before = entry->kind < kind || (entry->kind == kind && fc_slice_compare(entry->name, name) < 0);
        if (is_before)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

setting *kvs_settings_find(const setting_list *list, setting_kind kind, fc_slice name)
{
    uint32_t at = position_of(list, kind, name);
    bool found = at < list->count && list->items[at].kind == kind && fc_slice_equal(list->items[at].name, name);
    return found ? &list->items[at] : NULL;
}

/* Inserts a setting at its place in the sorted list, or replaces the one with the same kind and name. */
void kvs_settings_put(setting_list *list, setting entry)
{
    uint32_t at = position_of(list, entry.kind, entry.name);
    if (!kvs_settings_find(list, entry.kind, entry.name)) {
        if (list->count == list->capacity && !FC_ARRAY_GROW(list->items, list->capacity, 16))
            fc_out_of_memory(0);
        memmove(list->items + at + 1, list->items + at, (list->count - at) * sizeof entry);
        list->count++;
    }
    list->items[at] = entry;
}

/* REQUIRES: `entry` points into the list. */
static void remove_setting(setting_list *list, setting *entry)
{
    list->count--;
    size_t following = (size_t)(list->items + list->count - entry);
    memmove(entry, entry + 1, following * sizeof *entry);
}

static void add_bytes(fc_grow *to, const char *p, size_t n)
{
    if (!fc_grow_add(to, p, n))
        fc_out_of_memory(n);
}

static void add_field(fc_grow *to, fc_slice text)
{
    add_bytes(to, text.p, text.n);
    add_bytes(to, "", 1);
}

static void add_setting(fc_grow *to, const setting *entry)
{
    char digits[FC_RESP_INTEGER_MAX];
    add_bytes(to, &(char){(char)entry->kind}, 1);
    add_field(to, entry->name);
    add_field(to, (fc_slice){digits, fc_resp_format_integer(digits, (int64_t)entry->changed_ms)});
    add_field(to, entry->value);
}

/* Removes a field and its terminating NUL byte from the start of *text. Returns false if there is none. */
static bool take_field(fc_slice *text, fc_slice *field)
{
    const char *end = text->n ? memchr(text->p, 0, text->n) : NULL;
    if (!end)
        return false;
    *field = (fc_slice){text->p, (size_t)(end - text->p)};
    *text = (fc_slice){end + 1, text->n - field->n - 1};
    return true;
}

/* Removes one encoded setting from the start of *text, and stores it in *entry. Returns false if it is malformed. */
static bool take_setting(fc_slice *text, setting *entry)
{
    fc_slice kind_and_name, changed_ms_digits;
    int64_t changed_ms;
    if (!take_field(text, &kind_and_name) || !kind_and_name.n)
        return false;
    if (!take_field(text, &changed_ms_digits) || !arg_number(changed_ms_digits, &changed_ms))
        return false;
    entry->kind = (setting_kind)kind_and_name.p[0];
    entry->name = (fc_slice){kind_and_name.p + 1, kind_and_name.n - 1};
    entry->changed_ms = (uint64_t)changed_ms;
    return take_field(text, &entry->value);
}

void kvs_settings_decode(setting_list *list, fc_slice text)
{
    setting entry;
    while (take_setting(&text, &entry))
        kvs_settings_put(list, entry);
}

void kvs_settings_encode(const setting_list *list, fc_grow *to)
{
    for (uint32_t i = 0; i < list->count; i++)
        add_setting(to, &list->items[i]);
}

/* --- changes ------------------------------------------------------------------------------------------------------ */

void kvs_change_add(change *ch, change_step step, const setting *configured, fc_slice operand)
{
    add_setting(&ch->steps, configured);
    add_bytes(&ch->steps, &(char){(char)step}, 1);
    add_field(&ch->steps, operand);
}

void kvs_change_fail(change *ch, const char *format, ...)
{
    va_list values;
    va_start(values, format);
    vsnprintf(ch->error, sizeof ch->error, format, values);
    va_end(values);
}

typedef struct editor {
    setting_list overrides;
    uint64_t now_ms;
    fc_grow definition; /* The result of the step with rules. A change has at most one. */
    bool deletes;       /* Some step deletes a user. */
    int64_t deleted;    /* The number of those users that existed. */
    char error[RULE_ERROR_MAX];
} editor;

/* Applies the ACL rules in `text` to the user with definition `current`, and stores the result in edit->definition.
 * Returns false after writing edit->error. */
static bool apply_rules(editor *edit, fc_slice current, fc_slice text, bool all_channels)
{
    acl_rules rules;
    kvs_rules_init(&rules);
    if (!current.n && all_channels) /* A new user starts with access to all channels. */
        current = (fc_slice){"&*", 2};
    bool valid = kvs_rules_apply_text(&rules, current, /* all_channels */ false, edit->error) &&
                 kvs_rules_apply_text(&rules, text, all_channels, edit->error);
    kvs_rules_describe(&rules, &edit->definition);
    kvs_rules_free(&rules);
    if (valid && edit->definition.len > DEFINITION_MAX)
        snprintf(edit->error, sizeof edit->error, "%s", DEFINITION_TOO_LONG);
    return !edit->error[0];
}

/* Returns the value of a setting before the step: that of its override if one applies, or else the configured one. */
static fc_slice current_value(const editor *edit, const setting *configured)
{
    const setting *latest = kvs_settings_find(&edit->overrides, configured->kind, configured->name);
    if (!latest && configured->kind == SETTING_USER)
        latest = kvs_settings_find(&edit->overrides, SETTING_USER, OTHER_USERS);
    return override_applies(latest, configured) ? latest->value : configured->value;
}

/* Applies one step to edit->overrides. Returns false if it is invalid. */
static bool run_step(editor *edit, const setting *configured, change_step step, fc_slice operand)
{
    setting_list *list = &edit->overrides;
    setting *override = kvs_settings_find(list, configured->kind, configured->name);
    fc_slice current = current_value(edit, configured);
    setting new_override = *configured;
    new_override.value = operand;
    /* The change must take effect even if the clock has been set back since the configuration was edited. */
    new_override.changed_ms = edit->now_ms > configured->changed_ms ? edit->now_ms : configured->changed_ms;

    switch (step) {
    case STEP_SET:
        break;
    case STEP_ADOPT:
        if (override && !override_applies(override, configured))
            *override = *configured;
        return true;
    case STEP_RESET_USERS:
        list->count = position_of(list, SETTING_USER, OTHER_USERS); /* The users are at the end of the list. */
        break;
    case STEP_DELETE:
    case STEP_DELETE_EVERYWHERE:
        edit->deletes = true;
        edit->deleted += current.n > 0;                    /* A user that does not exist has an empty definition. */
        if (step == STEP_DELETE && !configured->value.n) { /* There is no configured user that an override must hide. */
            if (override)
                remove_setting(list, override);
            return true;
        }
        break;
    default: /* The step has rules. */
        /* There is only one buffer for a definition, so a change may have only one step with rules. */
        if (edit->definition.len || !apply_rules(edit, current, operand, step == STEP_RULES_ALL_CHANNELS))
            return false;
        new_override.value = list_text(&edit->definition);
        break;
    }
    kvs_settings_put(list, new_override);
    return true;
}

/* Runs the steps that kvs_change_add has encoded. Returns false if one is malformed or invalid. */
static bool run_steps(editor *edit, fc_slice steps)
{
    while (steps.n) {
        setting configured;
        fc_slice field;
        if (!take_setting(&steps, &configured) || !take_field(&steps, &field) || !field.n)
            return false;
        /* The field's first byte is the kind of step, and the rest is its operand. */
        change_step step = (change_step)field.p[0];
        fc_slice operand = {field.p + 1, field.n - 1};
        if (!run_step(edit, &configured, step, operand))
            return false;
    }
    return true;
}

/* Writes the encoded overrides to their key in the system database, by running SET. */
static void store(fc_keyspace *k, fc_slice encoded, fc_call call)
{
    const fc_slice set[] = {{"set", 3}, OVERRIDES_KEY, encoded};
    fc_resp_out ignored = fc_resp_out_growing(/* max */ 1024, /* protocol */ 2);
    call.db = FC_SYSTEM_DB;
    /* The write has no memory limits, because an operator must be able to raise maxmemory once it is exceeded. */
    call.memory = (fc_memory_limits){0, 0};
    fc_keyspace_run(k, fc_command_find(set[0]), set, FC_ARRAY_LEN(set), &call, &ignored);
    fc_resp_out_free(&ignored);
}

/* Runs a logged change of the settings: applies the steps in args[1] to the stored overrides, and stores the result
 * only if all of them are valid. It replies with OK, with the number of deleted users, or with an error. */
int kvs_change_apply(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    editor edit = {.now_ms = call->now_ms, .definition.max = UNLIMITED_BYTES};
    fc_grow encoded = {.max = UNLIMITED_BYTES};
    fc_slice stored = {NULL, 0};
    fc_keyspace_get(k, FC_SYSTEM_DB, OVERRIDES_KEY, call->now_ms, &stored);
    kvs_settings_decode(&edit.overrides, stored);
    /* The arguments are the command's name, the steps, and the client's command and subcommand. */
    bool valid = argc == 4 && run_steps(&edit, args[1]);
    kvs_settings_encode(&edit.overrides, &encoded);
    /* A deletion may add a short record, and must succeed even at the limit. */
    size_t bytes_max = edit.deletes ? 2 * SETTINGS_BYTES_MAX : SETTINGS_BYTES_MAX;
    if (!valid) {
        kvs_reply_error(out, "%s", edit.error[0] ? edit.error : "ERR the change of the settings is malformed");
    } else if (encoded.len > bytes_max) {
        PUT_ERROR(out, "ERR The definitions of all users together must not exceed 4 MB. Delete unused users. With an "
                       "ACL file, then send ACL SAVE and ACL LOAD to one node, which discards the deleted names");
    } else {
        store(k, list_text(&encoded), *call);
        if (edit.deletes)
            fc_resp_put_integer(out, edit.deleted);
        else
            PUT_OK(out);
    }
    free(encoded.p);
    free(edit.definition.p);
    free(edit.overrides.items);
    return 0;
}
