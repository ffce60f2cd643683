/* Parses the start line and header lines. rules.c validates special headers, and target.c the request target. */
#include "fc/proto/http1.h"

#include <string.h>

#include "proto/scan.h"
#include "rules.h"

typedef struct parser {
    const char *buf;
    size_t n; /* Number of bytes of `buf` to parse: its length, capped at head_bytes_max. */
    fc_http1_head *head;
    fc_http1_rules rules;
    fc_scan scan;
    bool lf_only; /* The start line ended with a bare LF, so all other lines must too. */
} parser;

static bool is_blank(char c) { return c == ' ' || c == '\t'; }

/* Consumes the line ending at `eol`, the line's first control byte. Returns the next offset, PARTIAL or ERROR. The
 * error is `other` if that byte is neither CR nor LF. */
static inline int line_end(parser *p, size_t eol, fc_http1_error other)
{
    if (eol == p->n)
        return FC_HTTP1_PARTIAL;
    if (FC_LIKELY(p->buf[eol] == '\r')) {
        if (eol + 1 == p->n)
            return FC_HTTP1_PARTIAL;
        if (FC_LIKELY(p->buf[eol + 1] == '\n' && !p->lf_only))
            return (int)(eol + 2);
    } else if (p->buf[eol] == '\n') {
        p->rules.close |= p->lf_only;
        if (p->lf_only || (p->rules.flags & FC_HTTP1_LENIENT_BARE_LF))
            return (int)(eol + 1);
    } else {
        return fc_http1_fail(p->head, other, eol);
    }
    return fc_http1_fail(p->head, FC_HTTP1_BAD_LINE_END, eol);
}

/* Parses "HTTP/1.0" or "HTTP/1.1". Returns the next offset, PARTIAL or ERROR. */
static int parse_version(parser *p, size_t at)
{
    static const char form[] = "HTTP/d.d";
    const char *version = p->buf + at;
    if (FC_LIKELY(p->n - at >= 8 && memcmp(version, "HTTP/1.", 7) == 0 && (version[7] == '1' || version[7] == '0'))) {
        p->head->minor = (uint8_t)(version[7] - '0');
        return (int)(at + 8);
    }
    for (size_t i = 0; i < 8; i++) {
        if (at + i == p->n)
            return FC_HTTP1_PARTIAL;
        bool digit = version[i] >= '0' && version[i] <= '9';
        if (form[i] == 'd' ? !digit : version[i] != form[i])
            return fc_http1_fail(p->head, FC_HTTP1_BAD_VERSION, at + i);
    }
    return fc_http1_fail(p->head, FC_HTTP1_UNSUPPORTED_VERSION, at + 5);
}

/* Returns the end of the request target. *query_at receives the offset of its first '?', or the end. */
static size_t target_end(parser *p, size_t at, size_t *query_at)
{
    bool raw = p->rules.flags & FC_HTTP1_LENIENT_TARGET_BYTES;
    uint8_t class = FC_BYTE_PATH;
    for (;;) {
        at = fc_scan_target(p->buf, at, p->n, class, p->scan.level);
        if (at < p->n && p->buf[at] == '?' && class == FC_BYTE_PATH) {
            *query_at = at++;
            p->head->has_query = true;
            class = FC_BYTE_QUERY;
        } else if (raw && at < p->n && fc_byte_is(p->buf[at], FC_BYTE_RAW)) {
            p->head->raw_target = true;
            at++;
        } else {
            if (class == FC_BYTE_PATH)
                *query_at = at;
            return at;
        }
    }
}

/* Returns the error for a request target that is `empty`, or that ends at the byte `c` instead of a space. */
static fc_http1_error target_end_error(char c, bool empty)
{
    if (c != ' ' && c != '\r' && c != '\n')
        return FC_HTTP1_BAD_TARGET_BYTE;
    return empty ? FC_HTTP1_BAD_TARGET : FC_HTTP1_BAD_VERSION;
}

/* Returns the offset after the spaces at `at` if `leniency` is enabled, and otherwise `at`. */
static inline size_t skip_spaces(const parser *p, size_t at, uint32_t leniency)
{
    while (at < p->n && FC_UNLIKELY(p->buf[at] == ' ') && (p->rules.flags & leniency))
        at++;
    return at;
}

