#include "geometry.h"

#include <math.h>
#include <stdlib.h>

#define EARTH_RADIUS 6372797.560856 /* In metres; the value that Redis uses. */
#define CELLS (1u << 26)            /* The number of grid cells along each axis. */
#define COVER_SPAN 4u               /* A cover has at most this many squares along each axis. */

/* --- trigonometry ------------------------------------------------------------------------------------------------- */

/* The results of libm's functions depend on its version and on the CPU's features, but every replica must store the
 * same distances. These power series use only operations that IEEE 754 defines exactly. Their extra precision makes
 * nearly all results equal to those of libm. */

/* Sums the Taylor series of the sine until its terms no longer change the sum. REQUIRES: |x| is at most about pi. */
static long double sine(long double x)
{
    /* The series converges faster near 0, and sin(x) equals sin(pi - x). */
    if (fabsl(x) > M_PI_2l)
        x = (x > 0 ? M_PIl : -M_PIl) - x;
    long double sum = 0;
    long double term = x;
    for (int n = 2; sum + term != sum; n += 2) {
        sum += term;
        term *= -x * x / (n * (n + 1));
    }
    return sum;
}

static double cosine(double x) { return (double)sine(M_PI_2l - fabs(x)); }

/* Sums the Taylor series of the arcsine until its terms no longer change the sum. REQUIRES: 0 <= x <= 1. */
static long double arcsine(long double x)
{
    if (x > 0.5) /* The series converges slowly near 1. */
        return M_PI_2l - 2 * arcsine(sqrtl((1 - x) / 2));
    long double sum = 0;
    long double term = x;
    for (int n = 1; sum + term != sum; n += 2) {
        sum += term;
        term *= x * x * (n * n) / ((n + 1) * (n + 2));
    }
    return sum;
}

static double radians(double degrees) { return degrees * (M_PI / 180); }
static double degrees(double radians) { return radians * (180 / M_PI); }

/* --- geohashes ---------------------------------------------------------------------------------------------------- */

/* Moves bit i of a 32-bit value to bit 2 * i. */
static uint64_t spread_bits(uint64_t v)
{
    v = (v | v << 16) & 0x0000FFFF0000FFFFull;
    v = (v | v << 8) & 0x00FF00FF00FF00FFull;
    v = (v | v << 4) & 0x0F0F0F0F0F0F0F0Full;
    v = (v | v << 2) & 0x3333333333333333ull;
    return (v | v << 1) & 0x5555555555555555ull;
}

/* Moves bit 2 * i to bit i, which reverses spread_bits. */
static uint32_t even_bits(uint64_t v)
{
    v &= 0x5555555555555555ull;
    v = (v | v >> 1) & 0x3333333333333333ull;
    v = (v | v >> 2) & 0x0F0F0F0F0F0F0F0Full;
    v = (v | v >> 4) & 0x00FF00FF00FF00FFull;
    v = (v | v >> 8) & 0x0000FFFF0000FFFFull;
    return (uint32_t)(v | v >> 16);
}

static uint64_t interleave(uint32_t column, uint32_t row) { return spread_bits(column) << 1 | spread_bits(row); }

static double clamp(double v, double limit)
{
    if (v < -limit)
        return -limit;
    return v > limit ? limit : v;
}

/* Returns the cell of a coordinate on an axis from -limit to limit. As in Redis, `limit` itself is in cell CELLS. */
static uint32_t cell_of(double v, double limit) { return (uint32_t)((clamp(v, limit) + limit) / (2 * limit) * CELLS); }

static double center_of(uint32_t cell, double limit)
{
    double low = (double)cell / CELLS * (2 * limit) - limit;
    double high = ((double)cell + 1) / CELLS * (2 * limit) - limit;
    return clamp((low + high) / 2, limit);
}

uint64_t geo_encode(geo_point p)
{
    return interleave(cell_of(p.longitude, GEO_LONGITUDE_MAX), cell_of(p.latitude, GEO_LATITUDE_MAX));
}

geo_point geo_decode(double score)
{
    uint64_t bits = score >= 0 && score < 0x1p64 ? (uint64_t)score : 0;
    return (geo_point){center_of(even_bits(bits >> 1), GEO_LONGITUDE_MAX),
                       center_of(even_bits(bits), GEO_LATITUDE_MAX)};
}

void geo_write_text(geo_point p, char text[GEO_TEXT_BYTES])
{
    /* A standard geohash spans the latitudes up to 90 degrees, unlike a score. */
    uint64_t bits = interleave(cell_of(p.longitude, GEO_LONGITUDE_MAX), cell_of(p.latitude, 90));
    /* Each character encodes the next 5 of the 52 bits, starting with the highest. */
    static const char BASE32[] = "0123456789bcdefghjkmnpqrstuvwxyz";
    for (uint32_t i = 0; i < GEO_TEXT_BYTES - 1; i++)
        text[i] = BASE32[(bits >> (52 - 5 * (i + 1))) & 31];
    text[GEO_TEXT_BYTES - 1] = '0'; /* Only two bits are left, which Redis omits. */
}

/* --- distances and areas ------------------------------------------------------------------------------------------ */

