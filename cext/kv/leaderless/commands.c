/* Which commands there are for which kind of key, and those that all kinds have. */
#include <stdio.h>
#include <strings.h>

#include "internal.h"

static const verb *const VERBS[] = {key_verbs, register_verbs, siblings_verbs, set_verbs, counter_verbs};

static const char *const KINDS[] = {
    [FC_CRDT_REGISTER] = "registers",
    [FC_CRDT_SIBLINGS] = "siblings",
    [FC_CRDT_SET] = "sets",
    [FC_CRDT_COUNTER] = "counters",
};

/* --- changes ------------------------------------------------------------------------------------------------------ */

fc_stamp take_stamp(act *t, uint32_t count)
{
    return (fc_stamp){fc_hlc_take(&t->a->clock, t->a->wall_ms, count), t->a->actor};
}

bool has_failed(act *t, int error)
{
    if (error == FC_CRDT_ERANGE)
        PUT_ERROR(t->out, "ERR increment or decrement would overflow");
    else if (error == FC_CRDT_EFULL)
        PUT_ERROR(t->out, "CONFLICT The key has as many values as it may: SIBLINGS gives them, and what to put behind "
                          "SEEN to take their place");
    else if (error == FC_CRDT_EFORMAT || error == FC_CRDT_EFUTURE)
        PUT_ERROR(t->out, "ERR what was seen is the first thing that SIBLINGS answers");
    else if (error)
        PUT_ERROR(t->out, "OOM The value would be larger than is allowed, or there is no memory: nothing was changed");
    return error;
}

/* --- of all kinds ------------------------------------------------------------------------------------------------- */

static bool exists(const act *t) { return fc_crdt_exists(t->mine, t->a->wall_ms); }

static void run_exists(act *t) { fc_resp_put_integer(t->out, exists(t)); }

static void run_del(act *t)
{
    bool there = exists(t);
    if (!there || !has_failed(t, fc_crdt_delete(t->mine, t->space->kind, take_stamp(t, 1), t->delta)))
        fc_resp_put_integer(t->out, there);
}

static void run_type(act *t)
{
    const char *type = !exists(t) ? "none" : t->space->kind == FC_CRDT_SET ? "set" : "string";
    fc_resp_put_simple(t->out, type, strlen(type));
}

/* Milliseconds that are left; -1: for ever, -2: there is no key. Only registers end. */
static int64_t left_ms(const act *t)
{
    fc_slice value;
    uint64_t until_ms = 0;
    if (!exists(t))
        return -2;
    if (t->space->kind == FC_CRDT_REGISTER)
        fc_register_read(t->mine, t->a->wall_ms, &value, &until_ms);
    return until_ms ? (int64_t)(until_ms - t->a->wall_ms) : -1;
}

static void run_ttl(act *t)
{
    int64_t left = left_ms(t);
    fc_resp_put_integer(t->out, left < 0 ? left : (left + 500) / 1000);
}

static void run_pttl(act *t) { fc_resp_put_integer(t->out, left_ms(t)); }

const verb key_verbs[] = {
    {"DEL", ALL_KINDS, WRITES_IT | SUMS, -2, run_del},
    {"UNLINK", ALL_KINDS, WRITES_IT | SUMS, -2, run_del},
    {"EXISTS", ALL_KINDS, SUMS, -2, run_exists},
    {"TYPE", ALL_KINDS, 0, 2, run_type},
    {"TTL", ALL_KINDS, 0, 2, run_ttl},
    {"PTTL", ALL_KINDS, 0, 2, run_pttl},
    {"MGET", REGISTER | SIBLINGS | COUNTER, GATHERS, -2, NULL},
    {0},
};

/* --- finding ------------------------------------------------------------------------------------------------------ */

static const verb *find(fc_slice name, fc_crdt_kind kind)
{
    for (size_t i = 0; i < FC_ARRAY_LEN(VERBS); i++)
        for (const verb *v = VERBS[i]; v->name; v++)
            if (v->kinds >> kind & 1 && fc_arg_is(name, v->name))
                return v;
    return NULL;
}

static void answer_unknown(const fc_available_space *of, fc_slice name, fc_available_answered answered, void *who)
{
    char text[1024];
    int n = snprintf(text, sizeof text, "-ERR keys that begin with '%s' are %s, which have no '%.*s' but", of->prefix,
                     KINDS[of->kind], (int)(name.n < 64 ? name.n : 64), name.p);
    for (size_t i = 0; i < FC_ARRAY_LEN(VERBS); i++)
        for (const verb *v = VERBS[i]; v->name; v++)
            if (v->kinds >> of->kind & 1)
                n += snprintf(text + n, sizeof text - (size_t)n, " %s", v->name);
    for (int i = 0; i < n; i++) /* a name may hold anything */
        text[i] = text[i] == '\r' || text[i] == '\n' ? ' ' : text[i];
    n += snprintf(text + n, sizeof text - (size_t)n, "\r\n");
    answered(who, (fc_slice){text, (size_t)n});
}

static void answer_arity(const verb *v, fc_available_answered answered, void *who)
{
    char text[128];
    int n = snprintf(text, sizeof text, "-ERR wrong number of arguments for '%s' command\r\n", v->name);
    answered(who, (fc_slice){text, (size_t)n});
}

static space *find_space(const available *a, fc_slice key)
{
    for (uint32_t i = 0; i < a->options.spaces_count; i++) {
        const char *prefix = a->options.spaces[i].prefix;
        size_t n = strlen(prefix);
        if (key.n >= n && memcmp(key.p, prefix, n) == 0)
            return &a->spaces[i];
    }
    return NULL;
}

const fc_available_space *fc_available_space_of(const fc_available *a, fc_slice key)
{
    const space *s = find_space(a, key);
    return s ? s->settings : NULL;
}

static void run(available *a, const fc_slice *args, uint32_t argc, uint8_t protocol, bool one, bool from_other,
                fc_available_answered answered, void *who)
{
    static const char NO_SPACE[] = "-CROSSSLOT A command is about available keys alone, or about others alone\r\n";
    space *of = argc > 1 ? find_space(a, args[1]) : NULL;
    const verb *v = of ? find(args[0], of->settings->kind) : NULL;
    if (from_other && (!of || of->refused))
        answered(who, (fc_slice){NOT_HERE, sizeof NOT_HERE - 1});
    else if (!of)
        answered(who, (fc_slice){NO_SPACE, sizeof NO_SPACE - 1});
    else if (!v)
        answer_unknown(of->settings, args[0], answered, who);
    else if (v->arity >= 0 ? argc != (uint32_t)v->arity : argc < (uint32_t)-v->arity)
        answer_arity(v, answered, who);
    else if (!one && (v->flags & GATHERS || (v->flags & SUMS && argc > 2)))
        several_begin(a, v, args, argc, protocol, answered, who);
    else if (v->run)
        command_begin(a, part_of(of, args[1]), v, args, argc, protocol, from_other, answered, who);
    else
        answer_arity(v, answered, who);
}

void command_one(available *a, const fc_slice *args, uint32_t argc, uint8_t protocol, bool from_other,
                 fc_available_answered answered, void *who)
{
    run(a, args, argc, protocol, true, from_other, answered, who);
}

void fc_available_command(fc_available *a, const fc_slice *args, uint32_t argc, uint8_t protocol,
                          fc_available_answered answered, void *who)
{
    a->stats.commands++;
    run(a, args, argc, protocol, false, false, answered, who);
}
