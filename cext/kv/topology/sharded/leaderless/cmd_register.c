/* String commands on last-writer-wins registers. */
#include "internal.h"

#define ALREADY_EXPIRED 2u /* An expiry time in the past. As in Redis, a non-positive TTL deletes the key. */

typedef struct register_write {
    fc_slice value;
    uint64_t until_ms; /* Expiry in Unix milliseconds, or 0 for none. */
    bool return_old;   /* Reply with the previous value (SET ... GET). */
} register_write;

static bool read_old(const command_call *call, fc_slice *value, uint64_t *until_ms)
{
    *value = (fc_slice){0};
    *until_ms = 0;
    return fc_register_read(call->local, call->a->wall_ms, value, until_ms);
}

static void put_old(command_call *call)
{
    fc_slice value;
    uint64_t until_ms;
    if (read_old(call, &value, &until_ms))
        fc_resp_put_blob(call->out, value.p, value.n);
    else
        fc_resp_put_null(call->out);
}

/* Put the write into call->delta. On failure, write an error reply and return false. */
static bool write_register(command_call *call, register_write w)
{
    /* An expiry time of 1 marks a tombstone in the stored format, so use another time in the past. */
    if (w.until_ms == 1)
        w.until_ms = ALREADY_EXPIRED;
    int error = fc_register_write(leaderless_next_stamp(call, /* count */ 1), w.value, w.until_ms, call->delta);
    return !leaderless_reply_if_error(call, error);
}

/* Parse a relative or absolute expiry into Unix milliseconds. On failure, writes an error reply and returns false. */
static bool parse_expiry(command_call *call, fc_slice text, bool seconds, bool absolute, uint64_t *until_ms)
{
    int64_t unit_ms = seconds ? 1000 : 1;
    int64_t base_ms = absolute ? 0 : (int64_t)call->a->wall_ms;
    /* A hybrid logical clock timestamp keeps 16 bits for its counter. One more bit leaves room for adding base_ms. */
    int64_t limit = (INT64_MAX >> 17) / unit_ms;
    int64_t amount;
    if (!fc_arg_number(text, &amount))
        PUT_ERROR(call->out, "ERR value is not an integer or out of range");
    else if (amount <= 0 || amount > limit)
        PUT_ERROR(call->out, "ERR invalid expire time");
    else
        *until_ms = (uint64_t)(amount * unit_ms + base_ms);
    bool has_replied_with_error = call->out->n != 0;
    return !has_replied_with_error;
}

static bool is_expiry_option(fc_slice word, bool *seconds, bool *absolute)
{
    *absolute = word.n == strlen("EXAT");
    *seconds = fc_arg_is(word, "EX") || fc_arg_is(word, "EXAT");
    return *seconds || fc_arg_is(word, "PX") || fc_arg_is(word, "PXAT");
}

/* Parse the options of SET into *w. On failure, write an error reply and return false. */
static bool read_options(command_call *call, register_write *w)
{
    bool seconds, absolute;
    bool has_expiry_option = false;
    fc_slice old_value;
    for (uint32_t i = 3; i < call->argc; i++) {
        fc_slice word = call->args[i];
        if (fc_arg_is(word, "GET")) {
            w->return_old = true;
        } else if (!has_expiry_option && fc_arg_is(word, "KEEPTTL")) {
            has_expiry_option = true;
            read_old(call, &old_value, &w->until_ms); /* Only the old expiry is used. */
        } else if (!has_expiry_option && is_expiry_option(word, &seconds, &absolute) && i + 1 < call->argc) {
            has_expiry_option = true;
            i++;
            if (!parse_expiry(call, call->args[i], seconds, absolute, &w->until_ms))
                return false;
        } else if (fc_arg_is(word, "NX") || fc_arg_is(word, "XX")) {
            PUT_ERROR(
                call->out,
                "ERR SET NX and XX are not supported for leaderless keys, because replicas accept writes concurrently");
            return false;
        } else {
            PUT_ERROR(call->out, "ERR syntax error");
            return false;
        }
    }
    return true;
}

static void run_set(command_call *call)
{
    register_write w = {.value = call->args[2]};
    if (!read_options(call, &w) || !write_register(call, w))
        return;
    if (w.return_old)
        put_old(call);
    else
        PUT_OK(call->out);
}

static void set_with_ttl(command_call *call, bool seconds)
{
    register_write w = {.value = call->args[3]};
    if (parse_expiry(call, call->args[2], seconds, false, &w.until_ms) && write_register(call, w))
        PUT_OK(call->out);
}

static void run_setex(command_call *call) { set_with_ttl(call, true); }
static void run_psetex(command_call *call) { set_with_ttl(call, false); }

/* Change the expiry, or remove it if `until_ms` is 0, by writing the current value again. The reply is 0 if the key
 * does not exist or has no expiry to remove. */
static void set_expiry(command_call *call, uint64_t until_ms)
{
    register_write w;
    uint64_t old_until_ms;
    bool exists = read_old(call, &w.value, &old_until_ms);
    bool changes = exists && (until_ms != 0 || old_until_ms != 0);
    w.until_ms = until_ms;
    if (changes && !write_register(call, w))
        return;
    fc_resp_put_integer(call->out, changes);
}

static void expire(command_call *call, bool seconds)
{
    int64_t ttl;
    uint64_t until_ms;
    if (fc_arg_number(call->args[2], &ttl) && ttl <= 0)
        set_expiry(call, ALREADY_EXPIRED);
    else if (parse_expiry(call, call->args[2], seconds, /* absolute */ false, &until_ms))
        set_expiry(call, until_ms);
}

static void run_expire(command_call *call) { expire(call, true); }
static void run_pexpire(command_call *call) { expire(call, false); }
static void run_persist(command_call *call) { set_expiry(call, 0); }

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
