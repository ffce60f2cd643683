/* GEO commands on individual members. A geospatial index is a sorted set whose scores are geohashes (geometry.h). */
#include "geo.h"

#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>

#include "kv/keyspace/zset.h"
#include "rows.h"

bool geo_read_point(const fc_slice *args, geo_point *p, fc_resp_out *out)
{
    if (!ks_read_double(args[0], &p->longitude) || !ks_read_double(args[1], &p->latitude))
        return ks_reply_not_float(out);
    if (fabs(p->longitude) <= GEO_LONGITUDE_MAX && fabs(p->latitude) <= GEO_LATITUDE_MAX)
        return true;
    char error[768]; /* %f prints a huge double with more than 300 digits. */
    snprintf(error, sizeof error, "ERR invalid longitude,latitude pair %f,%f", p->longitude, p->latitude);
    return ks_reply_error(out, error);
}

bool geo_read_unit(fc_slice text, double *metres, fc_resp_out *out)
{
    if (fc_arg_is(text, "m"))
        *metres = 1;
    else if (fc_arg_is(text, "km"))
        *metres = 1000;
    else if (fc_arg_is(text, "ft"))
        *metres = 0.3048;
    else if (fc_arg_is(text, "mi"))
        *metres = 1609.34;
    else
        return ks_reply_error(out, "ERR unsupported unit provided. please use M, KM, FT, MI");
    return true;
}

/* Redis prints 17 decimals of a coordinate, which fc_resp_put_double would shorten. */
static void reply_coordinate(double degrees, fc_resp_out *out)
{
    char text[LONG_DOUBLE_MAX];
    size_t n = ks_write_long_double(text, degrees);
    if (out->protocol < 3) {
        fc_resp_put_blob(out, text, n);
        return;
    }
    /* In RESP3, a comma starts a double. */
    fc_resp_put_raw(out, ",", 1);
    fc_resp_put_raw(out, text, n);
    fc_resp_put_raw(out, "\r\n", 2);
}

void geo_reply_point(geo_point p, fc_resp_out *out)
{
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
    reply_coordinate(p.longitude, out);
    reply_coordinate(p.latitude, out);
}

void geo_reply_distance(double distance, fc_resp_out *out)
{
    char text[32];
    long long scaled = llrint(distance * 10000);
    int length = snprintf(text, sizeof text, "%lld.%04lld", scaled / 10000, scaled % 10000);
    fc_resp_put_blob(out, text, (size_t)length);
}

/* Translates the points to scores and leaves the rest to ZADD. */
static int geoadd(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    uint32_t at = 2;
    bool nx = false;
    bool xx = false;
    for (; at < argc; at++)
        if (fc_arg_is(args[at], "nx"))
            nx = true;
        else if (fc_arg_is(args[at], "xx"))
            xx = true;
        else if (!fc_arg_is(args[at], "ch"))
            break;
    bool has_whole_triples = (argc - at) % 3 == 0;
    if (!has_whole_triples || (nx && xx))
        return ks_reply_syntax(out);
    /* Each `longitude latitude member` becomes `score member`, after the same key and options. */
    fc_slice *zadd_args = ks_malloc(argc * sizeof *zadd_args);
    memcpy(zadd_args, args, at * sizeof *args);
    char (*scores)[sizeof "18446744073709551615"] = ks_malloc(argc / 3 * sizeof *scores);
    uint32_t zadd_argc = at;
    for (uint32_t i = 0; at < argc; i++) {
        geo_point p;
        if (!geo_read_point(args + at, &p, out))
            break;
        int length = snprintf(scores[i], sizeof *scores, "%" PRIu64, geo_encode(p));
        zadd_args[zadd_argc++] = (fc_slice){scores[i], (size_t)length};
        zadd_args[zadd_argc++] = args[at + 2];
        at += 3;
    }
    /* If the loop ended early, geo_read_point has replied with an error. */
    if (at == argc)
        ks_cmd_zadd(k, zadd_args, zadd_argc, call, out);
    free(scores);
    free(zadd_args);
    return 0;
}

static bool find_point(const entry *e, fc_slice name, geo_point *p)
{
    double score;
    if (e == NULL || !zset_find(entry_value(e), name, &score))
        return false;
    *p = geo_decode(score);
    return true;
}

static int geodist(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    double metres_per_unit = 1;
    geo_point a, b;
    if (argc > 5)
        return ks_reply_syntax(out);
    if (argc == 5 && !geo_read_unit(args[4], &metres_per_unit, out))
        return 0;
    const entry *e = ks_find(k, args[1], call);
    if (!ks_check_type(e, KV_ZSET, out))
        return 0;
    if (find_point(e, args[2], &a) && find_point(e, args[3], &b))
        geo_reply_distance(geo_distance(a, b) / metres_per_unit, out);
    else
        fc_resp_put_null(out);
    return 0;
}

