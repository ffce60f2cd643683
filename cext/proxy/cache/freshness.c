#include "fc/proxy/freshness.h"

#include <string.h>
#include <time.h>

#include "fc/base/slice.h"
#include "structured_field.h"

/* Consume the next member of a comma-separated list, ignoring commas in quoted strings. Returns false at the end. */
static bool next_member(fc_slice *list, fc_slice *member)
{
    if (!list->n)
        return false;
    bool quoted = false;
    size_t i = 0;
    for (; i < list->n && (quoted || list->p[i] != ','); i++) {
        if (list->p[i] == '"')
            quoted = !quoted;
        else if (quoted && list->p[i] == '\\')
            i++;
    }
    i = i < list->n ? i : list->n;
    *member = fc_slice_trim((fc_slice){list->p, i});
    i += i < list->n;
    list->p += i;
    list->n -= i;
    return true;
}

/* Return whether `s` contains a space, tab, semicolon or quote, which suggests a malformed list rather than one
 * token. */
static bool has_separator(fc_slice s)
{
    for (size_t i = 0; i < s.n; i++)
        if (s.p[i] == ' ' || s.p[i] == '\t' || s.p[i] == ';' || s.p[i] == '"')
            return true;
    return false;
}

/* Returns whether `s` is exactly one quoted string (RFC 9110 5.6.4). */
static bool is_quoted(fc_slice s)
{
    size_t i = 1;
    while (i < s.n && s.p[i] != '"')
        i += s.p[i] == '\\' ? 2 : 1;
    return i + 1 == s.n && s.p[0] == '"';
}

static bool contains(fc_slice s, const char *text)
{
    for (size_t i = 0, n = strlen(text); i + n <= s.n; i++)
        if (fc_slice_is_nocase((fc_slice){s.p + i, n}, text))
            return true;
    return false;
}

/* --- Cache-Control ------------------------------------------------------------------------------------------------ */

/* Parse delta-seconds, quoted or not (RFC 9111 5.2). */
static bool parse_delta(fc_slice value, uint32_t *out)
{
    if (is_quoted(value))
        value = (fc_slice){value.p + 1, value.n - 2};
    uint64_t n = 0;
    for (size_t i = 0; i < value.n; i++) {
        if (value.p[i] < '0' || value.p[i] > '9')
            return false;
        n = n * 10 + (uint64_t)(value.p[i] - '0');
        n = n < FC_DELTA_MAX ? n : FC_DELTA_MAX;
    }
    *out = (uint32_t)n;
    return value.n > 0;
}

static void set_delta(fc_cache_control *cc, bool *has, uint32_t *to, fc_slice value)
{
    uint32_t n = 0;
    if (!parse_delta(value, &n) || (*has && *to != n)) {
        cc->invalid = true;
        n = 0;
    }
    *has = true;
    *to = n;
}

