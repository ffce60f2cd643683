/* Splits a multi-key command into single-key commands and combines their replies. The command is not atomic. */
#include "internal.h"

typedef struct multi_key multi_key;

typedef struct subcommand {
    multi_key *parent;
    fc_grow reply;
} subcommand;

struct multi_key {
    fc_leaderless_reply_fn on_reply;
    void *ctx;
    uint8_t protocol;
    bool sums;
    /* `count` is the number of single-key subcommands, and `left` the number that have not replied. `left` is one
     * higher while they are being started, so that it cannot reach zero early. */
    uint32_t count, left;
    subcommand all[];
};

static void put_sum(const multi_key *s, fc_resp_out *out)
{
    int64_t sum = 0;
    for (uint32_t i = 0; i < s->count; i++) /* Each reply has the form ":1\r\n", so strtoll stops at the CR. */
        sum += strtoll(s->all[i].reply.p + 1, NULL, 10);
    fc_resp_put_integer(out, sum);
}

static void put_all(const multi_key *s, fc_resp_out *out)
{
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, s->count);
    for (uint32_t i = 0; i < s->count; i++)
        fc_resp_put_raw(out, s->all[i].reply.p, s->all[i].reply.len);
}

static void finish(multi_key *s)
{
    static const char NO_MEMORY[] = "-OOM out of memory while building the reply\r\n";
    fc_slice reply = {0};
    fc_resp_out out = fc_resp_out_growing(SIZE_MAX / 4, s->protocol);
    for (uint32_t i = 0; i < s->count && !reply.p; i++)
        if (!s->all[i].reply.len)
            reply = (fc_slice){NO_MEMORY, sizeof NO_MEMORY - 1};
        else if (s->all[i].reply.p[0] == FC_RESP_ERROR)
            reply = slice_of(&s->all[i].reply);
    if (!reply.p) {
        (s->sums ? put_sum : put_all)(s, &out);
        reply = out.failed ? (fc_slice){NO_MEMORY, sizeof NO_MEMORY - 1} : (fc_slice){out.p, out.n};
    }
    s->on_reply(s->ctx, reply);
    fc_resp_out_free(&out);
    for (uint32_t i = 0; i < s->count; i++)
        fc_grow_reset(&s->all[i].reply, 0);
    free(s);
}

static void on_subcommand_reply(void *ctx, fc_slice reply)
{
    subcommand *o = ctx;
    fc_grow_init(&o->reply, SIZE_MAX / 4);
    fc_grow_add(&o->reply, reply.p, reply.n);
    if (--o->parent->left == 0)
        finish(o->parent);
}

void leaderless_multi_key_begin(leaderless *a, const command_def *v, const fc_slice *args, uint32_t argc,
                                uint8_t protocol, fc_leaderless_reply_fn on_reply, void *ctx)
{
    static const char NO_MEMORY[] = "-OOM out of memory for a multi-key command\r\n";
    bool sums = v->flags & CMD_SUM;
    uint32_t count = argc - 1;
    multi_key *s = calloc(1, sizeof *s + count * sizeof *s->all);
    if (!s) {
        on_reply(ctx, (fc_slice){NO_MEMORY, sizeof NO_MEMORY - 1});
        return;
    }
    *s = (multi_key){on_reply, ctx, protocol, sums, count, count + 1};
    for (uint32_t i = 0; i < count; i++) {
        const fc_slice sub_args[2] = {sums ? args[0] : (fc_slice){"GET", 3}, args[i + 1]};
        s->all[i].parent = s;
        leaderless_dispatch(a, sub_args, 2, protocol, false, on_subcommand_reply, &s->all[i]);
    }
    if (--s->left == 0)
        finish(s);
}