static void reply_geohash(geo_point p, fc_resp_out *out)
{
    char text[GEO_TEXT_BYTES];
    geo_write_text(p, text);
    fc_resp_put_blob(out, text, sizeof text);
}

/* Replies for each named member with `present` if it exists, and otherwise with `absent`. */
static int reply_members(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                         void (*present)(geo_point p, fc_resp_out *out), void (*absent)(fc_resp_out *out))
{
    const entry *e = ks_find(k, args[1], call);
    if (!ks_check_type(e, KV_ZSET, out))
        return 0;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, argc - 2);
    geo_point p;
    for (uint32_t i = 2; i < argc; i++)
        if (find_point(e, args[i], &p))
            present(p, out);
        else
            absent(out);
    return 0;
}

static KS_VARIANT(geohash, reply_members, reply_geohash, fc_resp_put_null);
static KS_VARIANT(geopos, reply_members, geo_reply_point, fc_resp_put_null_array);

#define UNIT "(M|KM|FT|MI)"
#define ORDER "[ASC|DESC] [COUNT count [ANY]]"
#define DETAILS "[WITHCOORD] [WITHDIST] [WITHHASH]"
#define RADIUS "radius " UNIT " " DETAILS " " ORDER
#define STORE " [STORE key|STOREDIST key]"
#define SEARCH                                                                                                  \
    "(FROMMEMBER member|(FROMLONLAT longitude latitude)) ((BYRADIUS radius " UNIT ")|(BYBOX width height " UNIT \
    ")) " ORDER

const fc_command ks_geo_commands[] = {
    KS_COMMAND("geoadd", -5, geoadd, "3.2.0", "key [NX|XX] [CH] (longitude latitude member)...",
               "Add members to a geospatial index", GROWS, GROUP_GEO, .keys = {KEY(1, UPDATES)}),
    KS_COMMAND("geodist", -4, geodist, "3.2.0", "key member member [M|KM|FT|MI]",
               "Get the distance between two members", READONLY, GROUP_GEO, .keys = {KEY(1, READS)}),
    KS_COMMAND("geohash", -2, geohash, "3.2.0", "key [member...]", "Get the geohash strings of members", READONLY,
               GROUP_GEO, .keys = {KEY(1, READS)}),
    KS_COMMAND("geopos", -2, geopos, "3.2.0", "key [member...]", "Get the coordinates of members", READONLY, GROUP_GEO,
               .keys = {KEY(1, READS)}),
    KS_COMMAND(
        "georadius", -6, ks_cmd_georadius, "3.2.0", "key longitude latitude " RADIUS STORE,
        "Find or store the members near a point", GROWS | AMPLIFIES, GROUP_GEO,
        .keys = {KEY(1, READS), KEYS_AFTER("STORE", 6, 0, 0, OVERWRITES), KEYS_AFTER("STOREDIST", 6, 0, 0, OVERWRITES)},
        .find_keys = ks_find_georadius_keys),
    KS_COMMAND("georadius_ro", -6, ks_cmd_georadius_ro, "3.2.10", "key longitude latitude " RADIUS,
               "Find the members near a point", READONLY, GROUP_GEO, .keys = {KEY(1, READS)}),
    KS_COMMAND(
        "georadiusbymember", -5, ks_cmd_georadiusbymember, "3.2.0", "key member " RADIUS STORE,
        "Find or store the members near a member", GROWS | AMPLIFIES, GROUP_GEO,
        .keys = {KEY(1, READS), KEYS_AFTER("STORE", 5, 0, 0, OVERWRITES), KEYS_AFTER("STOREDIST", 5, 0, 0, OVERWRITES)},
        .find_keys = ks_find_georadius_keys),
    KS_COMMAND("georadiusbymember_ro", -5, ks_cmd_georadiusbymember_ro, "3.2.10", "key member " RADIUS,
               "Find the members near a member", READONLY, GROUP_GEO, .keys = {KEY(1, READS)}),
    KS_COMMAND("geosearch", -7, ks_cmd_geosearch, "6.2.0", "key " SEARCH " " DETAILS,
               "Find the members in a circle or a box", READONLY, GROUP_GEO, .keys = {KEY(1, READS)}),
    KS_COMMAND("geosearchstore", -8, ks_cmd_geosearchstore, "6.2.0", "destination source " SEARCH " [STOREDIST]",
               "Store the members in a circle or a box", GROWS | AMPLIFIES, GROUP_GEO,
               .keys = {KEY(1, OVERWRITES), KEY(2, READS)}),
    {0},
};
