/* A request is charged when it is admitted, so that slow requests in parallel cannot exceed a quota, and so that a long
 * stream counts even if the gateway is killed. Its response may then correct the charge. */
#include <sys/param.h>

#include "fc/base/clock.h"
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "usage.h"

#define DAY_SECONDS 86400u
#define COST_DIGITS_MAX 12 /* A million responses of the highest cost still fit in 63 bits. */

typedef struct usage_context {
    exchange_context context;
    const fc_meter_table *table;
    fc_meter_account *account; /* Valid only while `table` has the day in `date`. */
    fc_meter_date date;
    const fc_plan *plan;
    fc_slice cost_header;
    int64_t cost, requests; /* What the request is charged at the moment. */
    bool is_success;        /* The upstream or the cache has responded with 2xx. */
    bool has_named_cost;    /* The response has had `cost_header`. */
    /* The account's usage just after that charge. By the time of the response, the account has left the CPU's cache. */
    int64_t usage[FC_METER_PERIODS];
} usage_context;

/* A misspelled `cost_header` would otherwise go unnoticed until the invoice. The cost can arrive until the very end. */
static void count_missing_cost(fc_exchange *ex, exchange_context *context)
{
    const usage_context *c = (usage_context *)context;
    if (c->cost_header.n && c->is_success && !c->has_named_cost)
        count(proxy_of(ex->req), FC_CELL_INEXACT_COSTS, 1);
}

static const context_type usage_type = {.end = count_missing_cost, .survives_redirect = true};

static const char *const period_names[FC_METER_PERIODS] = {[FC_METER_DAY] = "day", [FC_METER_MONTH] = "month"};

/* --- the account -------------------------------------------------------------------------------------------------- */

/* A consumer's account has the consumer's name. That of any other identity is "PROVIDER/SUBJECT", which cannot be the
 * name of a consumer. */
static fc_meter_account *find_account(const fc_exchange *ex, const fc_meter *meter, const fc_meter_table *table)
{
    const exchange_identity *identity = &ex->identity;
    if (!identity->authority.n)
        return fc_meter_find(meter, table, identity->subject, true);
    char buffer[FC_METER_NAME_MAX];
    fc_text name = fc_text_at(buffer, sizeof buffer);
    fc_text_slice(&name, identity->authority);
    FC_TEXT_LIT(&name, "/");
    fc_text_slice(&name, identity->subject);
    return fc_meter_find(meter, table, (fc_slice){buffer, fc_text_len(&name)}, true);
}

static void add_to_account(usage_context *c, int64_t units, int64_t requests, uint64_t keys)
{
    int64_t account_units = fc_meter_charge(c->account, units, requests, keys);
    for (fc_meter_period period = 0; period < FC_METER_PERIODS; period++)
        c->usage[period] = fc_meter_usage(c->account, period, account_units);
}

/* Change what the request is charged. This has no effect two days after its admission. */
static void set_charge(usage_context *c, int64_t cost, int64_t requests)
{
    if (cost == c->cost && requests == c->requests)
        return;
    if (__atomic_load_n(&c->table->head->date.day, __ATOMIC_ACQUIRE) == c->date.day)
        add_to_account(c, cost - c->cost, requests - c->requests, 0);
    c->cost = cost;
    c->requests = requests;
}

/* Return the units that are left of a quota, which is negative if it is exceeded. */
static int64_t units_left(const usage_context *c, fc_meter_period period)
{
    return c->plan->quotas[period] - MAX(c->usage[period], 0);
}

/* --- headers (draft-ietf-httpapi-ratelimit-headers-11) ------------------------------------------------------------ */

static uint64_t period_seconds(const usage_context *c, fc_meter_period period)
{
    uint64_t days = period == FC_METER_DAY ? 1 : c->date.month_end - c->date.month_start;
    return days * DAY_SECONDS;
}

static uint64_t seconds_until_reset(const usage_context *c, fc_meter_period period)
{
    uint64_t end_day = period == FC_METER_DAY ? c->date.day + 1 : c->date.month_end;
    uint64_t now = fc_wall_ns() / FC_NS_PER_S;
    return end_day * DAY_SECONDS > now ? end_day * DAY_SECONDS - now : 1;
}

static void put_period(fc_text *out, fc_meter_period period)
{
    FC_TEXT_LIT(out, "\"");
    fc_text_slice(out, slice_of(period_names[period]));
    FC_TEXT_LIT(out, "\"");
}

/* Add one line per header and quota. Clients combine the lines of a list, including those of the rate limits. */
static void add_headers(message *m, const usage_context *c)
{
    for (fc_meter_period period = 0; period < FC_METER_PERIODS; period++) {
        if (!c->plan->quotas[period])
            continue;
        fc_http1_field policy = message_begin_known(m, FC_FIELD_OTHER, SLICE("RateLimit-Policy"));
        put_period(&m->text, period);
        FC_TEXT_LIT(&m->text, ";q=");
        fc_text_u64(&m->text, (uint64_t)c->plan->quotas[period]);
        FC_TEXT_LIT(&m->text, ";w=");
        fc_text_u64(&m->text, period_seconds(c, period));
        message_end_header(m, policy);

        int64_t left = units_left(c, period);
        fc_http1_field state = message_begin_known(m, FC_FIELD_OTHER, SLICE("RateLimit"));
        put_period(&m->text, period);
        FC_TEXT_LIT(&m->text, ";r=");
        fc_text_u64(&m->text, (uint64_t)MAX(left, 0));
        FC_TEXT_LIT(&m->text, ";t=");
        fc_text_u64(&m->text, seconds_until_reset(c, period));
        message_end_header(m, state);
    }
}

