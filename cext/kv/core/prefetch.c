/* Prefetches the keys of pipelined requests into the CPU cache. Looking up a random key causes two cache misses;
 * prefetching 16 keys at once lets the CPU serve their misses in parallel. This is only an optimization, so it stops at
 * any request that is not simple to parse. */
#include "prefetch.h"
#include "fc/proto/resp.h"

#define PREFETCH_KEYS 16u
/* Prefetching stops at a request with more than this many arguments, because such requests gain little from it. */
#define ARGS_MAX 8u
#define COUNT_MAX (1u << 20) /* No further digit of a larger count is read, so that it cannot overflow. */
#define CRLF_BYTES 2
#define SCRIPT_KEY_AT 3u /* The first key of EVAL follows the script and the number of keys. */

/* Parses digits followed by CRLF. Returns the end, or NULL if the input is invalid or incomplete. */
static inline const char *read_count(const char *p, const char *end, uint32_t *count)
{
    /* The fast path for short numbers needs 4 readable bytes. It returns 0 for any other number. */
    size_t used = end - p >= 4 ? fc_resp_short_number(p, count) : 0;
    if (FC_LIKELY(used > 0))
        return p + used;
    *count = 0;
    while (p < end && *p >= '0' && *p <= '9' && *count < COUNT_MAX) {
        *count = *count * 10 + (uint32_t)(*p - '0');
        p++;
    }
    bool has_crlf = end - p >= CRLF_BYTES && *p == '\r';
    return has_crlf ? p + CRLF_BYTES : NULL;
}

/* Sets *key to a request's first argument, which is usually its key, or to a script's first key. Returns the end of the
 * request, or NULL. */
static const char *read_key(const char *p, const char *end, fc_slice *key)
{
    if (*p != '*')
        return NULL;
    uint32_t argc;
    p = read_count(p + 1, end, &argc);
    if (p == NULL || argc > ARGS_MAX)
        return NULL;
    uint32_t key_at = 1;
    for (uint32_t i = 0; i < argc; i++) {
        if (p >= end || *p != '$')
            return NULL;
        uint32_t length;
        p = read_count(p + 1, end, &length);
        if (p == NULL || length + CRLF_BYTES > (size_t)(end - p))
            return NULL;
        /* The prefix matches EVAL, EVALSHA and their _RO forms. A name in mixed case only misses the prefetch. */
        if (i == 0 && length >= 4 && (!memcmp(p, "EVAL", 4) || !memcmp(p, "eval", 4)))
            key_at = SCRIPT_KEY_AT;
        if (i == key_at)
            *key = (fc_slice){p, length};
        p += length + CRLF_BYTES;
    }
    return p;
}

size_t kvs_prefetch_requests(const server *s, uint8_t db, const char *p, size_t n)
{
    fc_slice keys[PREFETCH_KEYS];
    uint32_t count = 0;
    const char *at = p;
    const char *end = p + n;
    /* With several shards, finding the shard of each key would cost more than prefetching saves. */
    if (s->shards_end != 1)
        return n;
    for (uint32_t i = 0; i < PREFETCH_KEYS && at < end; i++) {
        keys[count].p = NULL;
        const char *next = read_key(at, end, &keys[count]);
        if (next == NULL)
            break;
        count += keys[count].p != NULL;
        at = next;
    }
    fc_keyspace_prefetch(s->shards[0]->keyspace, db, keys, count);
    return (size_t)(at - p);
}

/* Prefetches the keys of a log entry's next commands, and returns the end of those commands. It stops at a marker, at a
 * command with many arguments, and at a change of database. */
const char *kvs_prefetch_entry(const shard *sh, const char *p, const char *end)
{
    fc_slice keys[PREFETCH_KEYS];
    uint32_t count = 0;
    uint8_t db = 0;
    while (count < PREFETCH_KEYS && p < end) {
        uint32_t argc, length;
        uint8_t next_db;
        const char *at = entry_get_count(p, end, &argc, &next_db);
        if (at == NULL || argc < 2 || argc > ARGS_MAX) /* A marker (batch.h) is outside this range too. */
            break;
        if (count > 0 && next_db != db) /* One call prefetches from one database. */
            break;
        db = next_db;
        for (uint32_t i = 0; i < argc; i++) {
            at = fc_get_varint32(at, end, &length);
            if (at == NULL || length > (size_t)(end - at))
                return p;
            if (i == 1) /* The first argument is usually the key. */
                keys[count] = (fc_slice){at, length};
            at += length;
        }
        count++;
        p = at;
    }
    fc_keyspace_prefetch(sh->keyspace, db, keys, count);
    return p;
}
