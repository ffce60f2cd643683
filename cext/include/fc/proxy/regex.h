/* Linear-time regular expressions over bytes, with capture groups.
 *
 * Matching never backtracks, so a configured pattern cannot let one request stall a worker. It uses a Pike VM (Russ
 * Cox, "Regular Expression Matching: the Virtual Machine Approach", 2009) and returns the same leftmost match as Perl
 * and Python. A lazy DFA would be several times faster, but its memory grows during matching.
 *
 * This module only runs programs. fastcore._internal.regex compiles them with CPython's parser when the configuration
 * is loaded. A program is one 4-byte aligned block, with all numbers as native uint32:
 *     magic, insts, sets, groups, literal bytes, name bytes     header of 6 words
 *     sets x 32 bytes                                           bitmaps of byte values
 *     insts x 12 bytes                                          fc_regex_inst
 *     literal                                                   prefix of every full match; may be empty
 *     names                                                     length byte and name of each group; may be empty
 *
 * Invariants
 *   1. fc_regex_load treats programs as untrusted, and rejects any that could read or jump out of bounds. It cannot
 *      verify that the literal prefix is correct.
 *   2. A match executes at most insts * (n + 1) instructions: each at most once per input position.
 *   3. Matching does not allocate; all its state is in the scratch space.
 *
 * Thread and process safety: a loaded program is read-only and may be shared. A scratch space must not be used
 * concurrently. */
#ifndef FC_PROXY_REGEX_H
#define FC_PROXY_REGEX_H

#include <stdbool.h>

#include "fc/base/base.h"

#define FC_REGEX_MAGIC 0x31786572u /* "rex1" */
#define FC_REGEX_INSTS_MAX (1u << 20)
#define FC_REGEX_GROUPS_MAX 16u /* Maximum capture groups, not counting the whole match (group 0). */
#define FC_REGEX_SLOTS_MAX (2 * (FC_REGEX_GROUPS_MAX + 1))
#define FC_REGEX_UNSET UINT32_MAX /* Slot value of a group that did not participate in the match. */

typedef enum fc_regex_op {
    FC_REGEX_BYTE = 0, /* Consume the byte `arg`. */
    FC_REGEX_SET,      /* Consume one byte if it is in the character class whose index is the operand `x`. */
    FC_REGEX_SPLIT,    /* Branch to instructions x and y, preferring x. */
    FC_REGEX_JUMP,     /* Jump to instruction x. */
    FC_REGEX_SAVE,     /* Record the input position as the start or end of a capture group, in slots[x]. */
    FC_REGEX_ASSERT,   /* Continue only if the fc_regex_assert in `arg` holds. */
    FC_REGEX_MATCH,
    FC_REGEX_OP_COUNT
} fc_regex_op;

typedef enum fc_regex_assert {
    FC_REGEX_AT_START = 0,  /* \A, and ^ without MULTILINE */
    FC_REGEX_AT_END,        /* \Z: at the end of the text. */
    FC_REGEX_AT_FINAL_END,  /* $: at the end or before a newline that ends the text */
    FC_REGEX_AT_LINE_START, /* ^ with MULTILINE */
    FC_REGEX_AT_LINE_END,   /* $ with MULTILINE */
    FC_REGEX_AT_WORD,       /* \b: at an ASCII word boundary. */
    FC_REGEX_AT_NOT_WORD,   /* \B: not at a word boundary. */
    FC_REGEX_ASSERT_COUNT
} fc_regex_assert;

typedef struct fc_regex_inst {
    uint8_t op;
    uint8_t arg;
    uint16_t spare; /* Reserved; zero. */
    uint32_t x;
    uint32_t y;
} fc_regex_inst;

typedef struct fc_regex_set {
    uint32_t bits[8];
} fc_regex_set;

/* A compiled regular expression that fc_regex_load has validated. It points into the bytecode, which must outlive
 * it. */
typedef struct fc_regex {
    const fc_regex_inst *insts;
    const fc_regex_set *sets;
    uint32_t insts_len;
    uint32_t groups;
    /* Number of leading instructions that only match a literal prefix. An anchored match skips them and uses memcmp. */
    uint32_t lead_insts;
    uint32_t lead_bytes; /* Length of the literal prefix that memcmp compares. */
    bool ignore_literal_case;
    fc_slice literal;
    fc_slice names[FC_REGEX_GROUPS_MAX]; /* Group names, starting with group 1. */
} fc_regex;

/* Validate a program of `n` bytes and initialize `re`. Returns NULL on success, or a static error message. */
const char *fc_regex_load(fc_regex *re, const void *program, size_t n);
/* Make the literal ASCII letters of a loaded program match in either case. Character classes are not affected. */
void fc_regex_ignore_literal_case(fc_regex *re);

typedef enum fc_regex_mode {
    FC_REGEX_FULL = 0, /* Match the whole text. */
    FC_REGEX_PREFIX,   /* Match at the start of the text. */
    FC_REGEX_SEARCH,   /* Find the leftmost match. */
} fc_regex_mode;

typedef struct fc_regex_scratch fc_regex_scratch;

/* Allocate scratch space for programs with up to `insts_max` instructions and `groups_max` groups. Returns NULL if they
 * are out of range or allocation fails. */
fc_regex_scratch *fc_regex_scratch_new(uint32_t insts_max, uint32_t groups_max);
void fc_regex_scratch_free(fc_regex_scratch *s);

/* Match `re` against text[0..n). Returns 1 on a match, 0 otherwise, or -1 if the scratch space is too small or the text
 * is 4 GB or more.
 *
 * `slots` receives 2 * (groups + 1) offsets: the start and end of the match, then of each group (FC_REGEX_UNSET if it
 * did not participate). Pass NULL to skip captures, which is faster. */
int fc_regex_exec(const fc_regex *re, fc_regex_mode mode, const char *text, size_t n, uint32_t *slots,
                  fc_regex_scratch *s);

/* Return the total number of instructions executed with this scratch space. */
uint64_t fc_regex_scratch_steps(const fc_regex_scratch *s);

#endif
