/* Formats the few log lines that C code writes without Python, in the same way as fastcore._internal.logformat. */
#pragma once

#include <stdbool.h>
#include <stddef.h>

/* A line is at most this many bytes longer than its escaped message. */
#define FC_LOGLINE_OVERHEAD 128

/* Format log lines as JSON if `enabled` is set, and otherwise as console text (the default). Thread-safe. */
void fc_logline_use_json(bool enabled);

/* Write one line, including its newline, and return its length. `capacity` must be at least FC_LOGLINE_OVERHEAD; a
 * message that does not fit is truncated. `level` is a level name of Python's logging. Allocates no memory. */
size_t fc_logline_format(char *line, size_t capacity, const char *level, const char *message);
