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

/* The order of the matches. by_distance uses the value as its sign. Unsorted matches are in order of score. */
enum { FARTHEST_FIRST = -1, UNSORTED = 0, NEAREST_FIRST = 1 };

typedef struct search {
    search_form form;
    bool writes;
    const zset *source; /* NULL if the key is missing. */
    geo_area area;
    double unit; /* Metres per unit of the distances in the request and the reply. */
    bool from_member, from_point, by_radius;
    bool with_distance, with_hash, with_point;
    int order;     /* NEAREST_FIRST, FARTHEST_FIRST or UNSORTED. */
    int64_t count; /* 0: no limit. */
    bool any;      /* Stop after `count` matches, although others may be nearer. */
    const fc_slice *destination;
    bool stores_distance;
} search;

/* --- arguments. The parsers return false after an error reply. ---------------------------------------------------- */

/* Centres the search on the member `name`. If the key is missing, any centre will do, because nothing can match. */
static bool read_member(search *query, fc_slice name, fc_resp_out *out)
{
    double score = 0;
    if (query->source != NULL && !zset_find(query->source, name, &score))
        return ks_reply_error(out, "ERR could not decode requested zset member");
    query->area.center = geo_decode(score);
    return true;
}

static bool read_radius(search *query, const fc_slice *args, fc_resp_out *out)
{
    double radius;
    if (!ks_read_double(args[0], &radius))
        return ks_reply_error(out, "ERR need numeric radius");
    if (radius < 0)
        return ks_reply_error(out, "ERR radius cannot be negative");
    if (!geo_read_unit(args[1], &query->unit, out))
        return false;
    query->area.half_width = radius * query->unit;
    query->area.half_height = query->area.half_width;
    query->by_radius = true;
    return true;
}

static bool read_box(search *query, const fc_slice *args, fc_resp_out *out)
{
    double width, height;
    if (!ks_read_double(args[0], &width))
        return ks_reply_error(out, "ERR need numeric width");
    if (!ks_read_double(args[1], &height))
        return ks_reply_error(out, "ERR need numeric height");
    if (width < 0 || height < 0)
        return ks_reply_error(out, "ERR height or width cannot be negative");
    if (!geo_read_unit(args[2], &query->unit, out))
        return false;
    query->area.half_width = width * query->unit / 2;
    query->area.half_height = height * query->unit / 2;
    query->area.is_box = true;
    return true;
}

/* Returns the field that an option without a value sets, or NULL if `word` is not such an option. */
static bool *flag_of(search *query, fc_slice word)
{
    if (fc_arg_is(word, "withdist"))
        return &query->with_distance;
    if (fc_arg_is(word, "withhash"))
        return &query->with_hash;
    if (fc_arg_is(word, "withcoord"))
        return &query->with_point;
    if (fc_arg_is(word, "any"))
        return &query->any;
    bool is_search_store = query->form == BY_OPTIONS && query->writes;
    if (is_search_store && fc_arg_is(word, "storedist"))
        return &query->stores_distance;
    return NULL;
}

/* Parses an option of GEOSEARCH that describes the area. Returns how many of the `left` remaining arguments it used, or
 * 0 after an error reply. */
static uint32_t read_area_option(search *query, const fc_slice *args, uint32_t left, fc_resp_out *out)
{
    if (left >= 2 && !query->from_point && fc_arg_is(args[0], "frommember")) {
        query->from_member = read_member(query, args[1], out);
        return query->from_member ? 2 : 0;
    }
    if (left >= 3 && !query->from_member && fc_arg_is(args[0], "fromlonlat")) {
        query->from_point = geo_read_point(args + 1, &query->area.center, out);
        return query->from_point ? 3 : 0;
    }
    if (left >= 3 && !query->area.is_box && fc_arg_is(args[0], "byradius"))
        return read_radius(query, args + 1, out) ? 3 : 0;
    if (left >= 4 && !query->by_radius && fc_arg_is(args[0], "bybox"))
        return read_box(query, args + 1, out) ? 4 : 0;
    return ks_reply_syntax(out);
}