static double north_south_distance(geo_point a, geo_point b)
{
    return EARTH_RADIUS * fabs(radians(b.latitude) - radians(a.latitude));
}

/* Returns the great-circle distance in metres, by the haversine formula. */
double geo_distance(geo_point a, geo_point b)
{
    double sin_half_longitude = (double)sine((radians(b.longitude) - radians(a.longitude)) / 2);
    if (sin_half_longitude == 0) /* The points are on the same meridian. */
        return north_south_distance(a, b);
    double sin_half_latitude = (double)sine((radians(b.latitude) - radians(a.latitude)) / 2);
    double haversine = sin_half_latitude * sin_half_latitude + cosine(radians(a.latitude)) *
                                                                   cosine(radians(b.latitude)) * sin_half_longitude *
                                                                   sin_half_longitude;
    return 2 * EARTH_RADIUS * (double)arcsine(clamp(sqrt(haversine), 1));
}

bool geo_contains(const geo_area *area, geo_point p, double *metres)
{
    if (area->is_box) {
        if (north_south_distance(p, area->center) > area->half_height)
            return false;
        geo_point on_central_meridian = {area->center.longitude, p.latitude};
        if (geo_distance(p, on_central_meridian) > area->half_width)
            return false;
    }
    *metres = geo_distance(area->center, p);
    return area->is_box || *metres <= area->half_width; /* For a circle, half_width is the radius. */
}

static int by_start(const void *a, const void *b)
{
    uint64_t left = ((const geo_score_range *)a)->from;
    uint64_t right = ((const geo_score_range *)b)->from;
    return (left > right) - (left < right);
}

/* An inclusive range of cells along one axis. */
typedef struct cell_span {
    uint32_t first, last;
} cell_span;

#define ROUNDING_MARGIN 1e-5 /* In degrees. */

/* Returns the cells from `low` to `high`, with a margin for rounding errors. */
static cell_span span_of(double low, double high, double limit)
{
    return (cell_span){cell_of(low - ROUNDING_MARGIN, limit), cell_of(high + ROUNDING_MARGIN, limit)};
}

static bool is_too_fine(cell_span s, uint32_t shift) { return (s.last >> shift) - (s.first >> shift) >= COVER_SPAN; }

/* Sorts the ranges and joins those that touch. Returns how many remain. */
static uint32_t merge_ranges(geo_score_range *ranges, uint32_t n)
{
    qsort(ranges, n, sizeof *ranges, by_start);
    uint32_t distinct = 0;
    for (uint32_t i = 0; i < n; i++) {
        if (distinct > 0 && ranges[i].from <= ranges[distinct - 1].to)
            ranges[distinct - 1].to = ranges[i].to;
        else
            ranges[distinct++] = ranges[i];
    }
    return distinct;
}

/* Stores ascending ranges of scores that cover the area's bounding box, and returns their number. */
uint32_t geo_cover(const geo_area *area, geo_score_range ranges[GEO_RANGES_MAX])
{
    geo_point center = area->center;
    /* A reach is how far the box extends from its centre, in degrees. */
    double latitude_reach = degrees(area->half_height / EARTH_RADIUS);
    double longitude_reach = GEO_LONGITUDE_MAX;
    /* The area spans the most longitude on the parallel that is nearest to a pole. */
    double parallel_radius = cosine(radians(clamp(fabs(center.latitude) + latitude_reach, GEO_LATITUDE_MAX)));
    double half_angle = area->half_width / EARTH_RADIUS / 2;
    /* Solve the haversine formula for the difference in longitude. Without a solution, the area spans all
     * longitudes. */
    if (half_angle < M_PI_2 && sine(half_angle) < parallel_radius)
        longitude_reach = degrees(2 * (double)arcsine(sine(half_angle) / parallel_radius));

    cell_span rows = span_of(center.latitude - latitude_reach, center.latitude + latitude_reach, GEO_LATITUDE_MAX);
    /* The second span is the part beyond the antimeridian. It is used only if the area reaches that far. */
    double wrapped = center.longitude + (center.longitude < 0 ? 360 : -360);
    cell_span columns[2] = {
        span_of(center.longitude - longitude_reach, center.longitude + longitude_reach, GEO_LONGITUDE_MAX),
        span_of(wrapped - longitude_reach, wrapped + longitude_reach, GEO_LONGITUDE_MAX)};
    uint32_t spans = fabs(center.longitude) + longitude_reach + ROUNDING_MARGIN < GEO_LONGITUDE_MAX ? 1 : 2;

    /* Cover the area with a few squares of 2^shift cells per side. The geohashes in a square are consecutive. */
    uint32_t shift = 0;
    uint32_t range_count = 0;
    while (is_too_fine(rows, shift) || is_too_fine(columns[0], shift) || is_too_fine(columns[1], shift))
        shift++;
    for (const cell_span *s = columns; s < columns + spans; s++)
        for (uint32_t column = s->first >> shift; column <= s->last >> shift; column++)
            for (uint32_t row = rows.first >> shift; row <= rows.last >> shift; row++) {
                uint64_t square = interleave(column, row);
                ranges[range_count++] = (geo_score_range){square << (2 * shift), (square + 1) << (2 * shift)};
            }
    return merge_ranges(ranges, range_count);
}