void fc_cache_control_add(fc_cache_control *cc, fc_slice list)
{
    fc_slice member;
    cc->present = true;
    while (next_member(&list, &member)) {
        const char *equals = memchr(member.p, '=', member.n);
        size_t n = equals ? (size_t)(equals - member.p) : member.n;
        fc_slice name = fc_slice_trim((fc_slice){member.p, n});
        fc_slice value = equals ? fc_slice_trim((fc_slice){equals + 1, member.n - n - 1}) : (fc_slice){NULL, 0};
        if (has_separator(name) || (has_separator(value) && !is_quoted(value)))
            cc->malformed = true;
        if (fc_slice_is_nocase(name, "max-age"))
            set_delta(cc, &cc->has_max_age, &cc->max_age, value);
        else if (fc_slice_is_nocase(name, "s-maxage"))
            set_delta(cc, &cc->has_s_maxage, &cc->s_maxage, value);
        else if (fc_slice_is_nocase(name, "min-fresh"))
            set_delta(cc, &cc->has_min_fresh, &cc->min_fresh, value);
        else if (fc_slice_is_nocase(name, "stale-while-revalidate") && equals) /* Next.js 14 omits the value. */
            set_delta(cc, &cc->has_while_revalidate, &cc->while_revalidate, value);
        else if (fc_slice_is_nocase(name, "stale-if-error"))
            set_delta(cc, &cc->has_if_error, &cc->if_error, value);
        else if (fc_slice_is_nocase(name, "max-stale") && !equals)
            cc->has_max_stale = cc->max_stale_any = true;
        else if (fc_slice_is_nocase(name, "max-stale"))
            set_delta(cc, &cc->has_max_stale, &cc->max_stale, value);
        /* Treat private="Name" and no-cache="Name" like the plain directives, which apply to the whole response (RFC
         * 9111 5.2.2.4, 5.2.2.7). */
        else if (fc_slice_is_nocase(name, "no-cache"))
            cc->no_cache = true;
        else if (fc_slice_is_nocase(name, "private"))
            cc->is_private = true;
        else if (fc_slice_is_nocase(name, "no-store"))
            cc->no_store = true;
        else if (fc_slice_is_nocase(name, "public"))
            cc->is_public = true;
        else if (fc_slice_is_nocase(name, "must-revalidate"))
            cc->must_revalidate = true;
        else if (fc_slice_is_nocase(name, "proxy-revalidate"))
            cc->proxy_revalidate = true;
        else if (fc_slice_is_nocase(name, "must-understand"))
            cc->must_understand = true;
        else if (fc_slice_is_nocase(name, "only-if-cached"))
            cc->only_if_cached = true;
        else if (contains(name, "private") || contains(name, "no-store") || contains(name, "no-cache"))
            /* The directive is unknown, but looks like a mistyped private, no-store or no-cache. Do not store the
             * response, so that a typo cannot expose it to other users. nginx does not cache such responses either. */
            cc->malformed = true;
    }
}

/* Parse one CDN-Cache-Control header value into `cc`. If a directive is repeated, the last one wins (RFC 9213 2.1).
 * Returns false on a syntax error. Sets cc->invalid if a known directive has a value of the wrong type. */
static bool add_targeted(fc_cache_control *cc, fc_slice line)
{
    const struct {
        const char *key;
        bool *set;
        uint32_t *seconds;
    } directives[] = {
        {"max-age", &cc->has_max_age, &cc->max_age},
        {"s-maxage", &cc->has_s_maxage, &cc->s_maxage},
        {"stale-while-revalidate", &cc->has_while_revalidate, &cc->while_revalidate},
        {"stale-if-error", &cc->has_if_error, &cc->if_error},
        {"no-cache", &cc->no_cache, NULL},
        {"no-store", &cc->no_store, NULL},
        {"private", &cc->is_private, NULL},
        {"public", &cc->is_public, NULL},
        {"must-revalidate", &cc->must_revalidate, NULL},
        {"proxy-revalidate", &cc->proxy_revalidate, NULL},
        {"must-understand", &cc->must_understand, NULL},
    };
    cc->present = true;
    do {
        sf_member member;
        if (!proxy_sf_dictionary_next(&line, &member))
            return false;
        for (size_t i = 0; i < FC_ARRAY_LEN(directives); i++) {
            if (!fc_slice_is_nocase(member.key, directives[i].key))
                continue;
            if (directives[i].seconds) {
                *directives[i].set = true;
                *directives[i].seconds = member.number < FC_DELTA_MAX ? (uint32_t)member.number : FC_DELTA_MAX;
                cc->invalid |= member.type != SF_INTEGER || member.number < 0;
            } else {
                *directives[i].set = member.type != SF_BOOLEAN || member.number;
                cc->invalid |= member.type != SF_BOOLEAN;
            }
        }
    } while (line.n);
    return true;
}

/* --- dates -------------------------------------------------------------------------------------------------------- */

static const char *const months = "JanFebMarAprMayJunJulAugSepOctNovDec";

static int number(const char *p, int digits)
{
    int n = 0;
    for (int i = 0; i < digits; i++) {
        if (p[i] < '0' || p[i] > '9')
            return -1;
        n = n * 10 + (p[i] - '0');
    }
    return n;
}

