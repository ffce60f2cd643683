/* Argument parsers and replies that the stream commands share. The parsers return false after an error reply. */
#pragma once

#include "commands.h"
#include "kv/keyspace/stream_group.h"

/* Parses an ID such as "5-1" or "5". Returns false, without a reply, if it is invalid. */
bool ks_parse_stream_id(fc_slice text, stream_id *id);
bool ks_read_stream_id(fc_slice text, stream_id *id, fc_resp_out *out);
/* Parses a range bound: "-", "+", "5", "5-1", or the exclusive form "(5-1". */
bool ks_read_stream_bound(fc_slice text, bool upper, stream_id *id, fc_resp_out *out);

/* Replies with up to `limit` entries with IDs in [from, to], in descending order if `back` is set. */
void ks_reply_stream_range(const stream *s, stream_id from, stream_id to, bool back, uint64_t limit, fc_resp_out *out);
void ks_reply_no_such_key(fc_resp_out *out);
/* These functions reply with an error and return false. The first reports a missing group of an existing stream. The
 * second reports that either is missing, and appends `context` to the message. */
bool ks_reply_no_group(fc_resp_out *out, fc_slice key, fc_slice group);
bool ks_reply_no_key_or_group(fc_resp_out *out, fc_slice key, fc_slice group, const char *context);
/* Returns the entry of the stream args[1] and stores its group args[2] in *g, or returns NULL after an error reply. */
entry *ks_find_stream_group(fc_keyspace *k, const fc_slice *args, const fc_call *call, stream_group *g,
                            fc_resp_out *out);

/* A subcommand of XGROUP or XINFO. Its table ends with a NULL name. */
typedef struct stream_subcommand {
    const char *name;
    int16_t arity;
    command_run *run;
} stream_subcommand;
/* Runs the subcommand args[1] of `command`, which is given in lower case. */
int ks_run_stream_subcommand(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                             const char *command, const stream_subcommand *table);
/* Replies that the options of the subcommand `name` are invalid, and returns false. */
bool ks_reply_subcommand_syntax(fc_resp_out *out, const char *command, fc_slice name);

/* Returns an empty buffer for ks_reply_buffered, with the protocol and the size limit of `out`. */
static inline fc_resp_out reply_buffer_for(const fc_resp_out *out)
{
    return fc_resp_out_growing(out->max, out->protocol);
}

static inline bool is_symbol(fc_slice text, char symbol) { return text.n == 1 && text.p[0] == symbol; }

command_run ks_cmd_xread, ks_cmd_xreadgroup;                              /* stream_read.c */
command_run ks_cmd_xgroup, ks_cmd_xack, ks_cmd_xclaim, ks_cmd_xautoclaim; /* stream_group.c */
command_run ks_cmd_xinfo, ks_cmd_xpending;                                /* stream_info.c */
