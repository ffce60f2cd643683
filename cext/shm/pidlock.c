#include "fc/shm/pidlock.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "fc/base/clock.h"

/* These are cached, because a system call costs more than most critical sections. */
static __thread uint32_t own_pid, own_tid;

static void forget_ids(void) { own_pid = own_tid = 0; }
__attribute__((constructor)) static void watch_forks(void) { pthread_atfork(NULL, NULL, forget_ids); }

uint32_t fc_thread_id(void) { return own_tid ? own_tid : (own_tid = (uint32_t)gettid()); }

bool fc_pid_alive(uint32_t pid)
{
    if (pid == 0 || pid > INT32_MAX)
        return false;
    if (kill((pid_t)pid, 0) != 0)
        return errno != ESRCH;
    char path[32], stat[128];
    snprintf(path, sizeof path, "/proc/%u/stat", pid);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    /* A missing file means that the process has just exited, provided that /proc is mounted. After any other error,
     * assume that it is alive. */
    if (fd < 0)
        return errno != ENOENT || access("/proc/self", F_OK) != 0;
    ssize_t n = read(fd, stat, sizeof stat - 1);
    close(fd);
    if (n <= 0)
        return n < 0 && errno != ESRCH;
    stat[n] = 0;
    /* Find the process state in /proc/PID/stat, which reads "pid (name) state ...". Search for the last ')', because
     * the name (at most 16 bytes) may contain one too. */
    const char *state = strrchr(stat, ')');
    return !state || state[1] == 0 || (state[2] != 'Z' && state[2] != 'X');
}

uint32_t fc_pidlock_acquire(fc_pidlock *lock, uint64_t wait_ns)
{
    uint32_t self = own_pid ? own_pid : (own_pid = (uint32_t)getpid());
    uint64_t deadline = 0;
    for (unsigned spins = 0;; spins++) {
        uint32_t owner = 0;
        if (__atomic_compare_exchange_n(&lock->owner, &owner, self, false, __ATOMIC_ACQUIRE, __ATOMIC_RELAXED) ||
            owner == self)
            return 0;
        if (spins % 64 == 63) {
            if (!fc_pid_alive(owner) &&
                __atomic_compare_exchange_n(&lock->owner, &owner, self, false, __ATOMIC_ACQUIRE, __ATOMIC_RELAXED))
                return 0;
            uint64_t now = fc_monotonic_ns();
            if (deadline == 0)
                deadline = now + wait_ns;
            else if (now >= deadline && owner)
                /* Timed out: return the PID that holds the lock. `owner` must be nonzero here, because 0 would tell the
                 * caller that it has acquired the lock. */
                return owner;
        }
        sched_yield();
    }
}

void fc_pidlock_release(fc_pidlock *lock) { __atomic_store_n(&lock->owner, 0, __ATOMIC_RELEASE); }

bool fc_pidlock_release_dead(fc_pidlock *lock, uint32_t pid)
{
    return pid != 0 && __atomic_compare_exchange_n(&lock->owner, &pid, 0, false, __ATOMIC_ACQ_REL, __ATOMIC_RELAXED);
}
