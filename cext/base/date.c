#include "fc/base/date.h"

#include <stdio.h>
#include <string.h>
#include <time.h>

#include "fc/base/clock.h"

#define LAST_SECOND 253402300799 /* The end of the year 9999. */

void fc_date_format(int64_t second, char out[FC_DATE_LEN])
{
    static const char days[] = "SunMonTueWedThuFriSat", months[] = "JanFebMarAprMayJunJulAugSepOctNovDec";
    time_t t = (time_t)(second < 0 ? 0 : second > LAST_SECOND ? LAST_SECOND : second);
    struct tm tm;
    char text[80];
    gmtime_r(&t, &tm);
    /* strftime is not used because it depends on the locale. */
    snprintf(text, sizeof text, "%.3s, %02d %.3s %04d %02d:%02d:%02d GMT", days + 3 * tm.tm_wday, tm.tm_mday,
             months + 3 * tm.tm_mon, tm.tm_year + 1900, tm.tm_hour, tm.tm_min, tm.tm_sec);
    memcpy(out, text, FC_DATE_LEN);
}

const char *fc_date_now(fc_date *cache)
{
    uint64_t now = fc_wall_ns() / FC_NS_PER_S;
    if (now == cache->second)
        return cache->text;
    cache->second = now;
    fc_date_format((int64_t)now, cache->text);
    return cache->text;
}
