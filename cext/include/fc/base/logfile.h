/* Log output that never blocks an event loop, whatever the disk or the reader does.
 *
 * The caller copies lines into one of two buffers, and a thread writes the other. A line that does not fit is dropped
 * and counted. A failed write (ENOSPC, EPIPE) drops the rest of its buffer, and the next buffer is tried again.
 *
 * There are two kinds of log. A batched log (fc_logfile_open) collects lines for up to 100 ms; it suits access logs. An
 * immediate log (fc_logfile_adopt) buffers only while the output is not ready, so a crash normally loses nothing. When
 * its buffer is full, it drops the oldest lines.
 *
 * Invariants
 *  1. A line is written whole or not at all, unless a write fails in the middle of it. The next successful write then
 *     begins with a newline, so at most one line is damaged.
 *  2. Lines of one log keep their order. Several processes may share the output. Their lines do not mix in a file
 *     opened with O_APPEND, nor in a pipe or socket if they have at most PIPE_BUF bytes.
 *  3. The flags of an inherited open file description never change, because other processes share them.
 * Thread safety: any thread may write. A log does not survive fork; see fc_logfile_discard.
 */
#pragma once

#include "fc/base/base.h"

typedef struct fc_logfile fc_logfile;

typedef struct fc_logfile_stats {
    uint64_t lines;         /* Lines accepted into the buffer. */
    uint64_t dropped_full;  /* Lines dropped because the buffer was full. */
    uint64_t dropped_error; /* Lines lost in failed writes. */
    int last_errno;         /* The errno of the last write; 0 if it succeeded. */
} fc_logfile_stats;

/* Open a log that collects lines and writes them in batches. A `path` of "-" means standard output. `buffer_bytes` is
 * the size of each of its two buffers. On failure, returns NULL and sets errno. */
fc_logfile *fc_logfile_open(const char *path, size_t buffer_bytes);
/* Open a log that writes immediately to the same output as `fd`. The caller keeps ownership of `fd`. The number of
 * dropped lines is added atomically to `*dropped`, and reported in the log once the output accepts data again. On
 * failure, returns NULL and sets errno. */
fc_logfile *fc_logfile_adopt(int fd, size_t buffer_bytes, uint64_t *dropped);
/* Never fill a pipe or socket completely, so that a process that shares it and uses blocking writes can continue. */
void fc_logfile_reserve_capacity(fc_logfile *log);
/* Reopen the file of a log from fc_logfile_open after log rotation. Returns 0 or -errno; on failure, lines still go to
 * the old file. */
int fc_logfile_reopen(fc_logfile *log);

/* Append one line, including its newline, to a log from fc_logfile_open. Returns false if the line was dropped. */
bool fc_logfile_put(fc_logfile *log, const char *line, size_t n);
/* Write any number of lines to a log from fc_logfile_adopt. Calls must not overlap.
 *
 * If the output has no non-blocking mode, as with a regular file, a background thread writes the lines. The call waits
 * up to 10 ms for that write, unless recent writes were slow.
 *
 * If the log's buffers are full, the call waits for space. It drops lines instead once the thread's current write has
 * taken `burst_wait_ms`. */
void fc_logfile_write(fc_logfile *log, const char *text, size_t n, uint32_t burst_wait_ms);
fc_logfile_stats fc_logfile_get_stats(fc_logfile *log);
bool fc_logfile_is_regular_file(const fc_logfile *log);
/* Return whether nothing is left to write. */
bool fc_logfile_is_idle(const fc_logfile *log);

/* Wait until the log is idle, the output has accepted nothing for a second, or five seconds have passed since
 * `since_ns` (CLOCK_MONOTONIC). In the last second, older lines are dropped so that the newest arrive.
 * Async-signal-safe. */
void fc_logfile_drain(fc_logfile *log, uint64_t since_ns);
/* Wait up to five seconds for the buffered lines to be written, then close the log. */
void fc_logfile_close(fc_logfile *log);
/* Close the log without waiting. Its thread still writes the buffered lines if the process lives long enough. */
void fc_logfile_release(fc_logfile *log);
/* Free a log that was inherited through fork, without writing the parent's lines. */
void fc_logfile_discard(fc_logfile *log);
