#include "fiber.h"

#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <ucontext.h>

/* The stack must fit Lua's 200 nested C calls, some with an 8 KB buffer, and below them the recursion of a pattern or
 * of a JSON document. Only the pages that are used take memory. */
#define STACK_BYTES (16u << 20)
#define GUARD_BYTES (256u << 10)

#if defined(__has_feature)
#if __has_feature(address_sanitizer)
#define HAS_ASAN
#endif
#endif
#if defined(HAS_ASAN) || defined(__SANITIZE_ADDRESS__)
#include <sanitizer/common_interface_defs.h>
#else
#define __sanitizer_start_switch_fiber(saved, stack, bytes) (void)(saved)
#define __sanitizer_finish_switch_fiber(saved, stack, bytes) (void)(saved)
#endif

struct fiber {
    ucontext_t own, caller;
    void (*function)(void *arg);
    void *arg;
    char *mapping;
    bool returned;
    const void *caller_stack; /* Bounds of the caller's stack, which AddressSanitizer needs at each stack switch. */
    size_t caller_bytes;
};

/* Entry point of a fiber. Its pointer arrives in two halves, because makecontext passes only ints. */
static void fiber_main(unsigned high, unsigned low)
{
    fiber *f = (fiber *)(uintptr_t)((uint64_t)high << 32 | low);
    __sanitizer_finish_switch_fiber(NULL, &f->caller_stack, &f->caller_bytes);
    /* This function never returns. After each run it yields, so that the stack can be used for the next. */
    for (;;) {
        f->function(f->arg);
        f->returned = true;
        kvs_fiber_yield(f);
    }
}

/* Makes the stack accessible, except for the guard region below it, and sets the fiber up to start in fiber_main. */
static __attribute__((noinline)) bool prepare(fiber *f)
{
    uint64_t address = (uintptr_t)f;
    if (mprotect(f->mapping + GUARD_BYTES, STACK_BYTES, PROT_READ | PROT_WRITE) < 0 || getcontext(&f->own) < 0)
        return false;
    f->own.uc_stack = (stack_t){.ss_sp = f->mapping + GUARD_BYTES, .ss_size = STACK_BYTES};
    /* makecontext passes only ints, so the fiber's address is split into two arguments. */
    makecontext(&f->own, (void (*)(void))fiber_main, 2, (unsigned)(address >> 32), (unsigned)address);
    return true;
}

fiber *kvs_fiber_new(void (*function)(void *arg), void *arg)
{
    fiber *f = calloc(1, sizeof *f);
    if (!f)
        return NULL;
    f->function = function;
    f->arg = arg;
    f->mapping = mmap(NULL, GUARD_BYTES + STACK_BYTES, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_STACK, -1, 0);
    if (f->mapping != MAP_FAILED && prepare(f))
        return f;
    kvs_fiber_free(f);
    return NULL;
}

void kvs_fiber_free(fiber *f)
{
    if (f && f->mapping != MAP_FAILED)
        munmap(f->mapping, GUARD_BYTES + STACK_BYTES);
    free(f);
}

bool kvs_fiber_run(fiber *f)
{
    void *saved = NULL;
    f->returned = false;
    /* AddressSanitizer must be told about each change of stack. */
    __sanitizer_start_switch_fiber(&saved, f->mapping + GUARD_BYTES, STACK_BYTES);
    swapcontext(&f->caller, &f->own);
    __sanitizer_finish_switch_fiber(saved, NULL, NULL);
    return f->returned;
}

void kvs_fiber_yield(fiber *f)
{
    void *saved = NULL;
    __sanitizer_start_switch_fiber(&saved, f->caller_stack, f->caller_bytes);
    swapcontext(&f->own, &f->caller);
    __sanitizer_finish_switch_fiber(saved, &f->caller_stack, &f->caller_bytes);
}
