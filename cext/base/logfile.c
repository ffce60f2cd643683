#include "fc/base/logfile.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#include "fc/base/clock.h"
#include "fc/base/logline.h"
#include "fc/base/thread.h"

/* How long a log from fc_logfile_open collects lines before writing them. This is long enough to produce large writes
 * under load, and short enough for following the file with tail -f. */
#define GATHER_MS 100
#define HANDOFF_MS 10    /* The longest that fc_logfile_write waits for the writer thread. */
#define RETRY_MS 64      /* The longest pause between attempts to write to a full output. */
#define STALLED_MS 1000  /* An output that has accepted nothing for this long is stalled. */
#define DRAIN_MIN_MS 100 /* fc_logfile_drain waits at least this long, even for a stalled output. */
/* Once fc_logfile_drain has waited this long, only the last TAIL_BYTES of each buffer are written, so that the newest
 * lines can reach the output before the wait times out. */
#define DRAIN_SKIP_MS 4000
#define DRAIN_MAX_MS 5000
#define TAIL_BYTES (8 * 1024)
#define NOTICE_MAX 256 /* Space after each buffer for the line that reports drops. */
#define SHARED_PIPE_BYTES (256 * 1024)
/* Maximum bytes per write to a pipe or socket that other processes also log to. A longer write could fill its kernel
 * buffer and block them. */
#define SHARED_WRITE_MAX (16 * 1024)

struct fc_logfile {
    pthread_t thread;
    pthread_mutex_t lock;
    /* `ready` wakes the writer thread. `idle` is signaled when it finishes writing or swaps the buffers. */
    pthread_cond_t ready, idle;
    char *path; /* File path, or NULL for a log from fc_logfile_adopt. */
    int fd;
    _Atomic mode_t type;
    bool nonblocking; /* Writes to `fd` never block. */
    _Atomic bool reserve_capacity;
    char *filling, *writing;
    size_t used, size;
    bool has_thread, closing, detached;
    bool torn; /* A failed write left an incomplete line in the output. Accessed only by the thread that is writing. */
    /* The writer thread has lines to write. No other thread writes to `fd` until it clears this flag. */
    _Atomic bool pending;
    /* Set when fc_logfile_drain is about to time out. Older buffered lines are then dropped in favor of the newest. */
    _Atomic bool skip_to_tail;
    /* Last time that the output accepted data or the idle writer thread got work. Used to detect a stalled output. */
    _Atomic uint64_t progress_ns;
    uint64_t busy_since_ns; /* Time at which the writer thread was last woken or started on a new buffer. */
    uint64_t next_handoff_ns;
    uint64_t unreported, *dropped;
    fc_logfile_stats stats;
};

static struct timespec after_ms(uint64_t ms) { return fc_deadline_after(ms * FC_NS_PER_MS); }

static void count_dropped(fc_logfile *log, uint64_t *counter, uint64_t lines)
{
    *counter += lines;
    if (log->dropped) {
        log->unreported += lines;
        __atomic_fetch_add(log->dropped, lines, __ATOMIC_RELAXED);
    }
}

static uint64_t count_lines(const char *p, size_t n)
{
    uint64_t lines = n && p[n - 1] != '\n';
    for (size_t i = 0; i < n; i++)
        lines += p[i] == '\n';
    return lines;
}

/* --- output --- */

static bool reserves_capacity(const fc_logfile *log)
{
    return log->reserve_capacity && (S_ISFIFO(log->type) || S_ISSOCK(log->type));
}

/* Return whether a write would leave enough of a shared pipe's or socket's buffer free for other processes. Writes are
 * allowed while the buffer is at most a quarter full; for a socket, poll() applies that limit itself. */
static bool has_capacity(const fc_logfile *log)
{
    if (!reserves_capacity(log))
        return true;
    struct pollfd output = {.fd = log->fd, .events = POLLOUT};
    if (poll(&output, 1, 0) == 0)
        return false;
    int queued;
    return S_ISSOCK(log->type) || (output.revents & POLLERR) || ioctl(log->fd, FIONREAD, &queued) < 0 ||
           queued < fcntl(log->fd, F_GETPIPE_SZ) / 4;
}

