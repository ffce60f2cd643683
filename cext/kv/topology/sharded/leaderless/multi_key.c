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

static void put_sum(const multi_key *multi, fc_resp_out *out)
{
    int64_t sum = 0;
    for (uint32_t i = 0; i < multi->count; i++) /* Each reply has the form ":1\r\n", so strtoll stops at the CR. */
        sum += strtoll(multi->all[i].reply.p + 1, NULL, 10);
    fc_resp_put_integer(out, sum);
}

static void put_all(const multi_key *multi, fc_resp_out *out)
{
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, multi->count);
    for (uint32_t i = 0; i < multi->count; i++)
        fc_resp_put_raw(out, multi->all[i].reply.p, multi->all[i].reply.len);
}

/* Reply with the first error of a subcommand, or else with the combined replies, and free the command. */
static void finish(multi_key *multi)
{
    static const char NO_MEMORY[] = "-OOM out of memory while building the reply\r\n";
    fc_slice reply = {0};
    fc_resp_out out = fc_resp_out_growing(SIZE_MAX / 4, multi->protocol);
    for (uint32_t i = 0; i < multi->count && !reply.p; i++) {
        const fc_grow *part = &multi->all[i].reply;
        if (!part->len) /* No reply is empty, so on_subcommand_reply had no memory to store it. */
            reply = (fc_slice){NO_MEMORY, sizeof NO_MEMORY - 1};
        else if (part->p[0] == FC_RESP_ERROR)
            reply = slice_of(part);
    }
    if (!reply.p) {
        if (multi->sums)
            put_sum(multi, &out);
        else
            put_all(multi, &out);
        reply = out.failed ? (fc_slice){NO_MEMORY, sizeof NO_MEMORY - 1} : (fc_slice){out.p, out.n};
    }
    multi->on_reply(multi->ctx, reply);
    fc_resp_out_free(&out);
    for (uint32_t i = 0; i < multi->count; i++)
        fc_grow_reset(&multi->all[i].reply, 0);
    free(multi);
}

static void on_subcommand_reply(void *ctx, fc_slice reply)
{
    subcommand *sub = ctx;
    fc_grow_init(&sub->reply, SIZE_MAX / 4);
    fc_grow_add(&sub->reply, reply.p, reply.n);
    sub->parent->left--;
    if (sub->parent->left == 0)
        finish(sub->parent);
}

/* Run a multi-key command as one subcommand per key. The last one to reply sends the combined reply. */
void leaderless_multi_key_begin(leaderless *self, const command_def *def, const fc_slice *args, uint32_t argc,
                                uint8_t protocol, fc_leaderless_reply_fn on_reply, void *ctx)
{
    static const char NO_MEMORY[] = "-OOM out of memory for a multi-key command\r\n";
    bool sums = def->flags & CMD_SUM;
    uint32_t count = argc - 1;
    multi_key *multi = calloc(1, sizeof *multi + count * sizeof *multi->all);
    if (!multi) {
        on_reply(ctx, (fc_slice){NO_MEMORY, sizeof NO_MEMORY - 1});
        return;
    }
    *multi = (multi_key){
        .on_reply = on_reply, .ctx = ctx, .protocol = protocol, .sums = sums, .count = count, .left = count + 1};
    /* `left` has one extra count, so that subcommands that reply at once cannot finish the command during the loop. */
    for (uint32_t i = 0; i < count; i++) {
        /* A command such as DEL runs itself for each key, whereas MGET runs GET. */
        const fc_slice sub_args[2] = {sums ? args[0] : (fc_slice){"GET", 3}, args[i + 1]};
        multi->all[i].parent = multi;
        leaderless_dispatch(self, sub_args, 2, protocol, /* forwarded */ false, on_subcommand_reply, &multi->all[i]);
    }
    multi->left--;
    if (multi->left == 0)
        finish(multi);
}
