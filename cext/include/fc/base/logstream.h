/* A replacement for write(2) on a process's log descriptors that never blocks.
 *
 * Each output gets one immediate log (fc/base/logfile.h), identified by its inode. Standard output and standard error
 * on one pipe therefore keep their order, and a descriptor may be redirected or reopened at any time. A regular file
 * gets one log for all descriptors that append, and one for each other offset.
 *
 * The state is global. Only the module fastcore.logstream links this file; other modules call it through that module.
 *
 * Thread safety: all functions may be called from any thread. A forked child starts with empty buffers.
 */
#ifndef FC_BASE_LOGSTREAM_H
#define FC_BASE_LOGSTREAM_H

#include <sys/types.h>

#include "fc/base/base.h"

#define FC_LOGSTREAM_BUFFER_BYTES (2u << 20)

/* Call this once, before the other functions. Buffers are then drained at exit. Dropped lines are added to `*dropped`.
 */
void fc_logstream_init(uint64_t *dropped);
/* Drain the buffers on SIGABRT, before the current handler runs. Call it again after replacing that handler. */
void fc_logstream_catch_abort(void);
/* Apply fc_logfile_reserve_capacity to all current and future outputs. */
void fc_logstream_reserve_capacity(void);
/* Set the `burst_wait_ms` of fc_logfile_write for all outputs. The default is 100. */
void fc_logstream_set_burst_wait(uint32_t ms);
/* Write whole lines to `fd`. With n == 0, only acquire the descriptor and the buffers that later writes need. */
void fc_logstream_write(int fd, const char *text, size_t n);
/* If `fd` is a regular file, apply fc_logfile_drain to it. Call this before closing a file that may be read next. */
void fc_logstream_drain_file(int fd);
/* Get the identity of the output that `fd` refers to. Returns false if the descriptor is closed. */
bool fc_logstream_identify(int fd, dev_t *device, ino_t *inode);
/* Return whether nothing is left to write to `fd`. */
bool fc_logstream_is_idle(int fd);
/* Release the idle outputs whose descriptor has been closed or redirected. */
void fc_logstream_prune(void);
/* Apply fc_logfile_drain to all outputs. Async-signal-safe. */
void fc_logstream_drain(void);

#endif
