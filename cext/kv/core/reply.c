/* Replies that many commands share. */
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "reply.h"

void kvs_reply_error(fc_resp_out *out, const char *format, ...)
{
    char text[512];
    va_list values;
    va_start(values, format);
    int n = vsnprintf(text, sizeof text, format, values);
    va_end(values);
    fc_resp_put_error(out, text, (size_t)n < sizeof text ? (size_t)n : sizeof text - 1);
}

void kvs_reply_text(fc_resp_out *out, const char *text) { fc_resp_put_blob(out, text, strlen(text)); }

/* As in Redis, the error quotes the command name and the first 128 bytes of the arguments. */
void kvs_reply_unknown(fc_resp_out *out, const fc_slice *args, uint32_t argc)
{
    char rest[160];
    size_t n = 0;
    for (uint32_t i = 1; i < argc && n < 128; i++)
        n += (size_t)snprintf(rest + n, sizeof rest - n, "'%.*s' ", (int)(args[i].n < 128 - n ? args[i].n : 128 - n),
                              args[i].p);
    rest[n] = 0;
    kvs_reply_error(out, "ERR unknown command '%.*s', with args beginning with: %s",
                    (int)(args[0].n < 128 ? args[0].n : 128), args[0].p, rest);
}

void kvs_count_error(server *s, const fc_command *command, size_t from, bool refused)
{
    /* An error that did not fit in the buffer will be replaced by an ERR reply. */
    const char *code = s->out.failed ? "ERR" : s->out.p + from + 1;
    size_t n = strcspn(code, " \r"), i = 0;
    s->stats.errors++;
    if (command)
        *(refused ? &count_of(&s->counts, command)->rejected : &count_of(&s->counts, command)->failed) += 1;
    n = n < sizeof s->counts.errors->code ? n : sizeof s->counts.errors->code - 1;
    error_count *e = s->counts.errors;
    while (i < COUNTED_ERRORS - 1 && e[i].count && (memcmp(e[i].code, code, n) || e[i].code[n]))
        i++;
    if (!e[i].count)
        memcpy(e[i].code, code, n);
    e[i].count++;
}