/* Return the length of the next write: whole lines of at most PIPE_BUF bytes, which are atomic (pipe(7)), or else one
 * longer line. */
static size_t next_piece(const fc_logfile *log, const char *p, size_t n)
{
    if (n <= PIPE_BUF || S_ISREG(log->type))
        return n;
    const char *end = memrchr(p, '\n', PIPE_BUF);
    if (!end)
        end = memchr(p, '\n', n);
    return end ? (size_t)(end - p) + 1 : n;
}

static ssize_t write_some(const fc_logfile *log, const char *p, size_t n)
{
    if (n > SHARED_WRITE_MAX && reserves_capacity(log))
        n = SHARED_WRITE_MAX;
    return S_ISSOCK(log->type) ? send(log->fd, p, n, MSG_DONTWAIT | MSG_NOSIGNAL) : write(log->fd, p, n);
}

/* Return how many bytes at the start of p[0..n) to skip so that about TAIL_BYTES remain, without splitting a line. The
 * skipped lines are counted as dropped. */
static size_t drop_before_tail(fc_logfile *log, const char *p, size_t n)
{
    const char *end = n > TAIL_BYTES ? memrchr(p, '\n', n - TAIL_BYTES) : NULL;
    if (!end)
        return 0;
    size_t length = (size_t)(end - p) + 1;
    uint64_t lines = count_lines(p, length);
    pthread_mutex_lock(&log->lock);
    count_dropped(log, &log->stats.dropped_full, lines);
    pthread_mutex_unlock(&log->lock);
    return length;
}

/* Write everything, waiting as long as necessary. Returns 0 or an errno, and sets `*done` to the bytes consumed. */
static int write_all(fc_logfile *log, const char *p, size_t n, size_t *done)
{
    int pause_ms = 1;
    for (*done = 0; *done < n;) {
        if (log->skip_to_tail && *done && p[*done - 1] == '\n')
            *done += drop_before_tail(log, p + *done, n - *done);
        if (!has_capacity(log)) {
            poll(NULL, 0, pause_ms);
            pause_ms = pause_ms < RETRY_MS ? 2 * pause_ms : RETRY_MS;
            continue;
        }
        ssize_t written = write_some(log, p + *done, next_piece(log, p + *done, n - *done));
        if (written > 0) {
            *done += (size_t)written;
            log->progress_ns = fc_monotonic_ns();
            pause_ms = 1;
        } else if (written == 0) {
            return EIO;
        } else if (errno == EAGAIN) {
            poll(&(struct pollfd){.fd = log->fd, .events = POLLOUT}, 1, RETRY_MS);
        } else if (errno != EINTR) {
            return errno;
        }
    }
    return 0;
}

/* Writer thread */

/* Swap the buffers and write the filled one. The lock is held on entry and on return, but not during the write. */
static void write_buffer(fc_logfile *log)
{
    char *block = log->filling;
    size_t n = log->used, notice = 0, done = 0;
    uint64_t reported = log->unreported;
    log->filling = log->writing;
    log->writing = block;
    log->used = 0;
    log->busy_since_ns = fc_monotonic_ns();
    pthread_cond_broadcast(&log->idle);
    pthread_mutex_unlock(&log->lock);
    if (reported) {
        char message[112];
        snprintf(message, sizeof message, "dropped %" PRIu64 " log lines of process %d: the output did not accept them",
                 reported, (int)getpid());
        if (n && block[n - 1] != '\n')
            block[n + notice++] = '\n';
        notice += fc_logline_format(block + n + notice, NOTICE_MAX - notice, "WARNING", message);
    }
    int error = log->torn ? write_all(log, "\n", 1, &done) : 0;
    if (!error) {
        error = write_all(log, block, n + notice, &done);
        log->torn = error && done && block[done - 1] != '\n';
    }
    uint64_t lost = done < n ? count_lines(block + done, n - done) : 0;
    pthread_mutex_lock(&log->lock);
    log->stats.last_errno = error;
    if (error)
        count_dropped(log, &log->stats.dropped_error, lost);
    else
        log->unreported -= reported;
    log->pending = log->used || (log->unreported && !error);
    pthread_cond_broadcast(&log->idle);
}

