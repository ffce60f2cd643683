/* Single-steps a child process with ptrace, so that tests can simulate a crash at every instruction.
 *
 * Callers skip these checks if a sandbox forbids ptrace. */
#pragma once

#include <signal.h>
#include <stdbool.h>
#include <sys/ptrace.h>
#include <sys/types.h>
#include <sys/wait.h>
#include <unistd.h>

/* Fork a child that stops just before calling act(arg). Returns its PID, or -1 if ptrace is not permitted. */
static inline pid_t step_start(void (*act)(void *), void *arg)
{
    int status;
    pid_t child = fork();
    if (child == 0) {
        if (ptrace(PTRACE_TRACEME, 0, NULL, NULL) != 0)
            _exit(99);
        raise(SIGSTOP);
        act(arg);
        _exit(0);
    }
    waitpid(child, &status, 0);
    return WIFSTOPPED(status) ? child : -1;
}

/* Execute one instruction in the child. Returns false once the child has exited. */
static inline bool step_once(pid_t child)
{
    int status;
    if (ptrace(PTRACE_SINGLESTEP, child, NULL, NULL) != 0)
        return false;
    waitpid(child, &status, 0);
    return WIFSTOPPED(status);
}

static inline void step_kill(pid_t child)
{
    kill(child, SIGKILL);
    waitpid(child, NULL, 0);
}
