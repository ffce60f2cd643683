/* A command about several keys: one about each, and an answer from all of theirs. They may be at different nodes, and
 * are not done at one moment. */
#include "internal.h"

typedef struct several several;

typedef struct one {
    several *of;
    fc_grow reply;
} one;

struct several {
    available *a;
    fc_available_answered answered;
    void *who;
    uint8_t protocol;
    bool sums;
    uint32_t count, left; /* left: and one until all have begun */
    one all[];
};

static void put_sum(const several *s, fc_resp_out *out)
{
    int64_t sum = 0;
    for (uint32_t i = 0; i < s->count; i++) /* ":1\r\n": what is no digit ends it */
        sum += strtoll(s->all[i].reply.p + 1, NULL, 10);
    fc_resp_put_integer(out, sum);
}

static void put_all(const several *s, fc_resp_out *out)
{
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, s->count);
    for (uint32_t i = 0; i < s->count; i++)
        fc_resp_put_raw(out, s->all[i].reply.p, s->all[i].reply.len);
}

static void finish(several *s)
{
    static const char NO_MEMORY[] = "-OOM no memory for this answer\r\n";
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
    s->answered(s->who, reply);
    fc_resp_out_free(&out);
    for (uint32_t i = 0; i < s->count; i++)
        fc_grow_reset(&s->all[i].reply, 0);
    free(s);
}

static void on_one(void *who, fc_slice reply)
{
    one *o = who;
    fc_grow_init(&o->reply, SIZE_MAX / 4);
    fc_grow_add(&o->reply, reply.p, reply.n);
    if (--o->of->left == 0)
        finish(o->of);
}

void several_begin(available *a, const verb *v, const fc_slice *args, uint32_t argc, uint8_t protocol,
                   fc_available_answered answered, void *who)
{
    static const char NO_MEMORY[] = "-OOM no memory for so many keys\r\n";
    bool sums = v->flags & SUMS;
    uint32_t count = argc - 1;
    several *s = calloc(1, sizeof *s + count * sizeof *s->all);
    if (!s) {
        answered(who, (fc_slice){NO_MEMORY, sizeof NO_MEMORY - 1});
        return;
    }
    *s = (several){a, answered, who, protocol, sums, count, count + 1};
    for (uint32_t i = 0; i < count; i++) {
        const fc_slice each[2] = {sums ? args[0] : (fc_slice){"GET", 3}, args[i + 1]};
        s->all[i].of = s;
        command_one(a, each, 2, protocol, false, on_one, &s->all[i]);
    }
    if (--s->left == 0)
        finish(s);
}
