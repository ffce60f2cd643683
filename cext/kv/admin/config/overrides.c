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
    uint32_t low = 0, high = list->count;
    while (low < high) {
        const setting *middle = &list->items[(low + high) / 2];
        if (middle->kind != kind ? middle->kind < kind : fc_slice_compare(middle->name, name) < 0)
            low = (low + high) / 2 + 1;
        else
            high = (low + high) / 2;
    }
    return low;
}

setting *kvs_settings_find(const setting_list *list, setting_kind kind, fc_slice name)
{
    uint32_t at = position_of(list, kind, name);
    bool found = at < list->count && list->items[at].kind == kind && fc_slice_equal(list->items[at].name, name);
    return found ? &list->items[at] : NULL;
}

void kvs_settings_put(setting_list *list, setting item)
{
    uint32_t at = position_of(list, item.kind, item.name);
    if (!kvs_settings_find(list, item.kind, item.name)) {
        if (list->count == list->capacity && !FC_ARRAY_GROW(list->items, list->capacity, 16))
            fc_out_of_memory(0);
        memmove(list->items + at + 1, list->items + at, (list->count++ - at) * sizeof item);
    }
    list->items[at] = item;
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

static void add_setting(fc_grow *to, const setting *item)
{
    char digits[FC_RESP_INTEGER_MAX];
    add_bytes(to, &(char){(char)item->kind}, 1);
    add_field(to, item->name);
    add_field(to, (fc_slice){digits, fc_resp_format_integer(digits, (int64_t)item->changed_ms)});
    add_field(to, item->value);
}

static bool take_field(fc_slice *text, fc_slice *field)
{
    const char *end = text->n ? memchr(text->p, 0, text->n) : NULL;
    if (!end)
        return false;
    *field = (fc_slice){text->p, (size_t)(end - text->p)};
    *text = (fc_slice){end + 1, text->n - field->n - 1};
    return true;
}

static bool take_setting(fc_slice *text, setting *item)
{
    fc_slice name, time;
    int64_t changed_ms;
    if (!take_field(text, &name) || !name.n || !take_field(text, &time) || !arg_number(time, &changed_ms))
        return false;
    *item = (setting){(setting_kind)name.p[0], {name.p + 1, name.n - 1}, (uint64_t)changed_ms, {"", 0}};
    return take_field(text, &item->value);
}

void kvs_settings_decode(setting_list *list, fc_slice text)
{
    for (setting item; take_setting(&text, &item);)
        kvs_settings_put(list, item);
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
    int64_t deleted;    /* -1 if no step deletes a user. */
    char error[RULE_ERROR_MAX];
} editor;

/* Applies ACL rules to the user with definition `current`, and stores the result in e->definition. */
static bool apply_rules(editor *e, fc_slice current, fc_slice text, bool all_channels)
{
    acl_rules rules;
    kvs_rules_init(&rules);
    if (!current.n && all_channels)
        current = (fc_slice){"&*", 2};
    bool valid = kvs_rules_apply_text(&rules, current, false, e->error) &&
                 kvs_rules_apply_text(&rules, text, all_channels, e->error);
    kvs_rules_describe(&rules, &e->definition);
    kvs_rules_free(&rules);
    if (valid && e->definition.len > DEFINITION_MAX)
        snprintf(e->error, sizeof e->error, "%s", DEFINITION_TOO_LONG);
    return !e->error[0];
}

static bool run_step(editor *e, const setting *configured, change_step step, fc_slice operand)
{
    setting_list *list = &e->overrides;
    setting *override = kvs_settings_find(list, configured->kind, configured->name), result = *configured;
    const setting *latest =
        override || configured->kind != SETTING_USER ? override : kvs_settings_find(list, SETTING_USER, OTHER_USERS);
    fc_slice current = override_applies(latest, configured) ? latest->value : configured->value;
    /* The change must take effect even if the clock has been set back since the configuration was edited. */
    result.changed_ms = e->now_ms > configured->changed_ms ? e->now_ms : configured->changed_ms;
    result.value = operand;
    if (step == STEP_ADOPT) {
        if (override && !override_applies(override, configured))
            *override = *configured;
        return true;
    }
    if (step == STEP_RESET_USERS) {
        list->count = position_of(list, SETTING_USER, OTHER_USERS);
    } else if (step == STEP_DELETE || step == STEP_DELETE_EVERYWHERE) {
        e->deleted += (e->deleted < 0) + (current.n > 0);
        if (step == STEP_DELETE && !configured->value.n) {
            if (override)
                memmove(override, override + 1, (size_t)(list->items + --list->count - override) * sizeof *override);
            return true;
        }
    } else if (step != STEP_SET) {
        if (e->definition.len || !apply_rules(e, current, operand, step == STEP_RULES_ALL_CHANNELS))
            return false;
        result.value = list_text(&e->definition);
    }
    kvs_settings_put(list, result);
    return true;
}

static bool run_steps(editor *e, fc_slice steps)
{
    setting configured;
    for (fc_slice field; steps.n;)
        if (!take_setting(&steps, &configured) || !take_field(&steps, &field) || !field.n ||
            !run_step(e, &configured, (change_step)field.p[0], (fc_slice){field.p + 1, field.n - 1}))
            return false;
    return true;
}

static void store(fc_keyspace *k, fc_slice text, fc_call call)
{
    const fc_slice set[] = {{"set", 3}, OVERRIDES_KEY, text};
    fc_resp_out ignored = fc_resp_out_growing(1024, 2);
    call.db = FC_SYSTEM_DB;
    call.memory = (fc_memory_limits){0, 0}; /* An operator must be able to raise maxmemory once it is exceeded. */
    fc_keyspace_run(k, fc_command_find(set[0]), set, FC_ARRAY_LEN(set), &call, &ignored);
    fc_resp_out_free(&ignored);
}

int kvs_change_apply(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    editor e = {.now_ms = call->now_ms, .definition.max = SIZE_MAX / 2, .deleted = -1};
    fc_grow text = {.max = SIZE_MAX / 2};
    fc_slice stored = {NULL, 0};
    fc_keyspace_get(k, FC_SYSTEM_DB, OVERRIDES_KEY, call->now_ms, &stored);
    kvs_settings_decode(&e.overrides, stored);
    bool valid = argc == 4 && run_steps(&e, args[1]);
    kvs_settings_encode(&e.overrides, &text);
    if (!valid) {
        kvs_reply_error(out, "%s", e.error[0] ? e.error : "ERR the change of the settings is malformed");
    } else if (text.len > (e.deleted < 0 ? 1 : 2) * SETTINGS_BYTES_MAX) { /* A deletion may add a short record. */
        PUT_ERROR(out, "ERR The definitions of all users together must not exceed 4 MB. Delete unused users. With an "
                       "ACL file, then send ACL SAVE and ACL LOAD to one node, which discards the deleted names");
    } else {
        store(k, list_text(&text), *call);
        if (e.deleted < 0)
            PUT_OK(out);
        else
            fc_resp_put_integer(out, e.deleted);
    }
    free(text.p);
    free(e.definition.p);
    free(e.overrides.items);
    return 0;
}
