/* Rewrites the upstream's URLs in Location and Refresh to public ones, like nginx's proxy_redirect.
 *
 * The cache stores the upstream's value, and this code runs for each client. One client's Host header therefore never
 * reaches another client. */
#include "proxy/exchange/url.h"
#include "transform.h"

/* Return the URL in a value such as `5; url=/next` (HTML, "shared declarative refresh steps"). */
static fc_slice refresh_url(fc_slice value)
{
    take_member(&value, ";,");
    value = fc_slice_trim(value);
    if (fc_slice_starts_with_nocase(value, "url")) {
        take_member(&value, "=");
        value = fc_slice_trim(value);
    }
    if (!value.n || (value.p[0] != '"' && value.p[0] != '\''))
        return value;
    fc_slice quoted = skip(value, 1);
    return take_until(&quoted, (const char[]){value.p[0], 0});
}

static void rewrite_url(const fc_exchange *ex, message *m, uint32_t i, fc_slice url)
{
    fc_slice value = message_value(m, i);
    const char *start = m->text.p;
    fc_text_put(&m->text, value.p, (size_t)(url.p - value.p));
    if (!exchange_put_public_url(&m->text, ex, exchange_forwarded_prefix(ex->req), url))
        return;
    fc_text_slice(&m->text, skip(value, (size_t)(url.p + url.n - value.p)));
    m->head.fields[i].value = message_span_from(m, start);
}

bool transform_location(fc_exchange *ex, response *r)
{
    message *m = &r->message;
    for (uint32_t i = 0; ex->route->location.enabled && i < m->head.fields_len; i++) {
        if (fc_slice_is_nocase(message_name(m, i), "Location"))
            rewrite_url(ex, m, i, message_value(m, i));
        else if (fc_slice_is_nocase(message_name(m, i), "Refresh"))
            rewrite_url(ex, m, i, refresh_url(message_value(m, i)));
    }
    return true;
}
