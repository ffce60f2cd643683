/* INFO commandstats and errorstats. Time is that of the coarse clock (slow.c): whoever runs when it moves on is counted
 * with all that has passed since, so that the sums are right where a command has taken long or was often said. */
#include <string.h>

#include "internal.h"

void count_error(server *s, const fc_command *command, size_t from, bool refused)
{
    const char *code = s->out.p + from + 1;
    size_t n = strcspn(code, " \r"), i = 0;
    s->stats.errors++;
    if (command)
        *(refused ? &count_of(&s->counts, command)->refused : &count_of(&s->counts, command)->failed) += 1;
    n = n < sizeof s->counts.errors->code ? n : sizeof s->counts.errors->code - 1;
    error_count *e = s->counts.errors;
    while (i < COUNTED_ERRORS - 1 && e[i].times && (memcmp(e[i].code, code, n) || e[i].code[n]))
        i++;
    if (!e[i].times)
        memcpy(e[i].code, code, n);
    e[i].times++;
}

void say_commandstats(server *s, text *t)
{
    for (uint32_t i = 0; i < COUNTED_COMMANDS; i++) {
        const command_count *n = &s->counts.commands[i];
        uint64_t calls = n->asked - n->refused;
        if (n->asked)
            text_say(t, "cmdstat_%s:calls=%llu,usec=%llu,usec_per_call=%.2f,rejected_calls=%llu,failed_calls=%llu\r\n",
                     n->command->name, (unsigned long long)calls, (unsigned long long)n->took_us,
                     calls ? (double)n->took_us / (double)calls : 0.0, (unsigned long long)n->refused,
                     (unsigned long long)n->failed);
    }
}

void say_errorstats(server *s, text *t)
{
    for (const error_count *e = s->counts.errors; e < s->counts.errors + COUNTED_ERRORS && e->times; e++)
        text_say(t, "errorstat_%s:count=%llu\r\n", e->code, (unsigned long long)e->times);
}