static void destroy(fc_logfile *log)
{
    pthread_cond_destroy(&log->ready);
    pthread_cond_destroy(&log->idle);
    pthread_mutex_destroy(&log->lock);
    fc_logfile_discard(log);
}

static void *run_writer(void *arg)
{
    fc_logfile *log = arg;
    pthread_mutex_lock(&log->lock);
    for (;;) {
        while (!log->pending && !log->closing)
            pthread_cond_wait(&log->ready, &log->lock);
        if (!log->pending)
            break;
        struct timespec until = after_ms(GATHER_MS);
        while (log->path && log->used < log->size / 2 && !log->closing)
            if (pthread_cond_timedwait(&log->ready, &log->lock, &until) == ETIMEDOUT)
                break;
        write_buffer(log);
    }
    bool detached = log->detached;
    pthread_mutex_unlock(&log->lock);
    if (detached)
        destroy(log);
    return NULL;
}

static int start_thread(fc_logfile *log)
{
    int error = -fc_thread_start(&log->thread, run_writer, log);
    log->has_thread = !error;
    return error;
}

static void wake_thread(fc_logfile *log)
{
    if (log->pending)
        return;
    log->progress_ns = log->busy_since_ns = fc_monotonic_ns();
    log->pending = true;
    pthread_cond_signal(&log->ready);
}

/* --- opening and closing --- */

static mode_t file_type(int fd)
{
    struct stat st;
    return fstat(fd, &st) == 0 ? st.st_mode & S_IFMT : 0;
}

/* Create a log that takes ownership of `fd`. Returns NULL if `fd` is negative or allocation fails. */
static fc_logfile *create(int fd, size_t buffer_bytes)
{
    if (fd < 0)
        return NULL;
    fc_logfile *log = calloc(1, sizeof *log);
    if (!log) {
        close(fd);
        return NULL;
    }
    log->fd = fd;
    log->type = file_type(fd);
    log->size = buffer_bytes;
    log->filling = malloc(buffer_bytes + NOTICE_MAX);
    log->writing = malloc(buffer_bytes + NOTICE_MAX);
    if (!log->filling || !log->writing) {
        fc_logfile_discard(log);
        return NULL;
    }
    pthread_mutex_init(&log->lock, NULL);
    fc_cond_init_monotonic(&log->ready);
    fc_cond_init_monotonic(&log->idle);
    return log;
}

static int open_path(const char *path)
{
    if (strcmp(path, "-") == 0)
        return fcntl(STDOUT_FILENO, F_DUPFD_CLOEXEC, 0);
    int flags = O_APPEND | O_CREAT | O_NONBLOCK | O_CLOEXEC;
    int fd = open(path, O_WRONLY | flags, 0640);
    /* A FIFO without a reader can still be opened with O_RDWR (fifo(7)). It then behaves like a stalled output. */
    return fd < 0 && errno == ENXIO ? open(path, O_RDWR | flags, 0640) : fd;
}

fc_logfile *fc_logfile_open(const char *path, size_t buffer_bytes)
{
    fc_logfile *log = create(open_path(path), buffer_bytes);
    if (!log)
        return NULL;
    log->path = strdup(path);
    int error = log->path ? start_thread(log) : ENOMEM;
    if (!error)
        return log;
    destroy(log);
    errno = error;
    return NULL;
}

/* Return a non-blocking open file description of our own for a pipe or terminal, or -1. This fails without /proc, or if
 * another user owns the pipe. */
static int reopen_nonblocking(int fd)
{
    unsigned number;
    /* Exclude pty masters, because reopening one would create a new pty. */
    bool is_terminal = isatty(fd) && ioctl(fd, TIOCGPTN, &number) < 0;
    if (!is_terminal && !S_ISFIFO(file_type(fd)))
        return -1;
    char path[32];
    snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
    return open(path, O_WRONLY | O_NONBLOCK | O_NOCTTY | O_CLOEXEC);
}

