/* INFO commandstats and errorstats. Times are sampled with the coarse clock: the command that is running when the clock
 * ticks is charged the whole tick. Totals are therefore accurate only for slow or frequent commands. */
#include <string.h>

#include "command_stats.h"
#include "kv/admin/admin.h"
#include "reply.h"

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

void kvs_counts_clear(counts *n)
{
    for (uint32_t i = 0; i < COUNTED_COMMANDS; i++)
        free(n->commands[i].histogram);
    memset(n, 0, sizeof *n);
}

void kvs_info_commandstats(server *s, info_buffer *t)
{
    for (uint32_t i = 0; i < COUNTED_COMMANDS; i++) {
        const command_count *n = &s->counts.commands[i];
        uint64_t calls = n->received - n->rejected;
        if (n->received)
            kvs_info_append(
                t, "cmdstat_%s:calls=%llu,usec=%llu,usec_per_call=%.2f,rejected_calls=%llu,failed_calls=%llu\r\n",
                n->command->name, (unsigned long long)calls, (unsigned long long)n->took_us,
                calls ? (double)n->took_us / (double)calls : 0.0, (unsigned long long)n->rejected,
                (unsigned long long)n->failed);
    }
}

void kvs_info_errorstats(server *s, info_buffer *t)
{
    for (const error_count *e = s->counts.errors; e < s->counts.errors + COUNTED_ERRORS && e->count; e++)
        kvs_info_append(t, "errorstat_%s:count=%llu\r\n", e->code, (unsigned long long)e->count);
}
