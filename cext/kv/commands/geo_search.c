/* GEOSEARCH, GEOSEARCHSTORE and the older GEORADIUS commands. */
#include <stdio.h>
#include <stdlib.h>

#include "geo.h"
#include "kv/keyspace/edit.h"
#include "kv/keyspace/zset.h"

typedef enum search_form {
    AROUND_POINT,  /* GEORADIUS */
    AROUND_MEMBER, /* GEORADIUSBYMEMBER */
    BY_OPTIONS,    /* GEOSEARCH */
} search_form;

typedef struct search {
    search_form form;
    bool writes;
    const zset *source; /* NULL if the key is missing. */
    geo_area area;
    double unit; /* Metres per unit of the distances in the request and the reply. */
    bool from_member, from_point, by_radius;
    bool with_distance, with_hash, with_point;
    int order;     /* 1: nearest first, -1: farthest first, 0: by score. */
    int64_t count; /* 0: no limit. */
    bool any;      /* Stop after `count` matches, although others may be nearer. */
    const fc_slice *destination;
    bool stores_distance;
} search;

/* --- arguments. The parsers return false after an error reply. ---------------------------------------------------- */

static bool read_member(search *q, fc_slice name, fc_resp_out *out)
{
    double score = 0;
    if (q->source != NULL && !zset_find(q->source, name, &score))
        return ks_reply_error(out, "ERR could not decode requested zset member");
    q->area.center = geo_decode(score);
    return true;
}

static bool read_radius(search *q, const fc_slice *args, fc_resp_out *out)
{
    double radius;
    if (!ks_read_double(args[0], &radius))
        return ks_reply_error(out, "ERR need numeric radius");
    if (radius < 0)
        return ks_reply_error(out, "ERR radius cannot be negative");
    if (!geo_read_unit(args[1], &q->unit, out))
        return false;
    q->area.half_width = radius * q->unit;
    q->area.half_height = q->area.half_width;
    q->by_radius = true;
    return true;
}

static bool read_box(search *q, const fc_slice *args, fc_resp_out *out)
{
    double width, height;
    if (!ks_read_double(args[0], &width))
        return ks_reply_error(out, "ERR need numeric width");
    if (!ks_read_double(args[1], &height))
        return ks_reply_error(out, "ERR need numeric height");
    if (width < 0 || height < 0)
        return ks_reply_error(out, "ERR height or width cannot be negative");
    if (!geo_read_unit(args[2], &q->unit, out))
        return false;
    q->area.half_width = width * q->unit / 2;
    q->area.half_height = height * q->unit / 2;
    q->area.is_box = true;
    return true;
}

/* Returns the field that an option without a value sets, or NULL if `word` is not such an option. */
static bool *flag_of(search *q, fc_slice word)
{
    if (fc_arg_is(word, "withdist"))
        return &q->with_distance;
    if (fc_arg_is(word, "withhash"))
        return &q->with_hash;
    if (fc_arg_is(word, "withcoord"))
        return &q->with_point;
    if (fc_arg_is(word, "any"))
        return &q->any;
    bool is_search_store = q->form == BY_OPTIONS && q->writes;
    if (is_search_store && fc_arg_is(word, "storedist"))
        return &q->stores_distance;
    return NULL;
}

/* Parses an option of GEOSEARCH that describes the area. The result is that of read_option. */
static uint32_t read_area_option(search *q, const fc_slice *args, uint32_t left, fc_resp_out *out)
{
    if (left >= 2 && !q->from_point && fc_arg_is(args[0], "frommember")) {
        q->from_member = read_member(q, args[1], out);
        return q->from_member ? 2 : 0;
    }
    if (left >= 3 && !q->from_member && fc_arg_is(args[0], "fromlonlat")) {
        q->from_point = geo_read_point(args + 1, &q->area.center, out);
        return q->from_point ? 3 : 0;
    }
    if (left >= 3 && !q->area.is_box && fc_arg_is(args[0], "byradius"))
        return read_radius(q, args + 1, out) ? 3 : 0;
    if (left >= 4 && !q->by_radius && fc_arg_is(args[0], "bybox"))
        return read_box(q, args + 1, out) ? 4 : 0;
    return ks_reply_syntax(out);
}