static int64_t seconds_of(const char *day, const char *month, const char *year, int year_digits, const char *clock)
{
    struct tm tm = {0};
    while (tm.tm_mon < 12 && !fc_slice_equal_nocase((fc_slice){months + 3 * tm.tm_mon, 3}, (fc_slice){month, 3}))
        tm.tm_mon++;
    tm.tm_mday = *day == ' ' ? number(day + 1, 1) : number(day, 2); /* The asctime format pads the day with a space. */
    int y = number(year, year_digits);
    if (tm.tm_mon == 12 || tm.tm_mday < 1 || y < 0 || clock[2] != ':' || clock[5] != ':')
        return -1;
    tm.tm_hour = number(clock, 2);
    tm.tm_min = number(clock + 3, 2);
    tm.tm_sec = number(clock + 6, 2);
    if (tm.tm_hour < 0 || tm.tm_hour > 23 || tm.tm_min < 0 || tm.tm_min > 59 || tm.tm_sec < 0 || tm.tm_sec > 60)
        return -1;
    /* Read the two-digit years 70-99 as 19xx, as nginx does. Applications send "01-Jan-70" to mean "already expired",
     * but the rule in RFC 9110 would make that the year 2070. */
    if (year_digits == 2)
        y += y < 70 ? 2000 : 1900;
    bool leap = y % 4 == 0 && (y % 100 != 0 || y % 400 == 0);
    const int days[] = {31, 28 + leap, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    if (tm.tm_mday > days[tm.tm_mon])
        return -1;
    tm.tm_year = y - 1900;
    int64_t timestamp = (int64_t)timegm(&tm);
    return timestamp < 0 ? 0 : timestamp;
}

static bool starts_with_weekday(fc_slice text)
{
    static const char *const names[] = {"Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"};
    for (size_t i = 0; i < FC_ARRAY_LEN(names); i++)
        if (fc_slice_starts_with_nocase(text, names[i]))
            return true;
    return false;
}

int64_t fc_http_date(fc_slice t)
{
    if (!starts_with_weekday(t))
        return -1;
    const char *p = t.p;
    if (t.n == 29 && p[3] == ',' && p[4] == ' ' && p[7] == ' ' && p[11] == ' ' && p[16] == ' ' &&
        fc_slice_is_nocase((fc_slice){p + 25, 4}, " GMT"))
        return seconds_of(p + 5, p + 8, p + 12, 4, p + 17);
    /* asctime format: Sun Nov  6 08:49:37 1994 */
    if (t.n == 24 && p[3] == ' ' && p[7] == ' ' && p[10] == ' ' && p[19] == ' ')
        return seconds_of(p + 8, p + 4, p + 20, 4, p + 11);
    const char *comma = memchr(p, ',', t.n); /* RFC 850: Sunday, 06-Nov-94 08:49:37 GMT */
    if (comma && t.n - (size_t)(comma - p) == 24 && comma[1] == ' ' && comma[4] == '-' && comma[8] == '-' &&
        comma[11] == ' ' && fc_slice_is_nocase((fc_slice){comma + 20, 4}, " GMT"))
        return seconds_of(comma + 2, comma + 5, comma + 9, 2, comma + 12);
    return -1;
}

/* --- header extraction -------------------------------------------------------------------------------------------- */

static bool varies_on(const fc_response_info *f, fc_slice name)
{
    for (uint32_t i = 0; i < f->vary_len; i++)
        if (fc_slice_equal_nocase(f->vary[i], name))
            return true;
    return false;
}

static void add_vary(fc_response_info *f, fc_slice list)
{
    fc_slice member;
    while (next_member(&list, &member)) {
        if (!member.n || varies_on(f, member))
            continue;
        if (fc_slice_is_nocase(member, "*") || has_separator(member) || f->vary_len == FC_VARY_MAX)
            /* The Vary list is "*", malformed or too long, so requests cannot be matched against it and the response
             * must not be cached. */
            f->vary_any = true;
        else
            f->vary[f->vary_len++] = member;
    }
}

void fc_response_info_parse(const fc_http1_head *head, const char *base, int64_t now, fc_response_info *f)
{
    fc_cache_control targeted = {0};
    bool malformed = false, has_age = false;
    memset(f, 0, sizeof *f);
    f->status = head->status;
    f->date = f->expires = f->last_modified = -1;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice name = fc_slice_at(base, head->fields[i].name), value = fc_slice_at(base, head->fields[i].value);
        if (fc_slice_is_nocase(name, "Age")) {
            /* Only the first member counts, and an invalid one is ignored (RFC 9111 5.1). */
            for (fc_slice member; !has_age && next_member(&value, &member);) {
                has_age = member.n > 0;
                parse_delta(member, &f->age);
            }
        } else if (fc_slice_is_nocase(name, "Date")) {
            f->date = fc_http_date(value);
        } else if (fc_slice_is_nocase(name, "ETag")) {
            f->has_etag = true;
            f->etag = value;
        } else if (fc_slice_is_nocase(name, "Vary")) {
            add_vary(f, value);
        } else if (fc_slice_is_nocase(name, "Expires")) {
            int64_t when = fc_http_date(value);
            when = when < 0 ? 0 : when;
            f->expires = f->expires < 0 || when < f->expires ? when : f->expires;
        } else if (fc_slice_is_nocase(name, "Set-Cookie")) {
            f->set_cookie = true;
        } else if (fc_slice_is_nocase(name, "Content-Type")) {
            f->event_stream = fc_slice_starts_with_nocase(value, "text/event-stream");
        } else if (fc_slice_is_nocase(name, "Cache-Control")) {
            fc_cache_control_add(&f->cc, value);
        } else if (fc_slice_is_nocase(name, "Last-Modified")) {
            f->last_modified = fc_http_date(value);
            f->last_modified_text = value;
        } else if (fc_slice_is_nocase(name, "CDN-Cache-Control")) {
            malformed |= !add_targeted(&targeted, value);
        }
    }
    /* CDN-Cache-Control overrides Cache-Control and Expires (RFC 9213 2.2), unless it is malformed or has a value of
     * the wrong type. A wrong type is tolerated if the header has no-store, no-cache or private, as in
     * private="Set-Cookie", because ignoring it could cache a private response. */
    bool restricts = targeted.no_store || targeted.is_private || targeted.no_cache;
    if (targeted.present && !malformed && (!targeted.invalid || restricts)) {
        f->cc = targeted;
        f->expires = -1;
    }
    if (f->date < 0)
        f->date = now;
    /* Expires has passed by our clock. Treat the response as expired even if the upstream's Date is earlier than
     * Expires. */
    if (f->expires > 0 && f->expires <= now)
        f->expires = 0;
    /* Ignore the validators of error pages and redirects. A 304 can only confirm a 200 (RFC 9110 15.4.5), so such
     * responses cannot be revalidated. */
    if (f->status != 200 && f->status != 304) {
        f->has_etag = false;
        f->etag = f->last_modified_text = (fc_slice){NULL, 0};
    }
}

