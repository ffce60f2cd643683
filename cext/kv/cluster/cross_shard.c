/* Commands about all keys (SCAN, DBSIZE, FLUSHALL ...) where a node has them in several shards. As in Redis Cluster
 * they are about the keys that this node answers for, and clients ask each node. What only reads looks at what has been
 * decided here, and does not ask the others whether they know better. */
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

#define SCAN_ARGS_MAX 16u
#define CURSOR_SHARDS FC_KV_GROUPS_MAX /* of a cursor the lowest digit says in which shard it is */

/* There is no key whose rule could count. */
static levels levels_here(const client *c) { return levels_of(c, (fc_slice){NULL, 0}); }

static bool is_asked(const client *c, const shard *sh)
{
    return sh->number && (sh->replica.leads || (levels_here(c).read == FC_KV_ANY && sh->replica.group));
}

static shard *next_asked(const client *c, uint32_t from)
{
    shard *sh = shard_next(c->s, from);
    while (sh && !is_asked(c, sh))
        sh = shard_next(c->s, sh->number + 1);
    return sh;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

static void count_keys(client *c)
{
    uint64_t keys = 0;
    for (shard *sh = next_asked(c, 1); sh; sh = next_asked(c, sh->number + 1))
        keys += fc_keyspace_stats_of(sh->keyspace).keys;
    fc_resp_put_integer(&c->s->out, (int64_t)keys);
}

/* One of some shard's, which is chosen by how many each has. */
static void random_key(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    uint64_t keys = 0;
    shard *chosen = NULL;
    for (shard *sh = next_asked(c, 1); sh; sh = next_asked(c, sh->number + 1)) {
        uint64_t here = fc_keyspace_stats_of(sh->keyspace).keys;
        keys += here;
        if (here && fc_hash_next(&s->chance) % keys < here)
            chosen = sh;
    }
    if (!chosen) {
        fc_resp_put_null(&s->out);
        return;
    }
    fc_call call = shard_call(chosen);
    run_command(chosen, command, args, argc, &call);
}

/* Behind this line of a reply. */
static const char *next_line(const char *p) { return (const char *)rawmemchr(p, '\n') + 1; }

/* KEYS: what all shards have, one after the other. An error of one is the answer. */
static void join_keys(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out, all = fc_resp_out_growing(c->s->settings.output_bytes, out->protocol);
    uint64_t total = 0;
    size_t begin = out->n;
    for (shard *sh = next_asked(c, 1); sh; sh = next_asked(c, sh->number + 1)) {
        fc_call call = shard_call(sh);
        run_command(sh, command, args, argc, &call);
        if (out->failed || out->p[begin] == FC_RESP_ERROR)
            break;
        const char *keys = next_line(out->p + begin);
        total += strtoull(out->p + begin + 1, NULL, 10);
        fc_resp_put_raw(&all, keys, (size_t)(out->p + out->n - keys));
        out->n = begin;
    }
    if (out->n == begin && !out->failed) {
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, total);
        fc_resp_put_raw(out, all.p, all.n);
        out->failed |= all.failed;
    }
    fc_resp_out_free(&all);
}

/* SCAN goes from shard to shard. Its cursor is the shard's own times CURSOR_SHARDS, and the shard's number. */
static void scan(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out, one = fc_resp_out_growing(c->s->settings.output_bytes, out->protocol);
    fc_slice own[SCAN_ARGS_MAX];
    char digits[FC_RESP_INTEGER_MAX];
    int64_t cursor;
    if (!arg_number(args[1], &cursor) || cursor < 0 || argc > SCAN_ARGS_MAX) {
        PUT_ERROR(out, "ERR invalid cursor");
        return;
    }
    uint32_t number = (uint32_t)((uint64_t)cursor % CURSOR_SHARDS);
    shard *sh = next_asked(c, number ? number : 1);
    bool past_end = !sh;
    if (past_end && !(sh = next_asked(c, 1))) { /* Any shard can check the options. */
        PUT_RAW(out, "*2\r\n$1\r\n0\r\n*0\r\n");
        return;
    }
    uint64_t within = sh->number == number ? (uint64_t)cursor / CURSOR_SHARDS : 0;
    memcpy(own, args, argc * sizeof *own);
    own[1] = (fc_slice){digits, fc_resp_format_integer(digits, (int64_t)within)};
    fc_call call = shard_call(sh);
    fc_keyspace_run(sh->keyspace, command, own, argc, &call, &one);
    if (one.failed || one.p[0] == FC_RESP_ERROR) {
        out->failed |= one.failed;
        fc_resp_put_raw(out, one.p, one.n);
    } else if (past_end) {
        PUT_RAW(out, "*2\r\n$1\r\n0\r\n*0\r\n");
    } else { /* *2, $n, the cursor, then the keys */
        const char *next = next_line(next_line(one.p)), *keys = next_line(next);
        within = strtoull(next, NULL, 10);
        const shard *then = within ? sh : next_asked(c, sh->number + 1);
        uint64_t all = then ? within * CURSOR_SHARDS + then->number : 0;
        PUT_RAW(out, "*2\r\n");
        fc_resp_put_blob(out, digits, fc_resp_format_integer(digits, (int64_t)all));
        fc_resp_put_raw(out, keys, (size_t)(one.p + one.n - keys));
    }
    fc_resp_out_free(&one);
}

