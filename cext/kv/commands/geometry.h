/* Geohashes and distances on the Earth, for the GEO commands.
 *
 * A position is stored as a sorted set score. As in Redis, the score interleaves the 26-bit indexes of a grid cell:
 * latitude in the even bits, longitude in the odd bits. Every aligned square of cells is thus one range of scores. */
#pragma once

#include "fc/base/base.h"

#define GEO_LONGITUDE_MAX 180.0
#define GEO_LATITUDE_MAX 85.05112878 /* The limit of the Web Mercator projection (EPSG:3857). */

typedef struct geo_point {
    double longitude, latitude; /* In degrees. */
} geo_point;

/* A circle, or a box whose sides follow the meridians and parallels. */
typedef struct geo_area {
    geo_point center;
    bool is_box;
    double half_width, half_height; /* In metres. Both are the radius of a circle. */
} geo_area;

typedef struct geo_score_range {
    uint64_t from, to; /* `to` is exclusive. */
} geo_score_range;

#define GEO_RANGES_MAX 32u
#define GEO_TEXT_BYTES 11u

/* Returns the score of a point, which must be within the limits above. */
uint64_t geo_encode(geo_point p);
/* Returns the centre of a score's grid cell. Accepts any score. */
geo_point geo_decode(double score);
/* Writes the standard base-32 geohash of a point. */
void geo_write_text(geo_point p, char text[GEO_TEXT_BYTES]);
/* Returns the great-circle distance in metres. */
double geo_distance(geo_point a, geo_point b);
/* Returns whether the area contains the point. If so, stores its distance from the centre in *metres. */
bool geo_contains(const geo_area *area, geo_point p, double *metres);
/* Stores disjoint, ascending ranges that include the scores of all points in the area, and returns their number. */
uint32_t geo_cover(const geo_area *area, geo_score_range ranges[GEO_RANGES_MAX]);