void fc_request_info_parse(const fc_http1_head *head, const char *base, fc_request_info *f)
{
    bool pragma = false;
    memset(f, 0, sizeof *f);
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice name = fc_slice_at(base, head->fields[i].name), value = fc_slice_at(base, head->fields[i].value);
        if (head->fields[i].id == FC_FIELD_AUTHORIZATION)
            f->authorized = true;
        else if (head->fields[i].id == FC_FIELD_COOKIE)
            f->has_cookie = true;
        else if (fc_slice_is_nocase(name, "If-Match") || fc_slice_is_nocase(name, "If-Unmodified-Since"))
            f->has_precondition = true;
        else if (fc_slice_is_nocase(name, "Cache-Control"))
            fc_cache_control_add(&f->cc, value);
        else if (fc_slice_is_nocase(name, "Pragma"))
            pragma |= fc_http_list_has(value.p, value.n, "no-cache", 8);
    }
    if (pragma && !f->cc.present) /* Pragma: no-cache applies only without Cache-Control (RFC 9111 5.4). */
        f->cc.no_cache = true;
}

/* --- storing ------------------------------------------------------------------------------------------------------ */

/* Return whether responses with this status may be cached without explicit directives (RFC 9110 15.1). */
static bool cacheable_by_default(unsigned status)
{
    static const uint16_t statuses[] = {200, 203, 204, 300, 301, 308, 404, 405, 410, 414, 451, 501};
    for (size_t i = 0; i < FC_ARRAY_LEN(statuses); i++)
        if (statuses[i] == status)
            return true;
    return false;
}

