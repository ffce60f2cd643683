/* Blocking file operations that run on a thread and complete on the proxy's event loop.
 *
 * An operation cannot be interrupted, so it may outlive its request. Embed it in a separate allocation that owns
 * everything that `run` uses: paths, descriptors and buffers. When the request ends first, set `owner` to NULL. `done`
 * still runs, and then only releases those resources.
 *
 * The queue is bounded by the number of requests, as long as each has a fixed number of operations in progress. */
#pragma once

#include "fc/base/pool.h"
#include "fc/proxy/proxy.h"

typedef struct proxy_file_op proxy_file_op;

struct proxy_file_op {
    fc_pool_job job;
    /* Runs on a thread. It must not use `owner`, the event loop, or the reference count of a buffer. */
    void (*run)(proxy_file_op *op);
    /* Runs on the event loop, exactly once, and never inside proxy_file_submit. It may free or resubmit `op`. */
    void (*done)(proxy_file_op *op);
    void *owner; /* The object that waits for the result, or NULL after cancellation. */
};

/* Start an operation. The threads start on first use. Returns 0, or -errno if neither callback will run. */
int proxy_file_submit(fc_proxy *proxy, proxy_file_op *op);
/* Wait for all operations, run their `done` callbacks, and stop the threads. */
void proxy_file_io_stop(fc_proxy *proxy);