/* Limit for the empty lines before a request. Each one that arrives separately causes all to be parsed again. */
#define EMPTY_BYTES_MAX 64

static int parse_request_line(parser *p, uint32_t target_bytes_max)
{
    fc_http1_head *head = p->head;
    size_t at = 0;
    bool lenient = p->rules.flags & FC_HTTP1_LENIENT_REQUEST;
    /* Skip empty lines before the request line (RFC 9112 2.2). */
    while (at < p->n && (p->buf[at] == '\r' || p->buf[at] == '\n') && (at == 0 || (lenient && at < EMPTY_BYTES_MAX))) {
        int next = lenient && p->buf[at] == '\n' ? (int)at + 1 : line_end(p, at, FC_HTTP1_BAD_METHOD);
        if (next < 0)
            return next;
        at = (size_t)next;
    }
    size_t end = fc_scan_nontoken(&p->scan, at);
    if (end == p->n)
        return FC_HTTP1_PARTIAL;
    if (end == at || p->buf[end] != ' ')
        return fc_http1_fail(head, FC_HTTP1_BAD_METHOD, end);
    head->method = (fc_span){(uint32_t)at, (uint32_t)(end - at)};
    head->method_id = (uint8_t)fc_http_method_id(p->buf + at, end - at);

    at = skip_spaces(p, end + 1, FC_HTTP1_LENIENT_REQUEST);
    size_t query_at = 0;
    end = target_end(p, at, &query_at);
    if (end - at > target_bytes_max)
        return fc_http1_fail(head, FC_HTTP1_TARGET_TOO_LONG, at + target_bytes_max);
    if (end == p->n)
        return FC_HTTP1_PARTIAL;
    if (end == at || p->buf[end] != ' ')
        return fc_http1_fail(head, target_end_error(p->buf[end], end == at), end);
    head->target = (fc_span){(uint32_t)at, (uint32_t)(end - at)};

    int next = parse_version(p, skip_spaces(p, end + 1, FC_HTTP1_LENIENT_REQUEST));
    if (next < 0)
        return next;
    at = skip_spaces(p, (size_t)next, FC_HTTP1_LENIENT_REQUEST);
    /* Mixed line endings stay invalid, because a proxy in front may have read a bare LF as part of a value. */
    p->lf_only = at < p->n && p->buf[at] == '\n' && lenient;
    if (at < p->n && p->buf[at] != '\r' && p->buf[at] != '\n')
        return fc_http1_fail(head, FC_HTTP1_BAD_VERSION, at);
    next = line_end(p, at, FC_HTTP1_BAD_VERSION);
    if (next < 0)
        return next;
    int bad = fc_http1_target_split(p->buf, (uint32_t)query_at, head);
    return bad ? bad : next;
}

static int parse_status_line(parser *p)
{
    fc_http1_head *head = p->head;
    int next = parse_version(p, 0);
    if (next < 0)
        return next;
    size_t at = (size_t)next;
    if (at == p->n)
        return FC_HTTP1_PARTIAL;
    if (p->buf[at] != ' ')
        return fc_http1_fail(head, FC_HTTP1_BAD_VERSION, at);
    at = skip_spaces(p, at + 1, FC_HTTP1_LENIENT_RESPONSE) - 1;
    for (unsigned i = 0; i < 3; i++) {
        if (++at == p->n)
            return FC_HTTP1_PARTIAL;
        unsigned digit = (unsigned)(uint8_t)p->buf[at] - '0';
        if (digit > 9 || (i == 0 && (digit == 0 || (digit > 5 && !(p->rules.flags & FC_HTTP1_LENIENT_STATUS)))))
            return fc_http1_fail(head, FC_HTTP1_BAD_STATUS, at);
        head->status = (uint16_t)(head->status * 10 + digit);
    }
    if (++at == p->n)
        return FC_HTTP1_PARTIAL;
    if (p->buf[at] == ' ')
        at++;
    else if (!(p->rules.flags & FC_HTTP1_LENIENT_NO_REASON_SPACE) || (p->buf[at] != '\r' && p->buf[at] != '\n'))
        return fc_http1_fail(head, FC_HTTP1_BAD_STATUS, at);
    size_t eol = fc_scan_ctl(&p->scan, at);
    head->reason = (fc_span){(uint32_t)at, (uint32_t)(eol - at)};
    /* Mixed line endings stay invalid, because the bare LF may have been injected into a value (RFC 9112 11.1). */
    p->lf_only = eol < p->n && p->buf[eol] == '\n' && (p->rules.flags & FC_HTTP1_LENIENT_RESPONSE);
    return line_end(p, eol, FC_HTTP1_BAD_REASON);
}