fc_logfile *fc_logfile_adopt(int fd, size_t buffer_bytes, uint64_t *dropped)
{
    int reopened = reopen_nonblocking(fd);
    fc_logfile *log = create(reopened >= 0 ? reopened : fcntl(fd, F_DUPFD_CLOEXEC, 0), buffer_bytes);
    if (log) {
        log->dropped = dropped;
        /* A character device other than a terminal, such as /dev/null, is assumed not to block. */
        log->nonblocking = reopened >= 0 || S_ISSOCK(log->type) || (S_ISCHR(log->type) && !isatty(fd));
    }
    return log;
}

void fc_logfile_reserve_capacity(fc_logfile *log)
{
    if (S_ISFIFO(log->type) && fcntl(log->fd, F_GETPIPE_SZ) < SHARED_PIPE_BYTES)
        /* If the pipe cannot be enlarged, less space is reserved for other processes. */
        fcntl(log->fd, F_SETPIPE_SZ, SHARED_PIPE_BYTES);
    log->reserve_capacity = true;
}

int fc_logfile_reopen(fc_logfile *log)
{
    int fd = open_path(log->path);
    if (fd < 0)
        return -errno;
    /* dup3 keeps the descriptor number valid. If the writer thread is inside write(), it finishes that write on the old
     * file. */
    int rc = dup3(fd, log->fd, O_CLOEXEC) < 0 ? -errno : 0;
    log->type = file_type(log->fd);
    close(fd);
    return rc;
}

void fc_logfile_drain(fc_logfile *log, uint64_t since_ns)
{
    while (log->pending) {
        uint64_t progress = log->progress_ns, now = fc_monotonic_ns();
        uint64_t waited_ms = (now - since_ns) / FC_NS_PER_MS;
        if (waited_ms >= DRAIN_MAX_MS || (waited_ms >= DRAIN_MIN_MS && now - progress >= STALLED_MS * FC_NS_PER_MS))
            break;
        if (waited_ms >= DRAIN_SKIP_MS)
            log->skip_to_tail = true;
        poll(NULL, 0, 1);
    }
    log->skip_to_tail = false;
}

static void begin_closing(fc_logfile *log)
{
    pthread_mutex_lock(&log->lock);
    log->closing = true;
    pthread_cond_signal(&log->ready);
    pthread_mutex_unlock(&log->lock);
}

void fc_logfile_close(fc_logfile *log)
{
    if (!log)
        return;
    begin_closing(log);
    fc_logfile_drain(log, fc_monotonic_ns());
    fc_logfile_release(log);
}

void fc_logfile_release(fc_logfile *log)
{
    if (!log)
        return;
    begin_closing(log);
    pthread_mutex_lock(&log->lock);
    bool detached = log->detached = log->has_thread && log->pending;
    if (detached)
        pthread_detach(log->thread);
    pthread_mutex_unlock(&log->lock);
    if (detached)
        return;
    if (log->has_thread)
        pthread_join(log->thread, NULL);
    destroy(log);
}

void fc_logfile_discard(fc_logfile *log)
{
    close(log->fd);
    free(log->filling);
    free(log->writing);
    free(log->path);
    free(log);
}

/* --- writing --- */

static bool append(fc_logfile *log, const char *line, size_t n)
{
    if (n > log->size - log->used) {
        count_dropped(log, &log->stats.dropped_full, 1);
        return false;
    }
    memcpy(log->filling + log->used, line, n);
    log->used += n;
    log->stats.lines++;
    return true;
}

/* Drop the oldest buffered lines until `n` more bytes fit. Newer lines are preferred because they are more likely to
 * explain a crash. The very first line is kept, because part of it may already have been written. */
static void evict_oldest(fc_logfile *log, size_t n)
{
    if (n <= log->size - log->used)
        return;
    char *end = log->filling + log->used, *from = memchr(log->filling, '\n', log->used);
    if (!from || n > log->size - (size_t)(++from - log->filling))
        return;
    size_t wanted = n + log->size / 16; /* Drop more than needed, so that the buffer's contents are moved less often. */
    char *newline = wanted < (size_t)(end - from) ? memchr(from + wanted, '\n', (size_t)(end - from) - wanted) : NULL;
    char *to = newline ? newline + 1 : end;
    count_dropped(log, &log->stats.dropped_full, count_lines(from, (size_t)(to - from)));
    memmove(from, to, (size_t)(end - to));
    log->used -= (size_t)(to - from);
}