/* --- admission ---------------------------------------------------------------------------------------------------- */

static bool reject(fc_exchange *ex, usage_context *c, fc_meter_period period)
{
    char lines[64], members[64];
    fc_text out = fc_text_at(lines, sizeof lines - 1);
    fc_text json = fc_text_at(members, sizeof members - 1);
    set_charge(c, 0, 0);
    put_number_header(&out, "Retry-After: ", seconds_until_reset(c, period));
    FC_TEXT_LIT(&json, ",\"violated-policies\":[");
    put_period(&json, period);
    FC_TEXT_LIT(&json, "]");
    *out.p = 0;
    *json.p = 0;
    ex->report.limit = slice_of(period_names[period]);
    if (proxy_of(ex->req)->metrics.row)
        proxy_of(ex->req)->metrics.row[route_metrics(ex)->limited]++;
    return exchange_send_error_with(ex, PROBLEM_QUOTA, "the plan's quota is used up", lines, members);
}

bool usage_charge(fc_exchange *ex)
{
    const fc_meter *meter = proxy_of(ex->req)->meter;
    if (!meter || !ex->identity.subject.n)
        return true;
    const fc_auth_result *result = exchange_auth_result(ex);
    /* An internal redirect is part of the same request, and an error page is not a use of the API. */
    if (!result->plan || result->plan > ex->table->plans_len || ex->redirects.kind == REDIRECT_ERROR ||
        exchange_context_of(ex, &usage_type))
        return true;
    const fc_meter_table *table = fc_meter_table_of(meter, 0);
    fc_meter_account *account = find_account(ex, meter, table);
    if (!account)
        return exchange_send_error(ex, PROBLEM_OVERLOADED, "the usage meter has no room for another consumer", NULL);
    usage_context *c = exchange_attach(ex, &usage_type, sizeof *c);
    if (!c)
        return exchange_send_no_buffers(ex);
    c->table = table;
    c->account = account;
    c->date = table->head->date;
    c->plan = &ex->table->plans[result->plan - 1];
    c->cost_header = ex->route->cost_header;
    c->cost = ex->route->cost;
    c->requests = 1;
    uint64_t keys = result->key_slot ? 1ull << (result->key_slot - 1) % 64 : 0;
    add_to_account(c, c->cost, c->requests, keys);
    /* The month comes first, so that Retry-After is the longer wait if both quotas are used up. */
    for (fc_meter_period period = FC_METER_PERIODS; c->cost && period-- > 0;)
        if (c->plan->quotas[period] && units_left(c, period) < 0)
            return reject(ex, c, period);
    return true;
}

/* --- settlement --------------------------------------------------------------------------------------------------- */

static bool is_digit(char c) { return c >= '0' && c <= '9'; }

/* Parse a decimal number and round it up. Returns -1 if it is malformed. *is_whole tells whether it needed no rounding.
 */
static int64_t parse_cost(fc_slice value, bool *is_whole)
{
    int64_t cost = 0;
    size_t i = 0;
    for (; i < value.n && i < COST_DIGITS_MAX && is_digit(value.p[i]); i++)
        cost = 10 * cost + (value.p[i] - '0');
    *is_whole = true;
    if (i && i < value.n && value.p[i] == '.')
        for (i++; i < value.n && is_digit(value.p[i]); i++)
            *is_whole &= value.p[i] == '0';
    return i && i == value.n ? cost + !*is_whole : -1;
}

/* Charge the cost that a header or trailer section names. A malformed one leaves the charge as it is. */
static void charge_named_cost(const fc_exchange *ex, usage_context *c, const message *fields)
{
    fc_slice value = c->requests ? message_find(fields, c->cost_header) : (fc_slice){NULL, 0};
    if (!value.p)
        return;
    c->has_named_cost = true;
    bool is_whole;
    int64_t cost = parse_cost(value, &is_whole);
    if (cost < 0 || !is_whole)
        count(proxy_of(ex->req), FC_CELL_INEXACT_COSTS, 1);
    if (cost >= 0)
        set_charge(c, cost, 1);
}

static void read_fields(fc_exchange *ex, const char *base, const fc_http1_head *fields)
{
    usage_context *c = exchange_context_of(ex, &usage_type);
    if (c && c->cost_header.n)
        charge_named_cost(ex, c, &(message){.head = *fields, .text.start = (char *)(uintptr_t)base});
}

bool usage_read_cost(fc_exchange *ex, const upstream_response *received)
{
    read_fields(ex, received->base, received->head);
    return true;
}

void usage_read_trailers(fc_exchange *ex, const char *base, const fc_http1_head *trailers)
{
    read_fields(ex, base, trailers);
}

bool usage_settle(fc_exchange *ex, response *r)
{
    usage_context *c = exchange_context_of(ex, &usage_type);
    if (!c)
        return true;
    bool is_own = !(r->source & (FROM_UPSTREAM | FROM_CACHE)) || ex->redirects.kind == REDIRECT_ERROR;
    c->is_success = !is_own && r->message.head.status / 100 == 2;
    if (is_own && r->message.head.status >= 500)
        set_charge(c, 0, 0);
    else if (r->source == FROM_CACHE && c->cost_header.n)
        charge_named_cost(ex, c, &r->message);
    add_headers(&r->message, c);
    return true;
}