/* --- in order ----------------------------------------------------------------------------------------------------- */

typedef struct found { /* of KEYRANGE: as it stands in a reply, and its bytes */
    fc_slice key, value, text;
} found;

static fc_slice read_blob(const char **p, fc_slice *text)
{
    const char *begin = *p, *bytes = next_line(begin);
    int64_t n = strtoll(begin + 1, NULL, 10);
    *text = (fc_slice){bytes, n > 0 ? (size_t)n : 0};
    *p = n < 0 ? bytes : bytes + n + 2;
    return (fc_slice){begin, (size_t)(*p - begin)};
}

static int upwards(const void *a, const void *b)
{
    fc_slice x = ((const found *)a)->text, y = ((const found *)b)->text;
    int order = memcmp(x.p, y.p, x.n < y.n ? x.n : y.n);
    return order ? order : (x.n > y.n) - (x.n < y.n);
}

static int downwards(const void *a, const void *b) { return upwards(b, a); }

/* Each shard's keys come in order; here they are put in one. */
static void join_ranges(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    fc_resp_out *out = &c->s->out, all = fc_resp_out_growing(c->s->settings.output_bytes, 2);
    bool values = false, backwards = false;
    int64_t limit = INT64_MAX;
    for (uint32_t i = 3; i < argc; i++) {
        values |= arg_is(args[i], "withvalues");
        backwards |= arg_is(args[i], "rev");
        if (arg_is(args[i], "limit") && i + 1 < argc && !arg_number(args[++i], &limit))
            limit = 0; /* which the command will say */
    }
    size_t last = 0;
    for (shard *sh = next_asked(c, 1); sh && !all.failed; sh = next_asked(c, sh->number + 1)) {
        fc_call call = shard_call(sh);
        last = all.n;
        fc_keyspace_run(sh->keyspace, command, args, argc, &call, &all);
        if (!all.failed && all.p[last] == FC_RESP_ERROR)
            break;
    }
    found *items = all.failed ? NULL : malloc((all.n / 4 + 1) * sizeof *items); /* a key takes more bytes than that */
    if (!items) {
        out->failed = true;
    } else if (all.n && all.p[last] == FC_RESP_ERROR) {
        fc_resp_put_raw(out, all.p + last, all.n - last);
    } else {
        uint64_t n = 0;
        for (const char *p = all.p, *end = p + all.n; p < end;) {
            uint64_t count = strtoull(p + 1, NULL, 10) >> values;
            for (p = next_line(p); count--; n++) {
                fc_slice ignored;
                items[n].key = read_blob(&p, &items[n].text);
                if (values)
                    items[n].value = read_blob(&p, &ignored);
            }
        }
        qsort(items, n, sizeof *items, backwards ? downwards : upwards);
        n = n < (uint64_t)limit ? n : (uint64_t)limit;
        bool pairs = values && out->protocol == 3;
        fc_resp_put_aggregate(out, FC_RESP_ARRAY, n << (values && !pairs));
        for (uint64_t i = 0; i < n; i++) {
            if (pairs)
                fc_resp_put_aggregate(out, FC_RESP_ARRAY, 2);
            fc_resp_put_raw(out, items[i].key.p, items[i].key.n);
            if (values && items[i].value.p[1] == '-')
                fc_resp_put_null(out);
            else if (values)
                fc_resp_put_raw(out, items[i].value.p, items[i].value.n);
        }
    }
    free(items);
    fc_resp_out_free(&all);
}

/* --- writing ------------------------------------------------------------------------------------------------------ */

bool part_answered(client *c, size_t from)
{
    fc_resp_out *out = &c->s->out;
    c->part_failed |= out->n > from && out->p[from] == FC_RESP_ERROR;
    if (--c->parts) {
        out->n = from;
        return false;
    }
    if (c->part_failed) {
        out->n = from;
        PUT_ERROR(out, "UNKNOWN It was not done for all keys of this node, or nobody knows: say it again");
    }
    c->part_failed = false;
    return true;
}

static bool write_all(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t turn = c->last_turn;
    for (shard *sh = next_asked(c, 1); sh; sh = next_asked(c, sh->number + 1)) {
        if (!sh->replica.leads || !gather(c, sh, command, ITEM_PART, args, argc, levels_here(c).write))
            continue;
        c->parts++;
        c->last_turn = turn; /* one answer for all */
    }
    if (!c->parts) {
        PUT_OK(&c->s->out);
        return true;
    }
    c->last_turn = turn + 1;
    client_hold(c, HELD_ORDER);
    return true;
}

bool run_everywhere(client *c, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    if (c->unanswered) {
        client_hold(c, HELD_ORDER);
        return false;
    }
    if (command->flags & FC_COMMAND_WRITES)
        return write_all(c, command, args, argc);
    if (!strcmp(command->name, "dbsize"))
        count_keys(c);
    else if (!strcmp(command->name, "randomkey"))
        random_key(c, command, args, argc);
    else if (!strcmp(command->name, "scan"))
        scan(c, command, args, argc);
    else if (!strcmp(command->name, "keyrange"))
        join_ranges(c, command, args, argc);
    else
        join_keys(c, command, args, argc);
    return true;
}