/* Return whether the cache knows the caching rules of this status, as `must-understand` requires. */
static bool understood(unsigned status)
{
    return cacheable_by_default(status) || status == 302 || status == 303 || status == 307 || status == 400 ||
           status == 403 || (status >= 500 && status <= 504);
}

/* Return whether the status describes one particular request rather than the resource, as 401 and 429 do. Such
 * responses are never cached, even with max-age. */
static bool is_request_specific(unsigned status)
{
    return status < 200 || status == 206 || status == 304 || status == 401 || status == 407 || status == 412 ||
           status == 416 || status == 417 || status == 421 || status == 426 || status == 428 || status == 429 ||
           status == 431 || status == 511;
}

static bool has_explicit_lifetime(const fc_response_info *r)
{
    return r->cc.has_max_age || r->cc.has_s_maxage || r->expires >= 0;
}

bool fc_reuse_declared(const fc_response_info *r, const fc_cache_policy *policy)
{
    return (has_explicit_lifetime(r) || r->cc.is_public) && !r->cc.no_cache && fc_lifetime(r, policy) > 0;
}

static const fc_status_ttl *find_ttl(const fc_response_info *r, const fc_cache_policy *policy)
{
    for (uint32_t i = 0; i < policy->ttls_len; i++)
        if (policy->ttls[i].statuses.first <= r->status && r->status <= policy->ttls[i].statuses.last)
            return &policy->ttls[i];
    return NULL;
}

void fc_apply_override(fc_response_info *r, const fc_cache_policy *policy)
{
    if (!policy->overrides || !find_ttl(r, policy))
        return;
    r->cc = (fc_cache_control){0};
    r->expires = -1;
    r->age = 0;
}

bool fc_request_is_personal(const fc_request_info *q, const fc_cache_policy *policy)
{
    return !q->keyed_by_user && (q->authorized || q->has_identity || (q->has_cookie && !policy->ignore_cookies));
}

/* Return why the directives of the request or the response forbid storing, or NULL. */
static const char *find_prohibition(const fc_request_info *q, const fc_response_info *r, const fc_cache_policy *policy)
{
    const fc_cache_control *cc = &r->cc;
    if (q->cc.no_store && !policy->ignore_client)
        return "request-no-store";
    if (is_request_specific(r->status))
        return "status";
    /* no-store yields to must-understand with a status that this cache knows (RFC 9111 5.2.2.3). */
    if (cc->no_store && !(cc->must_understand && understood(r->status)))
        return "no-store";
    if (cc->must_understand && !understood(r->status))
        return "not-understood";
    if (cc->malformed || (cc->is_private && !q->keyed_by_user))
        return "private";
    if (q->authorized && !cc->is_public && !cc->must_revalidate && !cc->has_s_maxage) /* RFC 9111 3.5 */
        return "authorization";
    return r->vary_any ? "vary" : NULL;
}

/* Return why storing the response would be useless or could mix up users, or NULL. */
static const char *find_risk(const fc_request_info *q, const fc_response_info *r, const fc_cache_policy *policy)
{
    const fc_cache_control *cc = &r->cc;
    bool has_rules = has_explicit_lifetime(r) || cc->is_public || cc->no_cache;
    if (r->set_cookie && !policy->store_cookies)
        return "set-cookie";
    /* Other subscribers would wait for the stream to end, and then receive old events. */
    if (r->event_stream && !has_explicit_lifetime(r))
        return "event-stream";
    if (!has_explicit_lifetime(r) && !cc->is_public && !cacheable_by_default(r->status) && !find_ttl(r, policy))
        return "no-lifetime";
    /* A response without a freshness lifetime is revalidated on every use, and may be specific to one user.
     * Revalidation alone does not keep users apart, because their documents can have the same date or ETag. Store such
     * a response only if it has an ETag and the upstream also sent explicit caching directives. */
    if (fc_lifetime(r, policy) == 0 && !(r->has_etag && has_rules))
        return "no-lifetime";
    if (!fc_reuse_declared(r, policy) && fc_request_is_personal(q, policy))
        return q->authorized || q->has_identity ? "authorization" : "cookie";
    return NULL;
}

bool fc_may_store(const fc_request_info *q, const fc_response_info *r, const fc_cache_policy *policy, const char **why)
{
    return !(*why = find_prohibition(q, r, policy)) && !(*why = find_risk(q, r, policy));
}

