/* A non-blocking replacement for write(2) on a process's log descriptors.
 *
 * Each destination, identified by its inode, gets one buffered writer (fc_logfile_adopt). Standard output and standard
 * error on one pipe therefore keep their order, and a descriptor may be redirected or reopened at any time. Descriptors
 * of a regular file share a writer only if they all append or share a file offset.
 *
 * The state is global. Only the logstream module links this file; other modules call it through that module.
 *
 * Thread safety: all functions may be called from any thread. A forked child starts with empty buffers. */
#pragma once

#include <sys/types.h>

#include "fc/base/base.h"

#define FC_LOGSTREAM_BUFFER_BYTES (2u << 20)

/* Initialize the log streams, and arrange for their buffers to be written at exit. Call this before the other
 * functions. The number of dropped lines is added to `*dropped`. A later call only changes that address. */
void fc_logstream_init(uint64_t *dropped);
/* Install a SIGABRT handler that writes the buffered log lines and then runs the previous handler. Call this again
 * whenever other code installs its own SIGABRT handler. */
void fc_logstream_catch_abort(void);
/* Leave free space in every current and future log pipe or socket, so that other processes that write to it do not
 * block (see fc_logfile_reserve_capacity). */
void fc_logstream_reserve_capacity(void);
/* Set how many milliseconds a write may wait for space in full log buffers before lines are dropped. Applies to all
 * outputs. The default is 100. */
void fc_logstream_set_burst_wait(uint32_t ms);
/* Write whole lines to `fd`. Pass n == 0 to allocate the resources for later writes to `fd` in advance. */
void fc_logstream_write(int fd, const char *text, size_t n);
/* If `fd` is a regular file, wait for its buffered lines to be written (see fc_logfile_drain). Call this before closing
 * a file that may be read next. */
void fc_logstream_drain_file(int fd);
/* Return whether nothing is left to write to `fd`. */
bool fc_logstream_is_idle(int fd);
/* Free the log buffers of descriptors that have been closed or redirected, unless they still hold unwritten lines. */
void fc_logstream_prune(void);
/* Wait a limited time for the buffered lines of all outputs to be written (see fc_logfile_drain). Async-signal-safe. */
void fc_logstream_drain(void);
