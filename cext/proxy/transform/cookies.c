/* Sets and removes attributes in the upstream's Set-Cookie headers (RFC 6265 5.2). */
#include "fc/proxy/cookie.h"
#include "proxy/exchange/url.h"
#include "transform.h"

/* Return the route's last edit of this cookie's attribute, or NULL. */
static const fc_cookie_edit *find_edit(const fc_route *route, fc_slice cookie, fc_slice attribute)
{
    for (uint32_t i = route->cookie_edits_len; i-- > 0;) {
        const fc_cookie_edit *edit = &route->cookie_edits[i];
        if (fc_slice_equal_nocase(edit->attribute, attribute) && fc_cookie_name_matches(cookie, edit->cookie))
            return edit;
    }
    return NULL;
}

static void put_attribute(fc_text *out, fc_slice attribute)
{
    fc_text_put(out, "; ", attribute.n ? 2 : 0);
    fc_text_slice(out, attribute);
}

static void put_cookie(fc_text *out, const fc_route *route, fc_slice header)
{
    fc_slice pair = take_member(&header, ";"), rest = pair, name = take_member(&rest, "=");
    fc_text_slice(out, pair);
    while (header.n) {
        fc_slice attribute = rest = take_member(&header, ";");
        if (!find_edit(route, name, take_member(&rest, "=")))
            put_attribute(out, attribute);
    }
    for (const fc_cookie_edit *edit = route->cookie_edits; edit < route->cookie_edits + route->cookie_edits_len; edit++)
        if (find_edit(route, name, edit->attribute) == edit)
            put_attribute(out, edit->text);
}

static void edit_cookies(message *m, const fc_route *route)
{
    for (uint32_t i = 0; route && route->cookie_edits_len && i < m->head.fields_len; i++) {
        if (!fc_slice_is_nocase(message_name(m, i), "Set-Cookie"))
            continue;
        const char *start = m->text.p;
        put_cookie(&m->text, route, message_value(m, i));
        m->head.fields[i].value = message_span_from(m, start);
    }
}

/* After X-Accel-Redirect, the response also has the cookies of the first route's upstream. */
bool transform_cookies(fc_exchange *ex, response *r)
{
    edit_cookies(&r->message, ex->redirects.route);
    edit_cookies(&r->message, ex->route);
    return true;
}