/* Parses the option at the start of the `left` remaining arguments. Returns how many it used, or 0 after an error. */
static uint32_t read_option(search *q, const fc_slice *args, uint32_t left, fc_resp_out *out)
{
    bool *flag = flag_of(q, args[0]);
    if (flag != NULL) {
        *flag = true;
        return 1;
    }
    if (fc_arg_is(args[0], "asc") || fc_arg_is(args[0], "desc")) {
        q->order = fc_arg_is(args[0], "asc") ? 1 : -1;
        return 1;
    }
    if (left >= 2 && fc_arg_is(args[0], "count")) {
        if (!ks_read_integer_or_reply(args[1], &q->count, out))
            return 0;
        return q->count > 0 ? 2 : ks_reply_error(out, "ERR COUNT must be > 0");
    }
    if (q->form != BY_OPTIONS) {
        q->stores_distance = fc_arg_is(args[0], "storedist");
        q->destination = &args[1];
        bool stores = q->stores_distance || fc_arg_is(args[0], "store");
        if (left < 2 || !q->writes || !stores)
            return ks_reply_syntax(out);
        return 2;
    }
    return read_area_option(q, args, left, out);
}

static bool reply_missing(const char *options, fc_slice command, fc_resp_out *out)
{
    char error[128];
    snprintf(error, sizeof error, "ERR exactly one of %s can be specified for %.*s", options, (int)command.n,
             command.p);
    return ks_reply_error(out, error);
}

#define NO_DETAILS " is not compatible with WITHDIST, WITHHASH and WITHCOORD options"

static bool check_options(const search *q, fc_slice command, fc_resp_out *out)
{
    if (q->destination != NULL && (q->with_distance || q->with_hash || q->with_point))
        return ks_reply_error(out, q->form == BY_OPTIONS ? "ERR GEOSEARCHSTORE" NO_DETAILS
                                                         : "ERR STORE option in GEORADIUS" NO_DETAILS);
    if (q->form == BY_OPTIONS && !q->from_member && !q->from_point)
        return reply_missing("FROMMEMBER or FROMLONLAT", command, out);
    if (q->form == BY_OPTIONS && !q->by_radius && !q->area.is_box)
        return reply_missing("BYRADIUS and BYBOX", command, out);
    if (q->any && q->count <= 0)
        return ks_reply_error(out, "ERR the ANY argument requires COUNT argument");
    return true;
}

static bool read_search(search *q, const fc_slice *args, uint32_t argc, fc_resp_out *out)
{
    uint32_t at; /* The first option. */
    if (q->form == AROUND_POINT) {
        if (!geo_read_point(args + 2, &q->area.center, out) || !read_radius(q, args + 4, out))
            return false;
        at = 6;
    } else if (q->form == AROUND_MEMBER) {
        /* As in Redis, the radius around a member of a missing key is not validated. */
        if (q->source && (!read_member(q, args[2], out) || !read_radius(q, args + 3, out)))
            return false;
        at = 5;
    } else {
        at = q->writes ? 3 : 2;
    }
    while (at < argc) {
        uint32_t used = read_option(q, args + at, argc - at, out);
        if (used == 0)
            return false;
        at += used;
    }
    if (q->count > 0 && q->order == 0 && !q->any)
        q->order = 1;
    return check_options(q, args[0], out);
}

/* --- execution ---------------------------------------------------------------------------------------------------- */

typedef struct match {
    zset_item item;
    double metres;
    uint32_t rank; /* Breaks ties between distances, so that all replicas store the same members. */
} match;

static int by_distance(const void *a, const void *b, void *order)
{
    const match *x = a;
    const match *y = b;
    int direction = *(const int *)order;
    if (x->metres != y->metres)
        return x->metres > y->metres ? direction : -direction;
    return (x->rank > y->rank) - (x->rank < y->rank);
}

