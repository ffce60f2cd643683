#include "extension.h"

#include <string.h>

#include "proto/scan.h"

#define NAME "permessage-deflate"

enum { SERVER_NO_TAKEOVER = 1, CLIENT_NO_TAKEOVER = 2, SERVER_BITS = 4, CLIENT_BITS = 8 };

static const struct {
    const char *name;
    uint8_t len, bit;
} params[] = {
    {"server_no_context_takeover", 26, SERVER_NO_TAKEOVER},
    {"client_no_context_takeover", 26, CLIENT_NO_TAKEOVER},
    {"server_max_window_bits", 22, SERVER_BITS},
    {"client_max_window_bits", 22, CLIENT_BITS},
};

/* The parameters of one permessage-deflate offer or response. */
typedef struct extension_params {
    uint8_t has;
    uint8_t server_bits, client_bits; /* Window bits, or 0 if the parameter has no value. */
    bool acceptable;
} extension_params;

static void skip_whitespace(const char **p, const char *end)
{
    while (*p < end && (**p == ' ' || **p == '\t'))
        ++*p;
}

static bool token(const char **p, const char *end, fc_slice *out)
{
    const char *begin = *p;
    while (*p < end && fc_byte_is(**p, FC_BYTE_TOKEN))
        ++*p;
    *out = (fc_slice){begin, (size_t)(*p - begin)};
    return out->n > 0;
}

bool fc_ws_token(const char *p, size_t n)
{
    fc_slice found;
    const char *end = p + n;
    return token(&p, end, &found) && p == end;
}

bool fc_ws_list_token(const char **p, const char *end, fc_slice *out, bool *bad)
{
    for (skip_whitespace(p, end); *p < end && **p == ','; skip_whitespace(p, end))
        ++*p;
    if (*p == end)
        return false;
    if (!token(p, end, out)) {
        *bad = true;
        return false;
    }
    skip_whitespace(p, end);
    return true;
}

/* Parses an extension parameter's value, which may be quoted (RFC 6455 9.1), into out[0..*n). Only the first `capacity`
 * bytes are kept. Every valid value is shorter, so truncation cannot make an invalid value valid. */
static bool value(const char **p, const char *end, char *out, size_t capacity, size_t *n)
{
    *n = 0;
    if (*p < end && **p != '"') {
        fc_slice plain;
        if (!token(p, end, &plain))
            return false;
        *n = plain.n < capacity ? plain.n : capacity;
        memcpy(out, plain.p, *n);
        return true;
    }
    for (++*p; *p < end && **p != '"'; ++*p) {
        if (**p == '\\' && ++*p == end)
            return false;
        if (!fc_byte_is(**p, FC_BYTE_TOKEN))
            return false;
        if (*n < capacity)
            out[(*n)++] = **p;
    }
    return *n > 0 && *p < end && *(*p)++ == '"';
}

/* Parses a window size of 8 to 15 bits without leading zeros (RFC 7692 7.1.2). Returns 0 if it is invalid. */
static uint8_t window_bits(const char *p, size_t n)
{
    if (n == 1 && (p[0] == '8' || p[0] == '9'))
        return (uint8_t)(p[0] - '0');
    return n == 2 && p[0] == '1' && p[1] >= '0' && p[1] <= '5' ? (uint8_t)(10 + p[1] - '0') : 0;
}

static void add_param(extension_params *m, fc_slice name, bool has_value, const char *text, size_t n)
{
    uint8_t bit = 0;
    for (size_t i = 0; i < FC_ARRAY_LEN(params); i++)
        if (name.n == params[i].len && memcmp(name.p, params[i].name, name.n) == 0)
            bit = params[i].bit;
    uint8_t bits = has_value ? window_bits(text, n) : 0;
    if (bit == 0 || m->has & bit)
        m->acceptable = false; /* Unknown or repeated parameter. */
    else if (bit & (SERVER_NO_TAKEOVER | CLIENT_NO_TAKEOVER) ? has_value : has_value && bits == 0)
        m->acceptable = false;
    else if (bit == SERVER_BITS && !has_value)
        m->acceptable = false;
    m->has |= bit;
    if (bit == SERVER_BITS)
        m->server_bits = bits;
    if (bit == CLIENT_BITS)
        m->client_bits = bits;
}

/* Parses an extension's parameters, up to the next ',' or the end. */
static bool read_params(const char **p, const char *end, extension_params *m)
{
    *m = (extension_params){.acceptable = true};
    while (*p < end && **p == ';') {
        fc_slice name;
        char text[8];
        size_t n = 0;
        ++*p;
        skip_whitespace(p, end);
        if (!token(p, end, &name))
            return false;
        skip_whitespace(p, end);
        bool has_value = *p < end && **p == '=';
        if (has_value) {
            ++*p;
            skip_whitespace(p, end);
            if (*p == end || !value(p, end, text, sizeof text, &n))
                return false;
            skip_whitespace(p, end);
        }
        add_param(m, name, has_value, text, n);
    }
    return *p == end || **p == ',';
}

static uint8_t min_bits(uint8_t a, uint8_t b) { return a < b ? a : b; }

/* Choose the permessage-deflate parameters from the client's offer `m` and the server's settings. The server may limit
 * the client's window size only if the offer includes client_max_window_bits (RFC 7692 7.1.2.2). */
