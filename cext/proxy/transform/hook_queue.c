#include "fc/proxy/hook.h"

static void free_call(fc_hook_call *call)
{
    fc_budget_release(&call->hooks->waiting, call->account, 1);
    free(call->head.p);
    free(call->body.p);
    free(call->subject.p);
    free(call->new_head.p);
    free(call->new_body.p);
    free(call);
}

static void notify_owner(fc_loop *loop, fc_job *job)
{
    fc_hook_call *call = FC_CONTAINER_OF(job, fc_hook_call, job);
    if (call->owner)
        call->on_complete(call);
    free_call(call);
}

fc_hook_call *fc_hook_new(fc_hooks *hooks, void *owner, void (*on_complete)(fc_hook_call *call), int32_t function,
                          size_t body_max, fc_account client)
{
    if (!fc_budget_available(&hooks->waiting, client))
        return NULL;
    fc_hook_call *call = calloc(1, sizeof *call);
    if (!call)
        return NULL;
    call->hooks = hooks;
    call->owner = owner;
    call->on_complete = on_complete;
    call->function = function;
    fc_grow_init(&call->head, SIZE_MAX / 4);
    fc_grow_init(&call->body, body_max);
    fc_grow_init(&call->subject, SIZE_MAX / 4);
    fc_grow_init(&call->new_head, SIZE_MAX / 4);
    fc_grow_init(&call->new_body, SIZE_MAX / 4);
    call->account = client;
    fc_budget_charge(&hooks->waiting, client, 1);
    return call;
}

void fc_hook_submit(fc_hook_call *call)
{
    fc_hooks *hooks = call->hooks;
    call->submitted = true;
    if (hooks->calls)
        (*hooks->calls)++;
    hooks->start(call);
}

void fc_hook_cancel(fc_hook_call *call)
{
    if (call->submitted)
        call->owner = NULL;
    else
        free_call(call);
}

void fc_hooks_complete(fc_hook_call *call, fc_hook_result result, fc_slice head, fc_slice body)
{
    bool ok = fc_grow_add(&call->new_head, head.p, head.n) && fc_grow_add(&call->new_body, body.p, body.n);
    call->result = ok ? result : FC_HOOK_FAILED;
    call->job.done = notify_owner;
    fc_loop_post(call->hooks->loop, &call->job);
}
