/* Of a pipeline the keys of the next requests are fetched together: a command on a random key waits for memory twice,
 * and sixteen of them can wait at the same time. Nothing is decided here: a request that looks odd ends the look. */
#include "internal.h"

#define AHEAD 16u
#define ARGS_MAX 8u /* longer requests have enough to do by themselves */

/* Digits and CR LF. NULL: there is something else, or not yet all. */
static const char *read_count(const char *p, const char *end, uint32_t *v)
{
    for (*v = 0; p < end && *p >= '0' && *p <= '9' && *v < 1u << 20; p++)
        *v = *v * 10 + (uint32_t)(*p - '0');
    return end - p >= 2 && *p == '\r' ? p + 2 : NULL;
}

/* The byte behind a request, whose first argument is its key in most cases. */
static const char *read_key(const char *p, const char *end, fc_slice *key)
{
    uint32_t argc, n;
    p = *p == '*' ? read_count(p + 1, end, &argc) : NULL;
    if (p == NULL || argc > ARGS_MAX)
        return NULL;
    for (uint32_t i = 0; i < argc; i++) {
        p = p < end && *p == '$' ? read_count(p + 1, end, &n) : NULL;
        if (p == NULL || n + 2 > (size_t)(end - p))
            return NULL;
        if (i == 1)
            *key = (fc_slice){p, n};
        p += n + 2;
    }
    return p;
}

size_t look_ahead(const server *s, const char *p, size_t n)
{
    fc_slice keys[AHEAD];
    uint32_t count = 0;
    const char *at = p, *end = p + n;
    if (!s->alone)
        return n;
    for (uint32_t i = 0; i < AHEAD && at < end; i++) {
        keys[count].p = NULL;
        const char *next = read_key(at, end, &keys[count]);
        if (next == NULL)
            break;
        count += keys[count].p != NULL;
        at = next;
    }
    fc_keyspace_warm(s->alone->keyspace, keys, count);
    return (size_t)(at - p);
}

/* The same of an entry's commands, when the log is read again. A transaction ends the look. */
const char *look_ahead_entry(const shard *sh, const char *p, const char *end)
{
    fc_slice keys[AHEAD];
    uint32_t count = 0;
    while (count < AHEAD && p < end) {
        uint32_t argc, n;
        const char *at = fc_get_varint32(p, end, &argc);
        if (at == NULL || argc < 2 || argc > ARGS_MAX)
            break;
        for (uint32_t i = 0; i < argc; i++) {
            at = fc_get_varint32(at, end, &n);
            if (at == NULL || n > (size_t)(end - at))
                return p;
            if (i == 1)
                keys[count] = (fc_slice){at, n};
            at += n;
        }
        count++;
        p = at;
    }
    fc_keyspace_warm(sh->keyspace, keys, count);
    return p;
}
