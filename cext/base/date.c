#include "fc/base/date.h"

#include <stdio.h>
#include <string.h>
#include <time.h>

#include "fc/base/clock.h"

const char *fc_date_now(fc_date *cache)
{
    static const char days[] = "SunMonTueWedThuFriSat", months[] = "JanFebMarAprMayJunJulAugSepOctNovDec";
    uint64_t now = fc_wall_ns() / FC_NS_PER_S;
    if (now == cache->second)
        return cache->text;
    cache->second = now;
    time_t t = (time_t)now;
    struct tm tm;
    char text[80];
    gmtime_r(&t, &tm);
    /* strftime is not used because it depends on the locale. */
    snprintf(text, sizeof text, "%.3s, %02d %.3s %04d %02d:%02d:%02d GMT", days + 3 * tm.tm_wday, tm.tm_mday,
             months + 3 * tm.tm_mon, tm.tm_year + 1900, tm.tm_hour, tm.tm_min, tm.tm_sec);
    memcpy(cache->text, text, FC_DATE_LEN);
    return cache->text;
}
