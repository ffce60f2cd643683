/* SLOWLOG: the last commands that took long. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

#define ARGS_KEPT 32u /* as Redis: more than these, and more bytes than these, are only counted */
#define BYTES_KEPT 128u

static bool is_secret(const fc_command *command)
{
    return !strcmp(command->name, "auth") || !strcmp(command->name, "hello");
}

static fc_slice shortened(fc_slice arg, char room[BYTES_KEPT + 40])
{
    if (arg.n <= BYTES_KEPT)
        return arg;
    memcpy(room, arg.p, BYTES_KEPT);
    int more = snprintf(room + BYTES_KEPT, 40, "... (%zu more bytes)", arg.n - BYTES_KEPT);
    return (fc_slice){room, BYTES_KEPT + (size_t)more};
}

void slow_note(client *c, const fc_command *command, const fc_slice *args, uint32_t argc, uint64_t took_us)
{
    server *s = c->s;
    if (!s->settings.slow_kept || is_secret(command))
        return;
    if (!s->slow && !(s->slow = calloc(s->settings.slow_kept, sizeof *s->slow)))
        return;
    char rooms[ARGS_KEPT][BYTES_KEPT + 40];
    fc_slice kept[ARGS_KEPT];
    uint32_t count = argc < ARGS_KEPT ? argc : ARGS_KEPT;
    for (uint32_t i = 0; i < count; i++)
        kept[i] = shortened(args[i], rooms[i]);
    if (argc > ARGS_KEPT) {
        int n = snprintf(rooms[count - 1], sizeof rooms[0], "... (%u more arguments)", argc - ARGS_KEPT + 1);
        kept[count - 1] = (fc_slice){rooms[count - 1], (size_t)n};
    }
    slow_entry *e = &s->slow[s->slow_next];
    free(e->args.p);
    *e = (slow_entry){
        .id = s->slow_id++, .at_s = server_clock(s) / 1000, .took_us = took_us, .peer = c->peer, .count = count};
    fc_grow_init(&e->args, UINT32_MAX);
    args_pack(&e->args, kept, count);
    if (c->name)
        strncpy(e->name, c->name, sizeof e->name - 1);
    s->slow_next = (s->slow_next + 1) % s->settings.slow_kept;
    s->slow_count += s->slow_count < s->settings.slow_kept;
}

void slow_clear(server *s)
{
    for (uint32_t i = 0; s->slow && i < s->settings.slow_kept; i++)
        free(s->slow[i].args.p);
    free(s->slow);
    s->slow = NULL;
    s->slow_count = s->slow_next = 0;
}

static void put_entry(fc_resp_out *out, const slow_entry *e)
{
    char where[FC_ADDR_TEXT_MAX + 8], ip[FC_ADDR_TEXT_MAX];
    fc_addr_text(&e->peer, ip);
    snprintf(where, sizeof where, "%s:%u", ip, e->peer.port);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, 6);
    fc_resp_put_integer(out, (int64_t)e->id);
    fc_resp_put_integer(out, (int64_t)e->at_s);
    fc_resp_put_integer(out, (int64_t)e->took_us);
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, e->count);
    const char *p = e->args.p, *end = p + e->args.len;
    uint32_t count = 0, n = 0;
    p = fc_get_varint32(p, end, &count);
    for (uint32_t i = 0; i < count; i++) {
        p = fc_get_varint32(p, end, &n);
        fc_resp_put_blob(out, p, n);
        p += n;
    }
    answer_text(out, where);
    answer_text(out, e->name);
}

static void slowlog(client *c, const fc_slice *args, uint32_t argc)
{
    server *s = c->s;
    int64_t count = 10;
    if (arg_is(args[1], "len") && argc == 2) {
        fc_resp_put_integer(&s->out, s->slow_count);
    } else if (arg_is(args[1], "reset") && argc == 2) {
        slow_clear(s);
        PUT_OK(&s->out);
    } else if (arg_is(args[1], "get") && argc <= 3) {
        if (argc == 3 && (!arg_number(args[2], &count) || count < -1)) {
            PUT_ERROR(&s->out, "ERR count should be greater than or equal to -1");
            return;
        }
        uint32_t wanted = count < 0 || count > s->slow_count ? s->slow_count : (uint32_t)count;
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, wanted);
        for (uint32_t i = 1; i <= wanted; i++) /* the last one first */
            put_entry(&s->out, &s->slow[(s->slow_next + s->settings.slow_kept - i) % s->settings.slow_kept]);
    } else {
        answer_no_such_form(c, args);
    }
}

const own_command slow_commands[] = {
    {.c = {.name = "slowlog",
           .arity = -2,
           .summary = "Tells of commands that took long.",
           .group = "server",
           .since = "2.2.12"},
     .run = slowlog,
     .forms = "GET [count]\nLEN\nRESET"},
    {.c = {0}},
};
