#include "fc/base/logstream.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include "fc/base/clock.h"
#include "fc/base/logfile.h"

/* An entry in the list of log outputs. Entries are reused but never freed, so that a signal handler can walk the
 * list. */
typedef struct output {
    struct output *next;
    fc_logfile *_Atomic log; /* NULL if the entry is unused. */
    int fd;                  /* The descriptor that was last written to. */
    int offset_key;
    dev_t device;
    ino_t inode;
} output;

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static output *_Atomic outputs;
/* Number of calls that are waiting for buffered lines to be written. No log may be freed unless it is 0. */
static _Atomic int drains;
static uint64_t *dropped_lines;
static bool reserve_capacity;
static _Atomic uint32_t burst_wait_ms = 100;
static struct sigaction previous_abort;

/* Get the identity of the output that `fd` refers to. Returns false if the descriptor is closed.
 *
 * statx is tried first because it can return cached attributes. On a network file system, fstat may block on an
 * unresponsive server. */
static bool identify(int fd, dev_t *device, ino_t *inode)
{
    struct statx cached;
    struct stat st;
    if (statx(fd, "", AT_EMPTY_PATH | AT_STATX_DONT_SYNC, STATX_INO, &cached) == 0) {
        *device = makedev(cached.stx_dev_major, cached.stx_dev_minor);
        *inode = cached.stx_ino;
    } else if (fstat(fd, &st) == 0) { /* Fall back to fstat, because old seccomp profiles forbid statx. */
        *device = st.st_dev;
        *inode = st.st_ino;
    } else {
        return false;
    }
    return true;
}

static void prune(void)
{
    for (output *o = outputs; o; o = o->next) {
        fc_logfile *log = o->log;
        dev_t device;
        ino_t inode;
        if (!log || !fc_logfile_is_idle(log) ||
            (identify(o->fd, &device, &inode) && device == o->device && inode == o->inode))
            continue;
        o->log = NULL;
        if (drains)
            o->log = log;
        else
            fc_logfile_release(log);
    }
}

/* Return an ID for the file offset that `fd` writes at, so that descriptors with a shared offset can share a log
 * buffer. Standard output and standard error are assumed to share theirs (2>&1), because containers usually forbid
 * checking with kcmp(2). */
static int offset_key(int fd)
{
    if (fcntl(fd, F_GETFL) & O_APPEND)
        return -1;
    return fd == STDERR_FILENO ? STDOUT_FILENO : fd;
}

static fc_logfile *find_log(int fd)
{
    dev_t device;
    ino_t inode;
    if (!identify(fd, &device, &inode))
        return NULL;
    output *o;
    for (o = outputs; o; o = o->next) {
        if (o->log && o->device == device && o->inode == inode &&
            (!fc_logfile_is_regular_file(o->log) || o->offset_key == offset_key(fd))) {
            o->fd = fd;
            return o->log;
        }
    }
    prune();
    for (o = outputs; o && o->log; o = o->next)
        continue;
    if (!o) {
        if (!(o = calloc(1, sizeof *o)))
            return NULL;
        o->next = outputs;
        outputs = o;
    }
    o->fd = fd;
    o->offset_key = offset_key(fd);
    o->device = device;
    o->inode = inode;
    o->log = fc_logfile_adopt(fd, FC_LOGSTREAM_BUFFER_BYTES, dropped_lines);
    if (o->log && reserve_capacity)
        fc_logfile_reserve_capacity(o->log);
    return o->log;
}

static void lock_outputs(void) { pthread_mutex_lock(&lock); }

static void unlock_outputs(void) { pthread_mutex_unlock(&lock); }

static void reset_after_fork(void)
{
    for (output *o = outputs; o; o = o->next) {
        if (o->log)
            fc_logfile_discard(o->log);
        o->log = NULL;
    }
    drains = 0;
    unlock_outputs();
}

void fc_logstream_init(uint64_t *dropped)
{
    if (!dropped_lines) {
        pthread_atfork(lock_outputs, unlock_outputs, reset_after_fork);
        atexit(fc_logstream_drain);
    }
    dropped_lines = dropped;
}

static void on_abort(int number)
{
    int saved = errno;
    fc_logstream_drain();
    sigaction(number, &previous_abort, NULL);
    /* Prevent a loop in case the previous handler chains back to this one. */
    previous_abort = (struct sigaction){.sa_handler = SIG_DFL};
    raise(number);
    errno = saved;
}

void fc_logstream_catch_abort(void)
{
    struct sigaction replaced;
    sigaction(SIGABRT, &(struct sigaction){.sa_handler = on_abort}, &replaced);
    if (replaced.sa_handler != on_abort)
        previous_abort = replaced;
}

void fc_logstream_reserve_capacity(void)
{
    lock_outputs();
    reserve_capacity = true;
    for (output *o = outputs; o; o = o->next)
        if (o->log)
            fc_logfile_reserve_capacity(o->log);
    unlock_outputs();
}

void fc_logstream_set_burst_wait(uint32_t ms) { burst_wait_ms = ms; }

void fc_logstream_write(int fd, const char *text, size_t n)
{
    lock_outputs();
    fc_logfile *log = find_log(fd);
    if (log)
        fc_logfile_write(log, text, n, burst_wait_ms);
    else
        for (size_t i = 0; i < n; i++)
            if (text[i] == '\n')
                __atomic_fetch_add(dropped_lines, 1, __ATOMIC_RELAXED);
    unlock_outputs();
}

void fc_logstream_drain_file(int fd)
{
    lock_outputs();
    fc_logfile *log = find_log(fd);
    if (log && fc_logfile_is_regular_file(log))
        fc_logfile_drain(log, fc_monotonic_ns());
    unlock_outputs();
}

bool fc_logstream_is_idle(int fd)
{
    lock_outputs();
    fc_logfile *log = find_log(fd);
    bool is_idle = !log || fc_logfile_is_idle(log);
    unlock_outputs();
    return is_idle;
}

void fc_logstream_prune(void)
{
    lock_outputs();
    prune();
    unlock_outputs();
}

void fc_logstream_drain(void)
{
    uint64_t start = fc_monotonic_ns();
    drains++;
    for (output *o = outputs; o; o = o->next) {
        fc_logfile *log = o->log;
        if (log)
            fc_logfile_drain(log, start);
    }
    drains--;
}