/* Joins a header value that continues on further lines (obs-fold, RFC 9112 5.2) by overwriting the line breaks with
 * spaces. This modifies the input buffer, but parsing it again gives the same result. */
static int unfold(parser *p, size_t *eol, int next)
{
    while (next > 0) {
        if ((size_t)next == p->n)
            return FC_HTTP1_PARTIAL;
        if (!is_blank(p->buf[next]))
            return next;
        memset((char *)(uintptr_t)p->buf + *eol, ' ', (size_t)next - *eol);
        *eol = fc_scan_ctl(&p->scan, (size_t)next);
        next = line_end(p, *eol, FC_HTTP1_BAD_FIELD_VALUE);
    }
    return next;
}

/* The result of parse_line_slow for one header line. `colon` and `eol` are the offsets of the colon and the line
 * ending. For the empty line that ends the headers, `eol` is the start of that line. */
typedef struct slow_line {
    size_t colon, eol;
    int next; /* Offset of the next line, PARTIAL or ERROR. */
} slow_line;

static __attribute__((noinline, cold)) slow_line parse_line_slow(parser *p, size_t at, size_t name_end, size_t eol)
{
    fc_http1_head *head = p->head;
    slow_line line = {name_end, eol, FC_HTTP1_PARTIAL};
    if (name_end == p->n)
        return line;
    if (name_end == at && (p->buf[at] == '\r' || p->buf[at] == '\n')) {
        line.next = line_end(p, at, FC_HTTP1_BAD_LINE_END);
        return line;
    }
    if (name_end > at && head->fields_len == head->fields_max) {
        line.next = fc_http1_fail(head, FC_HTTP1_TOO_MANY_FIELDS, at);
        return line;
    }
    if (p->rules.flags & FC_HTTP1_LENIENT_SPACE_BEFORE_COLON)
        while (line.colon < p->n && is_blank(p->buf[line.colon]))
            line.colon++;
    if (line.colon == p->n)
        return line;
    if (name_end == at || p->buf[line.colon] != ':') {
        bool fold = name_end == at && is_blank(p->buf[at]) && head->fields_len > 0;
        line.next = fc_http1_fail(head, fold ? FC_HTTP1_OBS_FOLD : FC_HTTP1_BAD_FIELD_NAME, name_end);
        return line;
    }
    line.next = line_end(p, eol, FC_HTTP1_BAD_FIELD_VALUE);
    if (p->rules.flags & FC_HTTP1_LENIENT_OBS_FOLD)
        line.next = unfold(p, &line.eol, line.next);
    return line;
}

/* Parses header lines through the empty line. Returns the end offset, PARTIAL or ERROR. */
static int parse_fields(parser *p, size_t at)
{
    const char *const buf = p->buf;
    const uint32_t special = p->rules.special;
    /* Header lines that end by this offset may take the fast path. It is 0 if CRLF may not end a header. */
    const size_t simple_end = p->lf_only || (p->rules.flags & FC_HTTP1_LENIENT_OBS_FOLD) ? 0 : p->n;
    fc_http1_head *const head = p->head;
    fc_http1_field *field = head->fields, *const fields_end = field + head->fields_max;
    for (;;) {
        /* Search for the end of the name and the end of the line from the same offset, so that the CPU can overlap both
         * searches. A valid name has no control bytes, so the first control byte ends the value. */
        const size_t name_end = fc_scan_nontoken(&p->scan, at);
        size_t eol = fc_scan_ctl(&p->scan, at), colon = name_end, next = eol + 2;
        if (FC_UNLIKELY(next > simple_end || memcmp(buf + eol, "\r\n", 2) != 0 || buf[colon] != ':' || name_end == at ||
                        field == fields_end)) {
            const slow_line line = parse_line_slow(p, at, name_end, eol);
            if (line.next < 0 || line.eol == at)
                return line.next;
            colon = line.colon;
            eol = line.eol;
            next = (size_t)line.next;
        }
        size_t value = colon + 1;
        while (value < eol && is_blank(buf[value]))
            value++;
        while (eol > value && is_blank(buf[eol - 1]))
            eol--;
        field->name = (fc_span){(uint32_t)at, (uint32_t)(name_end - at)};
        field->value = (fc_span){(uint32_t)value, (uint32_t)(eol - value)};
        field->id = fc_http_field_id(buf + at, name_end - at);
        head->fields_len++;
        if ((special & FC_FIELD_BIT(field->id)) && fc_http1_rules_apply(&p->rules, buf, field, head) < 0)
            return FC_HTTP1_ERROR;
        field++;
        at = next;
    }
}

