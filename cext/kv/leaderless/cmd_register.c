/* Registers: strings of which the later write stays. */
#include "internal.h"

#define LONG_OVER 2u /* an end that no clock is before: Redis deletes a key that is to end now */

typedef struct written {
    fc_slice value;
    uint64_t until_ms; /* 0: for ever */
    bool tells;        /* the value before is the answer */
} written;

static bool read_old(const act *t, fc_slice *value, uint64_t *until_ms)
{
    *value = (fc_slice){0};
    *until_ms = 0;
    return fc_register_read(t->mine, t->a->wall_ms, value, until_ms);
}

static void put_old(act *t)
{
    fc_slice value;
    uint64_t until_ms;
    if (read_old(t, &value, &until_ms))
        fc_resp_put_blob(t->out, value.p, value.n);
    else
        fc_resp_put_null(t->out);
}

static bool write_it(act *t, written w)
{
    return !has_failed(t, fc_register_write(take_stamp(t, 1), w.value, w.until_ms, t->delta));
}

/* Seconds or milliseconds from now, or since 1970. */
static bool read_until(act *t, fc_slice text, bool seconds, bool absolute, uint64_t *until_ms)
{
    int64_t v, unit = seconds ? 1000 : 1, now = absolute ? 0 : (int64_t)t->a->wall_ms;
    if (!fc_arg_number(text, &v))
        PUT_ERROR(t->out, "ERR value is not an integer or out of range");
    else if (v <= 0 || v > (INT64_MAX >> 17) / unit) /* what a time (fc/kv/hlc.h) holds, with room for now */
        PUT_ERROR(t->out, "ERR invalid expire time");
    else
        *until_ms = (uint64_t)(v * unit + now);
    return t->out->n == 0;
}

static bool is_until(fc_slice word, bool *seconds, bool *absolute)
{
    *absolute = word.n == 4;
    *seconds = fc_arg_is(word, "EX") || fc_arg_is(word, "EXAT");
    return *seconds || fc_arg_is(word, "PX") || fc_arg_is(word, "PXAT");
}

static bool read_options(act *t, written *w)
{
    bool seconds, absolute, timed = false;
    fc_slice old;
    for (uint32_t i = 3; i < t->argc; i++) {
        fc_slice word = t->args[i];
        if (fc_arg_is(word, "GET")) {
            w->tells = true;
        } else if (!timed && fc_arg_is(word, "KEEPTTL")) {
            timed = true;
            read_old(t, &old, &w->until_ms);
        } else if (!timed && is_until(word, &seconds, &absolute) && i + 1 < t->argc) {
            timed = true;
            if (!read_until(t, t->args[++i], seconds, absolute, &w->until_ms))
                return false;
        } else if (fc_arg_is(word, "NX") || fc_arg_is(word, "XX")) {
            PUT_ERROR(t->out, "ERR SET has no NX and XX here: nobody knows what others write at the same time");
            return false;
        } else {
            PUT_ERROR(t->out, "ERR syntax error");
            return false;
        }
    }
    return true;
}

static void run_set(act *t)
{
    written w = {.value = t->args[2]};
    if (!read_options(t, &w) || !write_it(t, w))
        return;
    if (w.tells)
        put_old(t);
    else
        PUT_OK(t->out);
}

static void set_for(act *t, bool seconds)
{
    written w = {.value = t->args[3]};
    if (read_until(t, t->args[2], seconds, false, &w.until_ms) && write_it(t, w))
        PUT_OK(t->out);
}

static void run_setex(act *t) { set_for(t, true); }
static void run_psetex(act *t) { set_for(t, false); }

/* Another end is another write of the same value. */
static void end_at(act *t, uint64_t until_ms)
{
    written w;
    uint64_t before;
    bool changes = read_old(t, &w.value, &before) && (until_ms || before);
    w.until_ms = until_ms;
    if (!changes || write_it(t, w))
        fc_resp_put_integer(t->out, changes);
}

static void expire(act *t, bool seconds)
{
    int64_t v;
    uint64_t until_ms;
    if (fc_arg_number(t->args[2], &v) && v <= 0)
        end_at(t, LONG_OVER);
    else if (read_until(t, t->args[2], seconds, false, &until_ms))
        end_at(t, until_ms);
}

static void run_expire(act *t) { expire(t, true); }
static void run_pexpire(act *t) { expire(t, false); }
static void run_persist(act *t) { end_at(t, 0); }

const verb register_verbs[] = {
    {"GET", REGISTER, 0, 2, put_old},
    {"SET", REGISTER, WRITES_IT, -3, run_set},
    {"SETEX", REGISTER, WRITES_IT, 4, run_setex},
    {"PSETEX", REGISTER, WRITES_IT, 4, run_psetex},
    {"EXPIRE", REGISTER, WRITES_IT, 3, run_expire},
    {"PEXPIRE", REGISTER, WRITES_IT, 3, run_pexpire},
    {"PERSIST", REGISTER, WRITES_IT, 2, run_persist},
    {0},
};
