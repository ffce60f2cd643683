#include "fc/base/logline.h"

#include <stdio.h>
#include <time.h>
#include <unistd.h>

static _Atomic bool json_enabled;

void fc_logline_use_json(bool enabled) { json_enabled = enabled; }

/* Format a Unix time as an ISO 8601 date and time in UTC. gmtime_r is not used, because its internal lock would stay
 * held in a child that another thread forks during the call. */
static void format_date(char *text, size_t capacity, time_t seconds)
{
    static const int month_days[] = {31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31};
    int day = (int)(seconds / 86400), rest = (int)(seconds % 86400), months = 0;
    for (;; months++) {
        int year = 1970 + months / 12;
        int length = month_days[months % 12] + (months % 12 == 1 && year % (year % 100 ? 4 : 400) == 0);
        if (day < length)
            break;
        day -= length;
    }
    snprintf(text, capacity, "%d-%02d-%02dT%02d:%02d:%02d", 1970 + months / 12, months % 12 + 1, day + 1, rest / 3600,
             rest / 60 % 60, rest % 60);
}

size_t fc_logline_format(char *line, size_t capacity, const char *level, const char *message)
{
    struct timespec now;
    char date[64];
    clock_gettime(CLOCK_REALTIME, &now);
    format_date(date, sizeof date, now.tv_sec);
    int ms = (int)(now.tv_nsec / 1000000), pid = (int)getpid();
    bool is_json = json_enabled;
    char *end = line;
    if (is_json)
        end +=
            sprintf(end, "{\"time\":\"%s.%03dZ\",\"level\":\"%.8s\",\"logger\":\"fastcore\",\"pid\":%d,\"message\":\"",
                    date, ms, level, pid);
    else
        end += sprintf(end, "%s.%03dZ [%d] %.8s ", date, ms, pid, level);
    const char *limit = line + capacity - sizeof "\\u0000\"}\n";
    for (const unsigned char *c = (const unsigned char *)message; *c && end <= limit; c++) {
        if (is_json && (*c < ' ' || *c > '~' || *c == '"' || *c == '\\'))
            end += sprintf(end, "\\u%04x", *c);
        else
            *end++ = (char)*c;
    }
    end += sprintf(end, is_json ? "\"}\n" : "\n");
    return (size_t)(end - line);
}