uint32_t fc_lifetime(const fc_response_info *r, const fc_cache_policy *policy)
{
    const fc_cache_control *cc = &r->cc;
    uint64_t s;
    if (cc->no_cache || cc->invalid)
        return 0;
    if (cc->has_s_maxage)
        s = cc->s_maxage;
    else if (cc->has_max_age)
        s = cc->max_age;
    else if (r->expires >= 0)
        s = r->expires > r->date ? (uint64_t)(r->expires - r->date) : 0;
    else if (find_ttl(r, policy))
        s = find_ttl(r, policy)->seconds;
    else if (r->last_modified >= 0 && r->last_modified < r->date &&
             (cacheable_by_default(r->status) || cc->is_public)) {
        s = (uint64_t)(r->date - r->last_modified) / 10;
        s = s < policy->heuristic_max_s ? s : policy->heuristic_max_s;
    } else
        s = 0;
    return s < FC_DELTA_MAX ? (uint32_t)s : FC_DELTA_MAX;
}

uint32_t fc_initial_age(const fc_response_info *r, int64_t now, uint32_t delay_s)
{
    uint64_t apparent = now > r->date ? (uint64_t)(now - r->date) : 0;
    uint64_t corrected = (uint64_t)r->age + delay_s;
    uint64_t age = apparent > corrected ? apparent : corrected;
    return age < FC_DELTA_MAX ? (uint32_t)age : FC_DELTA_MAX;
}

/* --- reusing ------------------------------------------------------------------------------------------------------ */

static uint32_t staleness(const fc_stored_info *s) { return s->age > s->lifetime ? s->age - s->lifetime : 0; }

fc_reuse fc_may_reuse(const fc_stored_info *s, const fc_cache_control *q, bool ignore_client)
{
    static const fc_cache_control no_directives;
    q = ignore_client ? &no_directives : q;
    bool fresh = s->lifetime > s->age && !s->no_cache && !s->invalidated;
    if (q->no_cache || s->no_cache)
        return FC_REUSE_VALIDATE;
    if (q->has_max_age && (s->age > q->max_age || (!fresh && !q->has_max_stale))) /* RFC 9111 5.2.1.1 */
        return FC_REUSE_VALIDATE;
    if (q->has_min_fresh && (!fresh || s->lifetime - s->age < q->min_fresh))
        return FC_REUSE_VALIDATE;
    if (fresh)
        return FC_REUSE_FRESH;
    if (s->must_revalidate)
        return FC_REUSE_VALIDATE;
    /* Ignore max-stale for a response without a freshness lifetime, because the upstream may rely on revalidation to
     * check access. */
    if (q->has_max_stale && s->lifetime && !s->invalidated && (q->max_stale_any || staleness(s) <= q->max_stale))
        return FC_REUSE_STALE;
    return s->while_revalidate && staleness(s) < s->while_revalidate ? FC_REUSE_WHILE_REVALIDATE : FC_REUSE_VALIDATE;
}

bool fc_may_reuse_on_error(const fc_stored_info *s)
{
    return !s->must_revalidate && !s->no_cache && s->if_error && staleness(s) < s->if_error;
}

/* --- validators and ranges ---------------------------------------------------------------------------------------- */

static fc_slice opaque(fc_slice tag)
{
    return tag.n > 2 && tag.p[0] == 'W' && tag.p[1] == '/' ? (fc_slice){tag.p + 2, tag.n - 2} : tag;
}

bool fc_not_modified(const fc_http1_head *head, const char *base, fc_slice etag, int64_t last_modified)
{
    bool has_none_match = false, matches = false, since = false;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice name = fc_slice_at(base, head->fields[i].name), value = fc_slice_at(base, head->fields[i].value),
                 member;
        if (fc_slice_is_nocase(name, "If-None-Match")) {
            has_none_match = true;
            while (next_member(&value, &member)) /* weak comparison (RFC 9110 13.1.2) */
                matches |= fc_slice_is_nocase(member, "*") || (etag.n && fc_slice_equal(opaque(member), opaque(etag)));
        } else if (fc_slice_is_nocase(name, "If-Modified-Since") && last_modified >= 0) {
            int64_t when = fc_http_date(value);
            since = when >= 0 && last_modified <= when;
        }
    }
    return has_none_match ? matches : since;
}

