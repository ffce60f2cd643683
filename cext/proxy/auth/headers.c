/* Replaces credentials with the verified identity in forwarded headers. */
#include "auth.h"
#include "fc/proxy/cookie.h"
#include "proxy/exchange/credentials.h"
#include "proxy/exchange/request.h"

/* Remove the token cookies from a Cookie header, in place. Returns false if no other cookie remains. */
static bool withhold_cookies(const fc_exchange *ex, message *m, fc_span *value)
{
    fc_slice cookies = message_slice(m, *value);
    char *start = m->text.start + value->off, *end = start;
    bool removed = false;
    for (fc_cookie cookie; fc_cookie_next(&cookies, &cookie);) {
        size_t n = (size_t)(cookies.p - cookie.pair.p); /* The pair together with its semicolon. */
        if (exchange_withholds_cookie(ex, cookie.name))
            removed = true;
        else
            end = (char *)memmove(end, cookie.pair.p, n) + n;
    }
    if (!removed)
        return true;
    value->len = (uint32_t)(end - start) - (end > start && end[-1] == ';');
    return value->len;
}

bool auth_withhold_credentials(fc_exchange *ex, message *request)
{
    if (!exchange_may_withhold(ex))
        return true;
    fc_http1_field *fields = request->head.fields;
    bool is_other_upstream = exchange_changed_upstream(ex);
    for (uint32_t i = request->head.fields_len; i-- > 0;) {
        if (is_other_upstream && exchange_may_carry_credential(ex, fields[i].id, message_name(request, i)))
            message_remove(request, i);
        else if (fields[i].id == FC_FIELD_COOKIE && !withhold_cookies(ex, request, &fields[i].value))
            message_remove(request, i);
    }
    return true;
}

bool auth_add_identity(fc_exchange *ex, message *request)
{
    /* The headers of an auth service can hold tokens, so another upstream gets only those of its own route's `auth`. */
    if (ex->identity.fields.n && (ex->route->auth || !exchange_changed_upstream(ex)))
        message_add_lines(request, ex->identity.fields);
    return true;
}
