/* INFO commandstats and errorstats. Times are sampled with the coarse clock: the command that is running when the clock
 * ticks is charged the whole tick. Totals are therefore accurate only for slow or frequent commands. */
#include <stdlib.h>
#include <string.h>

#include "command_stats.h"

void kvs_counts_clear(counts *n)
{
    for (uint32_t i = 0; i < COUNTED_COMMANDS; i++)
        free(n->commands[i].histogram);
    memset(n, 0, sizeof *n);
}
