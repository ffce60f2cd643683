/* Sticky sessions. A cookie names the endpoint that served the client, by a hash of the upstream's name and the
 * endpoint's address, which is the same in all workers and gateways. */
#include "proxy/exchange/request.h"
#include "routing.h"

#define DIGITS 16

static const char hex[] = "0123456789abcdef";

bool sticky_read_cookie(fc_exchange *ex)
{
    const char *name = ex->route->upstream->settings.sticky_cookie;
    if (!name)
        return true;
    fc_slice value = exchange_cookie(ex->req, slice_of(name));
    uint64_t key = 0;
    for (size_t i = 0; value.n == DIGITS && i < DIGITS; i++) {
        const char *digit = memchr(hex, value.p[i], 16);
        if (!digit)
            return true;
        key = key << 4 | (uint64_t)(digit - hex);
    }
    ex->upstream.lease.preferred_key = key;
    return true;
}

/* The cache stores the upstream's own head, so it never contains this cookie. */
bool sticky_set_cookie(fc_exchange *ex, response *r)
{
    const fc_lease *lease = &ex->upstream.lease;
    const char *name = lease->upstream ? lease->upstream->settings.sticky_cookie : NULL;
    if (!name || lease->key == lease->preferred_key)
        return true;
    fc_text *out = &r->message.text;
    fc_http1_field start = message_begin_header(&r->message, SLICE("Set-Cookie"));
    fc_text_slice(out, slice_of(name));
    FC_TEXT_LIT(out, "=");
    for (int i = DIGITS; i--;)
        fc_text_put(out, &hex[lease->key >> 4 * i & 15], 1);
    FC_TEXT_LIT(out, "; Path=/; HttpOnly; SameSite=Lax");
    if (exchange_is_https(ex->req))
        FC_TEXT_LIT(out, "; Secure");
    message_end_header(&r->message, start);
    return true;
}