bool fc_logfile_put(fc_logfile *log, const char *line, size_t n)
{
    pthread_mutex_lock(&log->lock);
    bool was_low = log->used < log->size / 2;
    bool fits = append(log, line, n);
    if (fits)
        wake_thread(log);
    /* The buffer is now half full, so the writer thread should stop waiting for more lines. */
    if (was_low && log->used >= log->size / 2)
        pthread_cond_signal(&log->ready);
    pthread_mutex_unlock(&log->lock);
    return fits;
}

/* Write as much as the output accepts without blocking, and return the number of bytes written. Errors are ignored
 * here, because the writer thread retries the remaining bytes and reports any failure. */
static size_t write_directly(fc_logfile *log, const char *text, size_t n)
{
    size_t done = 0;
    while (done < n && has_capacity(log)) {
        size_t piece = next_piece(log, text + done, n - done);
        if (piece > log->size) /* After a partial write, the rest of the line must fit in the buffer. */
            break;
        ssize_t written = write_some(log, text + done, piece);
        if (written <= 0)
            break;
        done += (size_t)written;
    }
    return done;
}

/* Wait briefly for the writer thread, so that a crash right after the call loses no lines. If the output is slow, the
 * caller spends at most a tenth of its time waiting. */
static void await_handoff(fc_logfile *log)
{
    uint64_t start = fc_monotonic_ns();
    if (start < log->next_handoff_ns)
        return;
    struct timespec until = after_ms(HANDOFF_MS);
    while (log->pending && pthread_cond_timedwait(&log->idle, &log->lock, &until) != ETIMEDOUT)
        continue;
    uint64_t waited = fc_monotonic_ns() - start;
    if (waited > FC_NS_PER_MS)
        log->next_handoff_ns = start + 10 * waited;
}

/* Wait for `n` bytes of free space in the buffer. The timeout `wait_ms` counts from when the writer thread started its
 * current write, so a stalled output delays logging once instead of on every call. */
static void await_capacity(fc_logfile *log, size_t n, uint32_t wait_ms)
{
    while (n > log->size - log->used && n <= log->size && log->has_thread) {
        uint64_t busy_ms = (fc_monotonic_ns() - log->busy_since_ns) / FC_NS_PER_MS;
        if (busy_ms >= wait_ms)
            return;
        struct timespec until = after_ms(wait_ms - busy_ms);
        pthread_cond_timedwait(&log->idle, &log->lock, &until);
    }
}

void fc_logfile_write(fc_logfile *log, const char *text, size_t n, uint32_t burst_wait_ms)
{
    pthread_mutex_lock(&log->lock);
    bool was_idle = !log->pending;
    size_t done = was_idle && log->nonblocking && !log->unreported ? write_directly(log, text, n) : 0;
    if (done < n) {
        if (!log->has_thread)
            start_thread(log);
        while (done < n) {
            const char *end = memchr(text + done, '\n', n - done);
            size_t length = end ? (size_t)(end - text) + 1 - done : n - done;
            await_capacity(log, length, burst_wait_ms);
            evict_oldest(log, length);
            append(log, text + done, length);
            wake_thread(log);
            done += length;
        }
        /* If the writer thread could not start and the output is a regular file, write from the calling thread. The
         * system is probably out of memory or threads, and these lines may say why. The next call tries to start the
         * thread again. */
        if (!log->has_thread && S_ISREG(log->type))
            write_buffer(log);
        if (was_idle && !log->nonblocking)
            await_handoff(log);
    }
    pthread_mutex_unlock(&log->lock);
}

bool fc_logfile_is_regular_file(const fc_logfile *log) { return S_ISREG(log->type); }

bool fc_logfile_is_idle(const fc_logfile *log) { return !log->pending; }

fc_logfile_stats fc_logfile_get_stats(fc_logfile *log)
{
    pthread_mutex_lock(&log->lock);
    fc_logfile_stats stats = log->stats;
    pthread_mutex_unlock(&log->lock);
    return stats;
}
