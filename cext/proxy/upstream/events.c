/* Collects an upstream's failures, ejections and recoveries until its owner writes them to the process log. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "internal.h"

void fc_upstream_log(fc_upstream *u, fc_upstream_event_kind kind, const char *label, const char *cause, int code)
{
    if (!u->events && !(u->events = calloc(FC_UPSTREAM_EVENTS_MAX, sizeof *u->events)))
        return;
    fc_upstream_event *event = u->events;
    for (; event < u->events + u->events_len; event++)
        if (event->kind == kind && event->cause == cause && event->code == code && strcmp(event->label, label) == 0) {
            event->count++;
            return;
        }
    if (u->events_len == FC_UPSTREAM_EVENTS_MAX) { /* The last entry stands for all that do not fit. */
        event[-1] = (fc_upstream_event){.cause = "further events were not recorded", .count = event[-1].count + 1};
        return;
    }
    u->events_len++;
    *event = (fc_upstream_event){.kind = kind, .cause = cause, .code = code, .count = 1};
    snprintf(event->label, sizeof event->label, "%s", label);
}

void fc_lease_log_failure(fc_lease *lease, const char *cause, int code)
{
    if (lease->upstream && !lease->logged)
        fc_upstream_log(lease->upstream, FC_EVENT_FAILED, lease->label, cause, code);
    lease->logged = true;
}
