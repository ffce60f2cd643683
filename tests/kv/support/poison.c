/* Preloaded into a node, this stands in for a bug: storing a string of 77,777 bytes crashes the process, or hangs it if
 * FASTCORE_POISON is "hang". */
#include <signal.h>
#include <stdlib.h>
#include <string.h>

#define POISON_ALLOCATION (77777 + 2 * sizeof(size_t))

void *__libc_realloc(void *p, size_t n);

void *realloc(void *p, size_t n)
{
    if (!p && n == POISON_ALLOCATION) {
        const char *mode = getenv("FASTCORE_POISON");
        for (volatile int hangs = mode && !strcmp(mode, "hang"); hangs;)
            ;
        signal(SIGSEGV, SIG_DFL);
        raise(SIGSEGV);
    }
    return __libc_realloc(p, n);
}