bool fc_precondition_fails(const fc_http1_head *head, const char *base, fc_slice etag, int64_t last_modified)
{
    bool has_match = false, matches = false, modified = false;
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice name = fc_slice_at(base, head->fields[i].name), value = fc_slice_at(base, head->fields[i].value),
                 member;
        if (fc_slice_is_nocase(name, "If-Match")) {
            has_match = true;
            while (next_member(&value, &member))
                matches |= fc_slice_is_nocase(member, "*") || (etag.n && fc_slice_equal(member, etag));
        } else if (fc_slice_is_nocase(name, "If-Unmodified-Since")) {
            int64_t when = fc_http_date(value);
            modified = when >= 0 && last_modified > when;
        }
    }
    return has_match ? !matches : modified;
}

bool fc_confirms(const fc_response_info *r, fc_slice etag, int64_t last_modified)
{
    /* Ignore the W/ prefix when comparing ETags. nginx and Django add it when they compress a 200 response, but omit it
     * from a 304 for the same resource. */
    if (r->etag.n)
        return fc_slice_equal(opaque(r->etag), opaque(etag));
    return r->last_modified < 0 || last_modified < 0 || r->last_modified == last_modified;
}

/* Returns whether If-Range has the same strong ETag or exactly the same date (RFC 9110 13.1.5). */
static bool if_range_holds(fc_slice value, fc_slice etag, fc_slice last_modified)
{
    if (value.n && value.p[0] == '"')
        return fc_slice_equal(value, etag);
    return last_modified.n && fc_slice_equal(value, last_modified);
}

static bool take_number(fc_slice *s, uint64_t *out)
{
    size_t i = 0;
    *out = 0;
    for (; i < s->n && s->p[i] >= '0' && s->p[i] <= '9'; i++) {
        if (*out > UINT64_MAX / 10 - 1)
            return false;
        *out = *out * 10 + (uint64_t)(s->p[i] - '0');
    }
    s->p += i;
    s->n -= i;
    return i > 0;
}

fc_range_result fc_range_of(const fc_http1_head *head, const char *base, fc_slice etag, fc_slice last_modified,
                            uint64_t n, uint64_t *from, uint64_t *len)
{
    fc_slice range = {NULL, 0};
    for (uint32_t i = 0; i < head->fields_len; i++) {
        fc_slice name = fc_slice_at(base, head->fields[i].name), value = fc_slice_at(base, head->fields[i].value);
        if (fc_slice_is_nocase(name, "Range")) {
            if (range.p)
                return FC_RANGE_NONE;
            range = value;
        } else if (fc_slice_is_nocase(name, "If-Range") && !if_range_holds(value, etag, last_modified))
            return FC_RANGE_NONE;
    }
    if (head->method_id != FC_METHOD_GET || range.n < 7 || !fc_slice_starts_with_nocase(range, "bytes="))
        return FC_RANGE_NONE;
    range = fc_slice_trim((fc_slice){range.p + 6, range.n - 6});
    uint64_t first, last;
    if (range.n && *range.p == '-') { /* Suffix range: the last N bytes. */
        range.p++, range.n--;
        if (!take_number(&range, &last) || range.n)
            return FC_RANGE_NONE;
        if (last && n == 0) /* Satisfiable (RFC 9110 14.1.2), but Content-Range cannot describe an empty part. */
            return FC_RANGE_NONE;
        if (last == 0)
            return FC_RANGE_UNSATISFIABLE;
        *len = last < n ? last : n;
        *from = n - *len;
        return FC_RANGE_PART;
    }
    if (!take_number(&range, &first) || !range.n || *range.p != '-')
        return FC_RANGE_NONE;
    range.p++, range.n--;
    last = UINT64_MAX;
    if (range.n && (!take_number(&range, &last) || range.n || last < first))
        return FC_RANGE_NONE; /* Multiple ranges or invalid syntax. */
    if (first >= n)
        return FC_RANGE_UNSATISFIABLE;
    *from = first;
    *len = (last < n - 1 ? last : n - 1) - first + 1;
    return FC_RANGE_PART;
}
