/* Access to the bits of a string, shared by the bitmap commands and BITFIELD. It is implemented in bitfield.c. */
#pragma once

#include "commands.h"

#define BAD_BIT_OFFSET "ERR bit offset is not an integer or out of range"

/* Parses a bit offset within the longest possible string. Unless `width` is 0, "#n" means n * width. */
bool bitmap_parse_offset(fc_slice text, uint32_t width, uint64_t *offset);
/* Returns the unsigned big-endian integer of 1 to 64 bits at `offset`. Bits past the end of `s` are zeros. */
uint64_t bitmap_read(fc_slice s, uint64_t offset, uint32_t width);

typedef struct bitmap_edit {
    fc_keyspace *k;
    const fc_call *call;
    fc_slice key;
    entry *e;
    bool changed;
} bitmap_edit;

/* Creates the string at `key`, or pads it with zeros, so that it has at least `bits` bits. Returns false after an error
 * reply. */
bool bitmap_edit_begin(bitmap_edit *x, fc_keyspace *k, fc_slice key, uint64_t bits, const fc_call *call,
                       fc_resp_out *out);
/* Stores the lowest `width` bits of `value` at `offset`, which must be within the string. */
void bitmap_write(bitmap_edit *x, uint64_t offset, uint32_t width, uint64_t value);
void bitmap_edit_end(const bitmap_edit *x);

/* Returns the length in bytes to which the BITFIELD command in `args` extends its string. */
uint64_t ks_bitfield_length(const fc_slice *args, uint32_t argc);
command_run ks_cmd_bitfield, ks_cmd_bitfield_ro;