/* Parses the option at the start of the `left` remaining arguments. Returns how many it used, or 0 after an error. */
static uint32_t read_option(search *query, const fc_slice *args, uint32_t left, fc_resp_out *out)
{
    bool *flag = flag_of(query, args[0]);
    if (flag != NULL) {
        *flag = true;
        return 1;
    }
    if (fc_arg_is(args[0], "asc") || fc_arg_is(args[0], "desc")) {
        query->order = fc_arg_is(args[0], "asc") ? NEAREST_FIRST : FARTHEST_FIRST;
        return 1;
    }
    if (left >= 2 && fc_arg_is(args[0], "count")) {
        if (!ks_read_integer_or_reply(args[1], &query->count, out))
            return 0;
        if (query->count <= 0)
            return ks_reply_error(out, "ERR COUNT must be > 0");
        return 2;
    }
    /* For the GEORADIUS commands, only `STORE key` and `STOREDIST key` remain. */
    if (query->form != BY_OPTIONS) {
        query->stores_distance = fc_arg_is(args[0], "storedist");
        query->destination = &args[1];
        bool stores = query->stores_distance || fc_arg_is(args[0], "store");
        if (left < 2 || !query->writes || !stores)
            return ks_reply_syntax(out);
        return 2;
    }
    return read_area_option(query, args, left, out);
}

static bool reply_missing(const char *options, fc_slice command, fc_resp_out *out)
{
    char error[128];
    snprintf(error, sizeof error, "ERR exactly one of %s can be specified for %.*s", options, (int)command.n,
             command.p);
    return ks_reply_error(out, error);
}

#define NO_DETAILS " is not compatible with WITHDIST, WITHHASH and WITHCOORD options"

static bool check_options(const search *query, fc_slice command, fc_resp_out *out)
{
    if (query->destination != NULL && (query->with_distance || query->with_hash || query->with_point))
        return ks_reply_error(out, query->form == BY_OPTIONS ? "ERR GEOSEARCHSTORE" NO_DETAILS
                                                             : "ERR STORE option in GEORADIUS" NO_DETAILS);
    if (query->form == BY_OPTIONS && !query->from_member && !query->from_point)
        return reply_missing("FROMMEMBER or FROMLONLAT", command, out);
    if (query->form == BY_OPTIONS && !query->by_radius && !query->area.is_box)
        return reply_missing("BYRADIUS and BYBOX", command, out);
    if (query->any && query->count <= 0)
        return ks_reply_error(out, "ERR the ANY argument requires COUNT argument");
    return true;
}

/* Parses the centre and radius that the command's form puts first, and then the options. Returns false after an error
 * reply. */
static bool read_search(search *query, const fc_slice *args, uint32_t argc, fc_resp_out *out)
{
    uint32_t at; /* The first option. */
    if (query->form == AROUND_POINT) {
        if (!geo_read_point(args + 2, &query->area.center, out) || !read_radius(query, args + 4, out))
            return false;
        at = 6; /* After `key longitude latitude radius unit`. */
    } else if (query->form == AROUND_MEMBER) {
        /* As in Redis, the radius around a member of a missing key is not validated. */
        if (query->source && (!read_member(query, args[2], out) || !read_radius(query, args + 3, out)))
            return false;
        at = 5; /* After `key member radius unit`. */
    } else {
        at = query->writes ? 3 : 2; /* After `[destination] key`. */
    }
    while (at < argc) {
        uint32_t used = read_option(query, args + at, argc - at, out);
        if (used == 0)
            return false;
        at += used;
    }
    /* COUNT without ANY asks for the nearest members, so it implies ASC. */
    if (query->count > 0 && query->order == UNSORTED && !query->any)
        query->order = NEAREST_FIRST;
    return check_options(query, args[0], out);
}

/* --- execution ---------------------------------------------------------------------------------------------------- */

typedef struct match {
    zset_item item;
    double metres;
    uint32_t rank; /* Breaks ties between distances, so that all replicas store the same members. */
} match;

/* Orders matches by distance, in the direction that `order` points to. Ties keep the order of the sorted set. */
static int by_distance(const void *a, const void *b, void *order)
{
    const match *left = a;
    const match *right = b;
    int direction = *(const int *)order;
    if (left->metres != right->metres)
        return left->metres > right->metres ? direction : -direction;
    return (left->rank > right->rank) - (left->rank < right->rank);
}

