/* Log events from C code.
 *
 * Events wait in a bounded queue until the host program takes them and logs them
 * (fastcore._internal.kvserver.take_events), so reporting one never performs I/O and never needs the GIL. Report state
 * changes, not individual requests.
 *
 *     fc_event_log(FC_EVENT_WARNING, FC_EVENT_NO_GROUP, "lost the connection to node %" PRIu64, id);
 *     fc_event_log(FC_EVENT_INFO, sh->number, "installed a snapshot (index %" PRIu64 ")", index);
 *
 * Put details that differ between groups in trailing parentheses. The reader merges events that are otherwise equal
 * into one line.
 *
 * The queue is global, because allocation failures have no context to report through. Each extension module has its
 * own.
 *
 * Thread safety: all functions may be called from any thread.
 */
#pragma once

#include <sys/types.h>

#include "fc/base/addr.h"
#include "fc/base/base.h"

#define FC_EVENT_NO_GROUP (-1)
#define FC_EVENT_TEXT_MAX 320u
#define FC_EVENT_QUEUE_MAX 4096u

/* The values are the levels of Python's logging module. */
typedef enum fc_event_level {
    FC_EVENT_INFO = 20,
    FC_EVENT_WARNING = 30,
    FC_EVENT_ERROR = 40,
    FC_EVENT_CRITICAL = 50,
} fc_event_level;

typedef struct fc_event {
    fc_event_level level;
    int64_t group;    /* The Raft group, or FC_EVENT_NO_GROUP. */
    uint64_t dropped; /* For the warning about a queue overflow, the number of events that were dropped. Otherwise 0. */
    char text[FC_EVENT_TEXT_MAX];
} fc_event;

/* Queue a printf-style log event, truncating text that does not fit in an fc_event. If the queue is full, the event is
 * dropped and counted. The last part of the queue is reserved for errors. */
void fc_event_log(fc_event_level level, int64_t group, const char *format, ...)
    __attribute__((cold, format(printf, 3, 4)));
/* Move the oldest queued event to `event`, or return false if there is none. If the queue overflowed, the last event
 * returned is a warning with the number of dropped events. */
bool fc_event_take(fc_event *event);

typedef struct fc_failed_login {
    const char *credential;         /* The name of the setting, as a string literal. */
    char address[FC_ADDR_TEXT_MAX]; /* Empty for a Unix socket. */
    uint64_t count;
} fc_failed_login;

/* Report a wrong credential. Anyone can cause these, so they have their own table and cannot displace other events. If
 * the table is full, the failure is counted under another address. */
void fc_failed_login_add(const char *credential, const fc_addr *peer);
/* Move one entry of that table to `login`, or return false if there is none. */
bool fc_failed_login_take(fc_failed_login *login);

/* Write the queued events and this message directly to the log's file descriptor, then abort. Allocates no memory. */
void fc_fatal(const char *format, ...) __attribute__((cold, noreturn, format(printf, 1, 2)));
/* Report a failed allocation of `bytes` bytes through fc_fatal, and abort. Pass 0 if the size is unknown. */
void fc_out_of_memory(size_t bytes) __attribute__((cold, noreturn));
/* Set the file descriptor that fc_fatal writes to. The default is standard error. */
void fc_fatal_set_fd(int fd);
typedef void (*fc_fatal_writer)(int fd, const char *level, const char *message);
/* Set the function that formats and writes each line of fc_fatal. The default function blocks if the process that reads
 * the log has stalled. */
void fc_fatal_set_writer(fc_fatal_writer writer);
