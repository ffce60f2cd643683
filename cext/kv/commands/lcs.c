/* LCS: the longest common subsequence of two strings, by dynamic programming (Wagner and Fischer 1974). The algorithm's
 * table grows with the product of the two lengths and is limited to FC_STRING_MAX bytes, which is enough for two
 * strings of about 11 KB. */
#include <stdlib.h>

#include "commands.h"
#include "kv/keyspace/entry.h"
#include "rows.h"

typedef struct options {
    bool length, indexes, lengths;
    int64_t min_length; /* Minimum length of a reported match (MINMATCHLEN). */
} options;

static bool read_options(const fc_slice *args, uint32_t argc, options *o, fc_resp_out *out)
{
    for (uint32_t i = 3; i < argc; i++) {
        if (fc_arg_is(args[i], "len")) {
            o->length = true;
        } else if (fc_arg_is(args[i], "idx")) {
            o->indexes = true;
        } else if (fc_arg_is(args[i], "withmatchlen")) {
            o->lengths = true;
        } else if (fc_arg_is(args[i], "minmatchlen") && i + 1 < argc) {
            i++;
            if (!ks_read_integer_or_reply(args[i], &o->min_length, out))
                return false;
        } else {
            return ks_reply_syntax(out);
        }
    }
    if (o->length && o->indexes)
        return ks_reply_error(out, "ERR If you want both the length and indexes, please just use IDX.");
    return true;
}

/* Builds the table in which element i * (b.n + 1) + j is the LCS length of the first i bytes of `a` and the first j
 * bytes of `b`. Returns NULL if memory is exhausted. */
static uint32_t *compare(fc_slice a, fc_slice b)
{
    size_t row_length = b.n + 1;
    uint32_t *table = calloc((a.n + 1) * row_length, sizeof *table);
    if (table == NULL)
        return NULL;
    for (size_t i = 1; i <= a.n; i++)
        for (size_t j = 1; j <= b.n; j++) {
            uint32_t *cell = &table[i * row_length + j];
            uint32_t left = *(cell - 1);
            uint32_t up = *(cell - row_length);
            if (a.p[i - 1] == b.p[j - 1])
                *cell = *(cell - row_length - 1) + 1;
            else
                *cell = left > up ? left : up;
        }
    return table;
}

typedef struct match {
    size_t a, b, n; /* Offsets in both strings, and the length. */
} match;

static void reply_range(fc_resp_out *out, size_t from, size_t n)
{
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
    fc_resp_put_integer(out, (int64_t)from);
    fc_resp_put_integer(out, (int64_t)(from + n - 1));
}

static void reply_matches(const match *matches, size_t count, uint32_t length, const options *o, fc_resp_out *out)
{
    size_t reported = 0;
    for (size_t i = 0; i < count; i++)
        if ((int64_t)matches[i].n >= o->min_length)
            reported++;
    fc_resp_put_aggregate(out, FC_RESP_MAP, 2);
    fc_resp_put_blob(out, "matches", 7);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, reported);
    for (size_t i = 0; i < count; i++) {
        if ((int64_t)matches[i].n < o->min_length)
            continue;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, o->lengths ? 3 : 2);
        reply_range(out, matches[i].a, matches[i].n);
        reply_range(out, matches[i].b, matches[i].n);
        if (o->lengths)
            fc_resp_put_integer(out, (int64_t)matches[i].n);
    }
    fc_resp_put_blob(out, "len", 3);
    fc_resp_put_integer(out, length);
}

/* Backtracks through the table and replies. The order of matches (last first) and tie-breaking follow Redis. */
static void backtrack(const uint32_t *table, fc_slice a, fc_slice b, const options *o, fc_resp_out *out)
{
    /* The cell in row i and column j is the length of the LCS of the first i bytes of `a` and the first j bytes of
     * `b`. */
    size_t row_length = b.n + 1;
    size_t i = a.n;
    size_t j = b.n;
    size_t match_count = 0;
    uint32_t length = table[i * row_length + j];
    uint32_t remaining = length;
    char *common = ks_malloc(length + 1);
    match *matches = ks_malloc((length + 1) * sizeof *matches);
    while (remaining > 0) {
        if (a.p[i - 1] != b.p[j - 1]) {
            if (table[(i - 1) * row_length + j] > table[i * row_length + j - 1])
                i--;
            else
                j--;
            continue;
        }
        i--;
        j--;
        remaining--;
        common[remaining] = a.p[i];
        /* The walk goes backwards, so this byte extends the latest match if it directly precedes it in both strings. */
        bool extends_match =
            match_count > 0 && matches[match_count - 1].a == i + 1 && matches[match_count - 1].b == j + 1;
        if (extends_match)
            matches[match_count - 1] = (match){i, j, matches[match_count - 1].n + 1};
        else
            matches[match_count++] = (match){i, j, 1};
    }
    if (o->indexes)
        reply_matches(matches, match_count, length, o, out);
    else
        fc_resp_put_blob(out, common, length);
    free(common);
    free(matches);
}

/* Implements LCS. A missing key counts as an empty string, and the table's last cell holds the length of the result. */
static int lcs(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    options o = {0};
    entry *a = ks_find(k, args[1], call);
    entry *b = ks_find(k, args[2], call);
    if ((a != NULL && a->type != KV_STRING) || (b != NULL && b->type != KV_STRING))
        return ks_reply_error(out, "ERR The specified keys must contain string values");
    if (!read_options(args, argc, &o, out))
        return 0;
    const fc_slice nothing = {"", 0};
    const fc_slice first = a != NULL ? string_of(a) : nothing;
    const fc_slice second = b != NULL ? string_of(b) : nothing;
    uint32_t *table = NULL;
    size_t table_bytes = (first.n + 1) * (second.n + 1) * sizeof *table;
    if (table_bytes <= FC_STRING_MAX)
        table = compare(first, second);
    if (table == NULL)
        ks_reply_error(out, "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len");
    else if (o.length)
        fc_resp_put_integer(out, table[first.n * (second.n + 1) + second.n]);
    else
        backtrack(table, first, second, &o, out);
    free(table);
    return 0;
}

const fc_command ks_lcs_commands[] = {
    KS_COMMAND("lcs", -3, lcs, "7.0.0", "key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]",
               "Find the longest common subsequence of two strings", READONLY, GROUP_STRING,
               .keys = {KEYS(1, 1, 1, READS)}),
    {0},
};
