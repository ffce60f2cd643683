/* Questions about a route's settings that several features ask. */
#include "route.h"
#include "fc/base/slice.h"
#include "fc/proxy/header_name.h"
#include "fc/proxy/query.h"

/* --- transforms --------------------------------------------------------------------------------------------------- */

static bool is_named(const fc_edits *edits, const fc_edit *e, fc_slice name)
{
    if (edits->target == FC_EDIT_QUERY)
        return fc_query_equals(name, e->name);
    return fc_slice_equal_nocase(name, e->name);
}

fc_edit_action route_edit(const fc_edits *edits, fc_slice name, uint64_t *seen, fc_slice *renamed)
{
    fc_edit_action action = FC_ACTION_KEEP;
    for (uint32_t i = 0; i < edits->len; i++) {
        const fc_edit *e = &edits->edits[i];
        if (!is_named(edits, e, name)) {
            /* Drop other spellings, such as X_Name for X-Name, because the upstream could mistake them for the edited
             * header. */
            if (edits->target == FC_EDIT_REQUEST_HEADERS && e->kind <= FC_EDIT_SET && action == FC_ACTION_KEEP &&
                fc_header_name_same(name, e->name))
                action = FC_ACTION_DROP;
            continue;
        }
        *seen |= 1ull << i;
        if (e->kind == FC_EDIT_REMOVE || e->kind == FC_EDIT_SET)
            return FC_ACTION_DROP;
        if (e->kind == FC_EDIT_RENAME) {
            *renamed = e->value.parts[0].text;
            action = FC_ACTION_RENAME;
        }
    }
    return action;
}

fc_edit_action route_request_header_action(const fc_route *route, fc_slice name)
{
    uint64_t seen = 0;
    fc_slice renamed;
    return route->request_edits ? route_edit(route->request_edits, name, &seen, &renamed) : FC_ACTION_KEEP;
}

/* --- compression -------------------------------------------------------------------------------------------------- */

/* Return whether a Content-Type is compressible under the policy. Parameters are ignored, and an entry such as "text/"
 * matches all subtypes. */
static bool is_listed(const fc_coding_policy *policy, fc_slice type)
{
    const char *semicolon = memchr(type.p, ';', type.n);
    size_t n = semicolon ? (size_t)(semicolon - type.p) : type.n;
    while (n && (type.p[n - 1] == ' ' || type.p[n - 1] == '\t'))
        n--;
    for (uint32_t i = 0; i < policy->types_len; i++) {
        fc_slice want = policy->types[i];
        bool whole = want.n == n || (want.n < n && want.p[want.n - 1] == '/');
        if (whole && fc_slice_equal_nocase((fc_slice){type.p, want.n}, want))
            return true;
    }
    return false;
}

bool route_compresses(const fc_route *route, const char *base, const fc_http1_head *head)
{
    const fc_coding_policy *policy = route->coding;
    if (!policy || head->status < 200 || head->status == 204 || head->status == 206 || head->status == 304 ||
        (head->has_length && head->content_length < policy->min_bytes))
        return false;
    bool listed = false;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice name = fc_slice_at(base, head->fields[i].name), value = fc_slice_at(base, head->fields[i].value);
        if (head->fields[i].id == FC_FIELD_CONTENT_TYPE)
            listed = is_listed(policy, value);
        else if (fc_slice_is_nocase(name, "Content-Encoding") || fc_slice_is_nocase(name, "Content-Range") ||
                 (fc_slice_is_nocase(name, "Cache-Control") && fc_http_list_has(value.p, value.n, "no-transform", 12)))
            return false;
    }
    return listed;
}