/* Returns the *found members to report, in an array that the caller frees. */
static match *find_matches(search *query, uint32_t *found)
{
    geo_score_range ranges[GEO_RANGES_MAX];
    match *matches = NULL;
    match m;
    size_t capacity = 0;
    int64_t enough = query->any ? query->count : INT64_MAX;
    *found = 0;
    /* The score ranges cover more than the area, so each member in them is checked with geo_contains. */
    uint32_t range_count = query->source != NULL ? geo_cover(&query->area, ranges) : 0;
    for (uint32_t i = 0; i < range_count; i++) {
        m.rank = zset_below(query->source, &(zset_bound){.by = BY_SCORE, .score = (double)ranges[i].from});
        zset_iter members = zset_from(query->source, m.rank, /*reverse=*/false);
        for (; *found < enough && zset_next(&members, &m.item); m.rank++) {
            if (m.item.score >= (double)ranges[i].to)
                break;
            if (!geo_contains(&query->area, geo_decode(m.item.score), &m.metres))
                continue;
            if (*found == capacity) {
                capacity = 2 * capacity + 16;
                matches = ks_realloc(matches, capacity * sizeof *matches);
            }
            matches[(*found)++] = m;
        }
    }
    if (query->order != UNSORTED && *found > 0)
        qsort_r(matches, *found, sizeof *matches, by_distance, &query->order);
    if (query->count > 0 && query->count < *found)
        *found = (uint32_t)query->count;
    return matches;
}

static void reply_matches(const search *query, const match *matches, uint32_t count, fc_resp_out *out)
{
    uint64_t details = (uint64_t)query->with_distance + query->with_hash + query->with_point;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, count);
    for (uint32_t i = 0; i < count; i++) {
        if (details > 0)
            fc_resp_put_aggregate(out, FC_RESP_ARRAY, 1 + details);
        ks_reply_text(out, matches[i].item.name);
        if (query->with_distance)
            geo_reply_distance(matches[i].metres / query->unit, out);
        if (query->with_hash)
            fc_resp_put_integer(out, (int64_t)matches[i].item.score);
        if (query->with_point)
            geo_reply_point(geo_decode(matches[i].item.score), out);
    }
}

/* Stores the matches as a sorted set at the destination, scored by distance or by geohash, and replies with their
 * number. */
static void store_matches(fc_keyspace *k, const search *query, const match *matches, uint32_t count,
                          const fc_call *call, fc_resp_out *out)
{
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < count; i++)
        bytes += sizeof(rank_node) + matches[i].item.name.n;
    if (!ks_reserve_memory(k, bytes, call, out))
        return;
    const char *event = query->form == BY_OPTIONS ? "geosearchstore" : "georadiusstore";
    zset *result = zset_new(ks_hash_key(k));
    for (uint32_t i = 0; i < count; i++) {
        double score = query->stores_distance ? matches[i].metres / query->unit : matches[i].item.score;
        zset_put(result, matches[i].item.name, score);
    }
    fc_resp_put_integer(out, (int64_t)ks_store_collection(k, *query->destination, KV_ZSET, result, event, call));
}

/* Implements GEOSEARCH, GEORADIUS and their variants. `writes` tells whether the command may store its result. */
static int run_search(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                      search_form form, bool writes)
{
    bool is_search_store = form == BY_OPTIONS && writes; /* GEOSEARCHSTORE has its destination before its source. */
    search query = {.form = form, .writes = writes, .destination = is_search_store ? &args[1] : NULL};
    const entry *e = ks_find_source(k, args[is_search_store ? 2 : 1], call);
    if (!ks_check_type(e, KV_ZSET, out))
        return 0;
    query.source = e != NULL ? entry_value(e) : NULL;
    if (!read_search(&query, args, argc, out))
        return 0;
    uint32_t count;
    match *matches = find_matches(&query, &count);
    if (query.destination != NULL)
        store_matches(k, &query, matches, count, call, out);
    else
        reply_matches(&query, matches, count, out);
    free(matches);
    return 0;
}

KS_VARIANT(ks_cmd_georadius, run_search, AROUND_POINT, true);
KS_VARIANT(ks_cmd_georadius_ro, run_search, AROUND_POINT, false);
KS_VARIANT(ks_cmd_georadiusbymember, run_search, AROUND_MEMBER, true);
KS_VARIANT(ks_cmd_georadiusbymember_ro, run_search, AROUND_MEMBER, false);
KS_VARIANT(ks_cmd_geosearch, run_search, BY_OPTIONS, false);
KS_VARIANT(ks_cmd_geosearchstore, run_search, BY_OPTIONS, true);
