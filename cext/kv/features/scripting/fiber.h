/* A fiber is a function with a stack of its own, which can return to the event loop at any depth and continue later.
 *
 * Code on a fiber must not call Python: greenlets assume the thread's own stack. */
#pragma once

#include <stdbool.h>

typedef struct fiber fiber;

/* Creates a fiber that will run function(arg). Returns NULL if memory is exhausted. */
fiber *kvs_fiber_new(void (*function)(void *arg), void *arg);
/* Frees a fiber and its stack. REQUIRES: the fiber is not suspended inside its function. */
void kvs_fiber_free(fiber *f);
/* Calls the function, or resumes it if it is suspended. Returns true if it has returned, false if it has yielded. */
bool kvs_fiber_run(fiber *f);
/* Suspends the function until the next kvs_fiber_run. */
void kvs_fiber_yield(fiber *f);