static void accept_offer(fc_ws_handshake *h, const extension_params *m)
{
    const fc_deflate_params *own = h->options->deflate;
    h->has_deflate = true;
    h->deflate.server_no_context_takeover = own->server_no_context_takeover || m->has & SERVER_NO_TAKEOVER;
    h->deflate.client_no_context_takeover = own->client_no_context_takeover || m->has & CLIENT_NO_TAKEOVER;
    h->deflate.server_max_window_bits =
        m->has & SERVER_BITS ? min_bits(m->server_bits, own->server_max_window_bits) : own->server_max_window_bits;
    h->server_bits_offered = (m->has & SERVER_BITS) != 0;
    h->client_bits_offered = (m->has & CLIENT_BITS) != 0;
    h->deflate.client_max_window_bits = FC_DEFLATE_BITS_MAX;
    if (m->has & CLIENT_BITS)
        h->deflate.client_max_window_bits =
            min_bits(m->client_bits ? m->client_bits : FC_DEFLATE_BITS_MAX, own->client_max_window_bits);
}

/* Applies the server's response on the client. Returns false if it is incompatible with the offer. */
static bool accept_response(fc_ws_handshake *h, const extension_params *m)
{
    const fc_deflate_params *own = h->options->deflate;
    bool offered_bits = own->client_max_window_bits < FC_DEFLATE_BITS_MAX || h->options->any_client_bits;
    if (!m->acceptable || h->has_deflate)
        return false;
    if (own->server_no_context_takeover && !(m->has & SERVER_NO_TAKEOVER))
        return false;
    if (own->server_max_window_bits < FC_DEFLATE_BITS_MAX && !(m->has & SERVER_BITS))
        return false;
    if (m->has & SERVER_BITS && m->server_bits > own->server_max_window_bits)
        return false;
    if (m->has & CLIENT_BITS && (!offered_bits || m->client_bits == 0 || m->client_bits > own->client_max_window_bits))
        return false;
    h->has_deflate = true;
    h->deflate.server_no_context_takeover = (m->has & SERVER_NO_TAKEOVER) != 0;
    h->deflate.client_no_context_takeover = own->client_no_context_takeover || m->has & CLIENT_NO_TAKEOVER;
    h->deflate.server_max_window_bits = m->has & SERVER_BITS ? m->server_bits : FC_DEFLATE_BITS_MAX;
    h->deflate.client_max_window_bits = m->has & CLIENT_BITS ? m->client_bits : own->client_max_window_bits;
    return true;
}

fc_ws_handshake_error fc_ws_extensions_read(fc_ws_handshake *h, const char *p, size_t n)
{
    const char *end = p + n;
    fc_slice name;
    extension_params m;
    bool bad = false, any = false;
    while (fc_ws_list_token(&p, end, &name, &bad)) {
        any = true;
        if (!read_params(&p, end, &m))
            return FC_WS_BAD_EXTENSIONS;
        bool deflate = name.n == sizeof NAME - 1 && memcmp(name.p, NAME, name.n) == 0;
        if (h->options->accept) {
            if (!deflate || h->options->deflate == NULL || !accept_response(h, &m))
                return FC_WS_BAD_EXTENSIONS;
        } else if (deflate && h->options->deflate && m.acceptable && !h->has_deflate) {
            accept_offer(h, &m);
        }
    }
    return bad || !any ? FC_WS_BAD_EXTENSIONS : FC_WS_HANDSHAKE_OK;
}

static size_t add(char *out, size_t at, const char *text)
{
    size_t n = strlen(text);
    memcpy(out + at, text, n);
    return at + n;
}

static size_t add_bits(char *out, size_t at, const char *text, unsigned bits)
{
    at = add(out, at, text);
    if (bits >= 10)
        out[at++] = '1';
    out[at++] = (char)('0' + bits % 10);
    return at;
}

static size_t write_params(const fc_deflate_params *d, bool echo_server_bits, char *out)
{
    size_t at = add(out, 0, NAME);
    if (d->server_no_context_takeover)
        at = add(out, at, "; server_no_context_takeover");
    if (d->client_no_context_takeover)
        at = add(out, at, "; client_no_context_takeover");
    if (echo_server_bits || d->server_max_window_bits < FC_DEFLATE_BITS_MAX)
        at = add_bits(out, at, "; server_max_window_bits=", d->server_max_window_bits);
    return at;
}

size_t fc_ws_deflate_response(const fc_ws_handshake *h, char *out)
{
    size_t at = write_params(&h->deflate, h->server_bits_offered, out);
    if (h->client_bits_offered && h->deflate.client_max_window_bits < FC_DEFLATE_BITS_MAX)
        at = add_bits(out, at, "; client_max_window_bits=", h->deflate.client_max_window_bits);
    return at;
}

size_t fc_ws_deflate_offer(const fc_ws_handshake_options *options, char *out)
{
    size_t at = write_params(options->deflate, false, out);
    if (options->deflate->client_max_window_bits < FC_DEFLATE_BITS_MAX)
        at = add_bits(out, at, "; client_max_window_bits=", options->deflate->client_max_window_bits);
    else if (options->any_client_bits)
        at = add(out, at, "; client_max_window_bits");
    return at;
}
