/* Queue of calls to user-defined Python hooks.
 *
 * A route may have a request hook and a response hook. A call carries the start line and headers as text (the "head"),
 * and optionally the whole body. The proxied request is suspended until the call completes. The hook runner receives
 * calls in fc_hooks.start and must complete each exactly once with fc_hooks_complete, even if it has been
 * cancelled. A modified head is validated by the strict HTTP parser before use.
 *
 * Invariants
 *  1. A route without hooks costs one comparison.
 *  2. At most waiting.total calls exist, of which a client gets a share (fc/base/budget.h).
 *  3. The completion callback runs in the next loop iteration, never inside fc_hooks_complete.
 *
 * Thread safety: use only from the owning event loop. */
#pragma once

#include "fc/base/budget.h"
#include "fc/base/grow.h"
#include "fc/net/loop.h"

/* Maximum length of an X-Request-Id accepted from a trusted proxy. UUIDs and ULIDs fit. */
#define FC_REQUEST_ID_MAX 64

typedef struct fc_hooks fc_hooks;
typedef struct fc_hook_call fc_hook_call;

/* The bodies that a hook receives. For others it gets only the head, and the body is streamed. */
typedef enum fc_hook_bodies {
    FC_HOOK_ALL_BODIES,
    FC_HOOK_JSON_BODIES, /* Those whose Content-Type mentions JSON. */
    /* All responses but media and event streams. A body that exceeds the limit is passed as `truncated`. */
    FC_HOOK_POSSIBLE_JSON,
} fc_hook_bodies;

/* A route's hook configuration. */
typedef struct fc_route_hooks {
    /* IDs of the route's request hook and response hook; -1 if there is no such hook. */
    int32_t request, response;
    /* Maximum size in bytes of a body passed to each hook. If 0, the hook gets only the start line and headers. */
    uint32_t request_body_max, response_body_max;
    fc_hook_bodies request_bodies, response_bodies;
    bool fail_open; /* If a hook fails, forward the message unchanged instead of responding with an error. */
} fc_route_hooks;

typedef enum fc_hook_result {
    FC_HOOK_UNCHANGED,
    FC_HOOK_CHANGED, /* The hook replaced the start line and headers. If it was given the body, it replaced that too. */
    /* A request hook returned its own response, which is sent instead of forwarding the request. new_head holds the
     * status line and headers without the final empty line, and new_body the body. */
    FC_HOOK_RESPOND,
    FC_HOOK_FAILED,
} fc_hook_result;

struct fc_hook_call {
    fc_job job;
    fc_hooks *hooks;
    /* The request that waits for this hook call, or NULL once the call is cancelled. */
    void *owner;
    /* Called when the hook has finished. `call` is freed once this callback returns. */
    void (*on_complete)(fc_hook_call *call);
    int32_t function;
    bool response, has_body, submitted;
    bool truncated; /* `body` is only the start of the body. The hook must not change it. */
    fc_grow head, body;
    fc_grow subject;
    char client[FC_ADDR_TEXT_MAX];
    uint8_t client_len;
    fc_account account;
    /* The IDs that the access log has for this request. Both are NUL-terminated; the trace ID may be empty. */
    char request_id[FC_REQUEST_ID_MAX + 1], trace_id[32 + 1];
    fc_hook_result result;
    bool wrote_headers; /* The hook has set a header, perhaps to the value that it had. */
    fc_grow new_head, new_body;
};

struct fc_hooks {
    fc_loop *loop;
    fc_budget waiting;                 /* Counts the calls. The owner sets its total. */
    void (*start)(fc_hook_call *call); /* Receives each submitted call, and may complete it immediately. */
    uint64_t *calls;                   /* Optional counter of submitted calls. */
};

/* Allocate a call to the hook with ID `function`. The caller fills in call->head and up to `body_max` bytes of
 * call->body, and then calls fc_hook_submit. Returns NULL if the client has used its share or allocation fails. */
fc_hook_call *fc_hook_new(fc_hooks *hooks, void *owner, void (*on_complete)(fc_hook_call *call), int32_t function,
                          size_t body_max, fc_account client);
/* Pass a call to the hook runner, after call->head and call->body have been filled in. */
void fc_hook_submit(fc_hook_call *call);
/* Cancel a call, so that its callback does not run. */
void fc_hook_cancel(fc_hook_call *call);

/* Report a hook's result, with the HTTP `head` and `body` that it returned; both are copied. The result becomes
 * FC_HOOK_FAILED if allocation fails. */
void fc_hooks_complete(fc_hook_call *call, fc_hook_result result, fc_slice head, fc_slice body);
