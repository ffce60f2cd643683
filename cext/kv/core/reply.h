/* Helpers with which commands parse arguments and write replies. */
#pragma once

#include "fc/kv/args.h"
#include "server.h"

#define PUT_RAW(out, literal) fc_resp_put_raw((out), (literal), sizeof(literal) - 1)
#define PUT_ERROR(out, literal) fc_resp_put_error((out), (literal), sizeof(literal) - 1)
#define PUT_OK(out) PUT_RAW((out), "+OK\r\n")
#define PUT_TEXT(out, literal) fc_resp_put_blob((out), (literal), sizeof(literal) - 1)

#define QUOTED_BYTES_MAX 128u

/* Returns how much of a client's argument an error may quote, for the format `%.*s`. */
static inline int quoted_length(fc_slice argument)
{
    return (int)(argument.n < QUOTED_BYTES_MAX ? argument.n : QUOTED_BYTES_MAX);
}
/* Returns whether `out` starts with an OOM error. */
static inline bool is_oom_error(const fc_resp_out *out) { return out->n >= 4 && memcmp(out->p, "-OOM", 4) == 0; }
void kvs_reply_error(fc_resp_out *out, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* Replies that the command is unknown. */
void kvs_reply_unknown(fc_resp_out *out, const fc_slice *args, uint32_t argc);
void kvs_reply_text(fc_resp_out *out, const char *text);
static inline bool arg_is(fc_slice text, const char *word) { return fc_arg_is(text, word); }
static inline bool arg_number(fc_slice text, int64_t *v) { return fc_arg_number(text, v); }

/* These functions write one name and value of a map reply. */
static inline void put_text_field(fc_resp_out *out, const char *name, const char *value)
{
    kvs_reply_text(out, name);
    kvs_reply_text(out, value);
}
static inline void put_integer_field(fc_resp_out *out, const char *name, int64_t value)
{
    kvs_reply_text(out, name);
    fc_resp_put_integer(out, value);
}

/* Counts the error reply at offset `from` of server.out. `refused` means that the command did not run. `command` is
 * NULL if it is unknown. */
void kvs_count_error(server *s, const fc_command *command, size_t from, bool refused);

/* Updates the error statistics if the reply at offset `from` of server.out is an error. */
static inline void count_if_error(server *s, const fc_command *command, size_t from)
{
    if (s->out.n > from && FC_UNLIKELY(s->out.p[from] == FC_RESP_ERROR))
        kvs_count_error(s, command, from, false);
}