/* Returns the *n members to report, in an array that the caller frees. */
static match *find_matches(search *q, uint32_t *n)
{
    geo_score_range ranges[GEO_RANGES_MAX];
    match *matches = NULL;
    match m;
    size_t capacity = 0;
    int64_t enough = q->any ? q->count : INT64_MAX;
    *n = 0;
    uint32_t range_count = q->source != NULL ? geo_cover(&q->area, ranges) : 0;
    for (uint32_t i = 0; i < range_count; i++) {
        m.rank = zset_below(q->source, &(zset_bound){.by = BY_SCORE, .score = (double)ranges[i].from});
        zset_iter members = zset_from(q->source, m.rank, false);
        for (; *n < enough && zset_next(&members, &m.item) && m.item.score < (double)ranges[i].to; m.rank++) {
            if (!geo_contains(&q->area, geo_decode(m.item.score), &m.metres))
                continue;
            if (*n == capacity) {
                capacity = 2 * capacity + 16;
                matches = ks_realloc(matches, capacity * sizeof *matches);
            }
            matches[(*n)++] = m;
        }
    }
    if (q->order != 0 && *n > 0)
        qsort_r(matches, *n, sizeof *matches, by_distance, &q->order);
    if (q->count > 0 && q->count < *n)
        *n = (uint32_t)q->count;
    return matches;
}

static void reply_matches(const search *q, const match *matches, uint32_t n, fc_resp_out *out)
{
    uint64_t details = (uint64_t)q->with_distance + q->with_hash + q->with_point;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, n);
    for (uint32_t i = 0; i < n; i++) {
        if (details > 0)
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, 1 + details);
        ks_reply_text(out, matches[i].item.name);
        if (q->with_distance)
            geo_reply_distance(matches[i].metres / q->unit, out);
        if (q->with_hash)
            fc_resp_put_integer(out, (int64_t)matches[i].item.score);
        if (q->with_point)
            geo_reply_point(geo_decode(matches[i].item.score), out);
    }
}

static void store_matches(fc_keyspace *k, const search *q, const match *matches, uint32_t n, const fc_call *call,
                          fc_resp_out *out)
{
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < n; i++)
        bytes += sizeof(rank_node) + matches[i].item.name.n;
    if (!ks_reserve_memory(k, bytes, call, out))
        return;
    const char *event = q->form == BY_OPTIONS ? "geosearchstore" : "georadiusstore";
    zset *result = zset_new(ks_hash_key(k));
    for (uint32_t i = 0; i < n; i++)
        zset_put(result, matches[i].item.name,
                 q->stores_distance ? matches[i].metres / q->unit : matches[i].item.score);
    fc_resp_put_integer(out, (int64_t)ks_store_collection(k, *q->destination, KV_ZSET, result, event, call));
}

static int run_search(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                      search_form form, bool writes)
{
    search q = {.form = form, .writes = writes, .destination = form == BY_OPTIONS && writes ? &args[1] : NULL};
    const entry *e = ks_find_source(k, args[q.destination != NULL ? 2 : 1], call);
    if (!ks_check_type(e, KV_ZSET, out))
        return 0;
    q.source = e != NULL ? entry_value(e) : NULL;
    if (!read_search(&q, args, argc, out))
        return 0;
    uint32_t n;
    match *matches = find_matches(&q, &n);
    if (q.destination != NULL)
        store_matches(k, &q, matches, n, call, out);
    else
        reply_matches(&q, matches, n, out);
    free(matches);
    return 0;
}

KS_VARIANT(ks_cmd_georadius, run_search, AROUND_POINT, true);
KS_VARIANT(ks_cmd_georadius_ro, run_search, AROUND_POINT, false);
KS_VARIANT(ks_cmd_georadiusbymember, run_search, AROUND_MEMBER, true);
KS_VARIANT(ks_cmd_georadiusbymember_ro, run_search, AROUND_MEMBER, false);
KS_VARIANT(ks_cmd_geosearch, run_search, BY_OPTIONS, false);
KS_VARIANT(ks_cmd_geosearchstore, run_search, BY_OPTIONS, true);
