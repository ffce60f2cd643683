/* String commands on last-writer-wins registers. */
#include "internal.h"

#define ALREADY_EXPIRED 2u /* An expiry time in the past. As in Redis, a non-positive TTL deletes the key. */

typedef struct register_write {
    fc_slice value;
    uint64_t until_ms; /* Expiry in Unix milliseconds, or 0 for none. */
    bool return_old;   /* Reply with the previous value (SET ... GET). */
} register_write;

static bool read_old(const command_call *t, fc_slice *value, uint64_t *until_ms)
{
    *value = (fc_slice){0};
    *until_ms = 0;
    return fc_register_read(t->local, t->a->wall_ms, value, until_ms);
}

static void put_old(command_call *t)
{
    fc_slice value;
    uint64_t until_ms;
    if (read_old(t, &value, &until_ms))
        fc_resp_put_blob(t->out, value.p, value.n);
    else
        fc_resp_put_null(t->out);
}

static bool write_register(command_call *t, register_write w)
{
    /* An expiry time of 1 marks a tombstone in the stored format, so use another time in the past. */
    if (w.until_ms == 1)
        w.until_ms = ALREADY_EXPIRED;
    return !leaderless_reply_if_error(t, fc_register_write(leaderless_next_stamp(t, 1), w.value, w.until_ms, t->delta));
}

/* Parse a relative or absolute expiry into Unix milliseconds. On failure, writes an error reply and returns false. */
static bool parse_expiry(command_call *t, fc_slice text, bool seconds, bool absolute, uint64_t *until_ms)
{
    int64_t v, unit = seconds ? 1000 : 1, now = absolute ? 0 : (int64_t)t->a->wall_ms;
    if (!fc_arg_number(text, &v))
        PUT_ERROR(t->out, "ERR value is not an integer or out of range");
    else if (v <= 0 || v > (INT64_MAX >> 17) / unit)
        /* Reject expiry times that would overflow a hybrid logical clock timestamp. */
        PUT_ERROR(t->out, "ERR invalid expire time");
    else
        *until_ms = (uint64_t)(v * unit + now);
    return t->out->n == 0;
}

static bool is_expiry_option(fc_slice word, bool *seconds, bool *absolute)
{
    *absolute = word.n == 4;
    *seconds = fc_arg_is(word, "EX") || fc_arg_is(word, "EXAT");
    return *seconds || fc_arg_is(word, "PX") || fc_arg_is(word, "PXAT");
}

static bool read_options(command_call *t, register_write *w)
{
    bool seconds, absolute, timed = false;
    fc_slice old;
    for (uint32_t i = 3; i < t->argc; i++) {
        fc_slice word = t->args[i];
        if (fc_arg_is(word, "GET")) {
            w->return_old = true;
        } else if (!timed && fc_arg_is(word, "KEEPTTL")) {
            timed = true;
            read_old(t, &old, &w->until_ms);
        } else if (!timed && is_expiry_option(word, &seconds, &absolute) && i + 1 < t->argc) {
            timed = true;
            if (!parse_expiry(t, t->args[++i], seconds, absolute, &w->until_ms))
                return false;
        } else if (fc_arg_is(word, "NX") || fc_arg_is(word, "XX")) {
            PUT_ERROR(
                t->out,
                "ERR SET NX and XX are not supported for leaderless keys, because replicas accept writes concurrently");
            return false;
        } else {
            PUT_ERROR(t->out, "ERR syntax error");
            return false;
        }
    }
    return true;
}

static void run_set(command_call *t)
{
    register_write w = {.value = t->args[2]};
    if (!read_options(t, &w) || !write_register(t, w))
        return;
    if (w.return_old)
        put_old(t);
    else
        PUT_OK(t->out);
}

static void set_with_ttl(command_call *t, bool seconds)
{
    register_write w = {.value = t->args[3]};
    if (parse_expiry(t, t->args[2], seconds, false, &w.until_ms) && write_register(t, w))
        PUT_OK(t->out);
}

static void run_setex(command_call *t) { set_with_ttl(t, true); }
static void run_psetex(command_call *t) { set_with_ttl(t, false); }

/* Change the expiry by writing the current value again. */
static void set_expiry(command_call *t, uint64_t until_ms)
{
    register_write w;
    uint64_t before;
    bool changes = read_old(t, &w.value, &before) && (until_ms || before);
    w.until_ms = until_ms;
    if (!changes || write_register(t, w))
        fc_resp_put_integer(t->out, changes);
}

static void expire(command_call *t, bool seconds)
{
    int64_t v;
    uint64_t until_ms;
    if (fc_arg_number(t->args[2], &v) && v <= 0)
        set_expiry(t, ALREADY_EXPIRED);
    else if (parse_expiry(t, t->args[2], seconds, false, &until_ms))
        set_expiry(t, until_ms);
}

static void run_expire(command_call *t) { expire(t, true); }
static void run_pexpire(command_call *t) { expire(t, false); }
static void run_persist(command_call *t) { set_expiry(t, 0); }

const command_def leaderless_register_commands[] = {
    {"GET", REGISTER, 0, 2, put_old},
    {"SET", REGISTER, CMD_WRITE, -3, run_set},
    {"SETEX", REGISTER, CMD_WRITE, 4, run_setex},
    {"PSETEX", REGISTER, CMD_WRITE, 4, run_psetex},
    {"EXPIRE", REGISTER, CMD_WRITE, 3, run_expire},
    {"PEXPIRE", REGISTER, CMD_WRITE, 3, run_pexpire},
    {"PERSIST", REGISTER, CMD_WRITE, 2, run_persist},
    {0},
};