/* Prepares a parse. Returns false if it can be skipped, because no line feed has arrived since the last call and the
 * size limit has not been reached. */
static bool parser_init(parser *p, const char *buf, size_t len, size_t last_len, const fc_http1_limits *limits,
                        uint32_t special, fc_http1_head *head)
{
    /* Clear the output fields in two steps. gcc compiles a single memset of more than 64 bytes to `rep stos`, which is
     * 6 ns slower. */
    char *out = (char *)&head->fields_len;
    memset(out, 0, 48);
    memset(out + 48, 0, sizeof *head - offsetof(fc_http1_head, fields_len) - 48);
    if (last_len > 0 && last_len <= len && len < limits->head_bytes_max &&
        !memchr(buf + last_len, '\n', len - last_len))
        return false;
    p->buf = buf;
    p->n = len < limits->head_bytes_max ? len : limits->head_bytes_max;
    p->head = head;
    p->lf_only = false;
    p->rules = (fc_http1_rules){.flags = limits->flags, .special = special};
    fc_scan_init(&p->scan, buf, p->n, limits->flags & FC_HTTP1_NO_SIMD ? FC_SCAN_PLAIN : fc_scan_best());
    return true;
}

/* Returns `result`, or fails with FC_HTTP1_HEAD_TOO_LARGE if the head is still incomplete after head_bytes_max
 * bytes. */
static int parser_result(parser *p, int result, const fc_http1_limits *limits)
{
    if (result == FC_HTTP1_PARTIAL && p->n == limits->head_bytes_max)
        return fc_http1_fail(p->head, FC_HTTP1_HEAD_TOO_LARGE, p->n);
    return result;
}

int fc_http1_parse_request(const char *buf, size_t len, size_t last_len, const fc_http1_limits *limits,
                           fc_http1_head *head)
{
    parser p;
    if (!parser_init(&p, buf, len, last_len, limits, FC_RULES_REQUEST, head))
        return FC_HTTP1_PARTIAL;
    /* A server must reject whitespace before a header's colon (RFC 9112 5.1). */
    p.rules.flags &= ~FC_HTTP1_LENIENT_SPACE_BEFORE_COLON;
    int result = parse_request_line(&p, limits->target_bytes_max);
    if (result > 0)
        result = parse_fields(&p, (size_t)result);
    if (result > 0 && fc_http1_rules_request(&p.rules, head) < 0)
        result = FC_HTTP1_ERROR;
    return parser_result(&p, result, limits);
}

int fc_http1_parse_response(const char *buf, size_t len, size_t last_len, const fc_http1_limits *limits,
                            fc_http_method request_method, fc_http1_head *head)
{
    parser p;
    if (!parser_init(&p, buf, len, last_len, limits, FC_RULES_RESPONSE, head))
        return FC_HTTP1_PARTIAL;
    if (p.rules.flags & FC_HTTP1_LENIENT_RESPONSE)
        p.rules.flags |= FC_HTTP1_LENIENT_NO_REASON_SPACE | FC_HTTP1_LENIENT_REPEATED_LENGTH | FC_HTTP1_LENIENT_STATUS;
    int result = parse_status_line(&p);
    if (result > 0)
        result = parse_fields(&p, (size_t)result);
    if (result > 0 && fc_http1_rules_response(&p.rules, request_method, head) < 0)
        result = FC_HTTP1_ERROR;
    return parser_result(&p, result, limits);
}

int fc_http1_parse_trailers(const char *buf, size_t len, size_t last_len, const fc_http1_limits *limits,
                            fc_http1_head *head)
{
    parser p;
    if (!parser_init(&p, buf, len, last_len, limits, 0, head))
        return FC_HTTP1_PARTIAL;
    return parser_result(&p, parse_fields(&p, 0), limits);
}
