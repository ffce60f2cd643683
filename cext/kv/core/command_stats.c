/* INFO commandstats and errorstats. Times are sampled with the coarse clock: the command that is running when the clock
 * ticks is charged the whole tick. Totals are therefore accurate only for slow or frequent commands. */
#include <string.h>

#include "command_stats.h"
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
