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

/* As in Redis, the error quotes the command name and the first bytes of the arguments. */
void kvs_reply_unknown(fc_resp_out *out, const fc_slice *args, uint32_t argc)
{
    char quoted[QUOTED_BYTES_MAX + 32]; /* The quotes around the last argument may exceed the maximum. */
    size_t length = 0;
    for (uint32_t i = 1; i < argc && length < QUOTED_BYTES_MAX; i++) {
        size_t room = QUOTED_BYTES_MAX - length;
        int shown = (int)(args[i].n < room ? args[i].n : room);
        length += (size_t)snprintf(quoted + length, sizeof quoted - length, "'%.*s' ", shown, args[i].p);
    }
    quoted[length] = 0;
    kvs_reply_error(out, "ERR unknown command '%.*s', with args beginning with: %s", quoted_length(args[0]), args[0].p,
                    quoted);
}

/* Returns the counter for an error code. Codes that do not fit in the table share its last element. */
static error_count *find_error_count(counts *all, const char *code, size_t length)
{
    error_count *counter = all->errors;
    const error_count *last = all->errors + COUNTED_ERRORS - 1;
    /* The elements are used in order, so the first one with a count of 0 ends the search. */
    for (; counter < last && counter->count; counter++)
        if (!memcmp(counter->code, code, length) && !counter->code[length])
            return counter;
    if (!counter->count)
        memcpy(counter->code, code, length);
    return counter;
}

/* Counts the error reply at offset `from` of server.out, by command and by its first word, the error code. `refused`
 * means that the command did not run. */
void kvs_count_error(server *s, const fc_command *command, size_t from, bool refused)
{
    s->stats.errors++;
    if (command && refused)
        count_of(&s->counts, command)->rejected++;
    else if (command)
        count_of(&s->counts, command)->failed++;

    /* An error that did not fit in the buffer will be replaced by an ERR reply. */
    const char *code = s->out.failed ? "ERR" : s->out.p + from + strlen("-");
    size_t length = strcspn(code, " \r");
    if (length >= sizeof s->counts.errors->code)
        length = sizeof s->counts.errors->code - 1;
    find_error_count(&s->counts, code, length)->count++;
    s->stats.memory_refusals += length == strlen("OOM") && !memcmp(code, "OOM", length);
}
