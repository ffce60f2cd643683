#include "fc/proxy/regex.h"

#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

/* --- loading ------------------------------------------------------------------------------------------------------ */

typedef struct header {
    uint32_t magic, insts, sets, groups, literal, names;
} header;

static const char *check_inst(const header *h, const fc_regex_inst *inst, uint32_t pc)
{
    bool falls_through = true;
    switch (inst->op) {
    case FC_REGEX_BYTE:
        break;
    case FC_REGEX_SET:
        if (inst->x >= h->sets)
            return "character set index is out of range";
        break;
    case FC_REGEX_SPLIT:
        if (inst->y >= h->insts)
            return "jump target is out of range";
        /* fall through */
    case FC_REGEX_JUMP:
        if (inst->x >= h->insts)
            return "jump target is out of range";
        falls_through = false;
        break;
    case FC_REGEX_SAVE:
        if (inst->x < 2 || inst->x >= 2 * (h->groups + 1))
            return "capture slot is out of range";
        break;
    case FC_REGEX_ASSERT:
        if (inst->arg >= FC_REGEX_ASSERT_COUNT)
            return "unknown assertion type";
        break;
    case FC_REGEX_MATCH:
        falls_through = false;
        break;
    default:
        return "unknown opcode";
    }
    return falls_through && pc + 1 == h->insts ? "the last instruction must be a match, jump or split" : NULL;
}

/* Find the leading instructions that match the literal prefix. Most routes start with a fixed path, and memcmp is much
 * faster than one instruction per byte. */
static void measure_lead(fc_regex *re)
{
    uint32_t pc = 0, n = 0;
    while (re->insts[pc].op == FC_REGEX_ASSERT && re->insts[pc].arg == FC_REGEX_AT_START)
        pc++;
    while (re->insts[pc].op == FC_REGEX_BYTE && n < re->literal.n && re->insts[pc].arg == (uint8_t)re->literal.p[n]) {
        pc++;
        n++;
    }
    re->lead_insts = pc;
    re->lead_bytes = n;
}

const char *fc_regex_load(fc_regex *re, const void *program, size_t n)
{
    header h;
    if ((uintptr_t)program % _Alignof(fc_regex_inst) != 0)
        return "the program must be 4-byte aligned";
    if (n < sizeof h)
        return "the program is truncated";
    memcpy(&h, program, sizeof h);
    if (h.magic != FC_REGEX_MAGIC)
        return "the program has an invalid magic number";
    if (h.insts == 0 || h.insts > FC_REGEX_INSTS_MAX || h.sets > FC_REGEX_INSTS_MAX)
        return "the program is empty or too large";
    if (h.groups > FC_REGEX_GROUPS_MAX)
        return "the program has too many groups";
    uint64_t want = sizeof h + (uint64_t)h.sets * sizeof(fc_regex_set) + (uint64_t)h.insts * sizeof(fc_regex_inst) +
                    h.literal + h.names;
    if (n != want)
        return "the program's size does not match its header";

    const char *at = (const char *)program + sizeof h;
    *re = (fc_regex){.sets = (const void *)at, .insts_len = h.insts, .groups = h.groups};
    at += h.sets * sizeof(fc_regex_set);
    re->insts = (const void *)at;
    at += h.insts * sizeof(fc_regex_inst);
    re->literal = (fc_slice){at, h.literal};
    at += h.literal;
    for (uint32_t pc = 0; pc < h.insts; pc++) {
        const char *bad = check_inst(&h, &re->insts[pc], pc);
        if (bad != NULL)
            return bad;
    }
    measure_lead(re);
    const char *end = at + h.names;
    for (uint32_t g = 0; g < h.groups; g++) {
        size_t len = at < end ? (unsigned char)*at++ : 0;
        if ((size_t)(end - at) < len)
            return "a group name is truncated";
        re->names[g] = (fc_slice){at, len};
        at += len;
    }
    return at == end ? NULL : "unexpected bytes after the last group name";
}

void fc_regex_ignore_literal_case(fc_regex *re)
{
    re->ignore_literal_case = true;
    re->lead_insts = re->lead_bytes = 0;
}

/* --- running ------------------------------------------------------------------------------------------------------ */

/* The VM threads at one input position, in descending priority. Each is stopped at a BYTE, SET or MATCH instruction.
 * Thread i's captures start at slots[i * stride]. */
typedef struct threads {
    uint32_t *pc;
    uint32_t *slots;
    uint32_t len;
} threads;

/* A stack frame for computing the epsilon closure: either visit `pc`, or undo a SAVE by restoring `old` to `slot`. */
typedef struct pending {
    uint32_t pc; /* An instruction index, or RESTORE. */
    uint32_t slot;
    uint32_t old;
} pending;

#define RESTORE UINT32_MAX

struct fc_regex_scratch {
    uint32_t insts_max, slots_max;
    uint32_t generation; /* marks[pc] equals this if `pc` was already visited at the current position. */
    uint32_t *marks;
    threads lists[2];
    pending *stack; /* Has insts_max + 1 frames, because each instruction pushes at most one. */
    uint32_t captures[FC_REGEX_SLOTS_MAX];
    uint64_t steps;
    uint32_t words[];
};

fc_regex_scratch *fc_regex_scratch_new(uint32_t insts_max, uint32_t groups_max)
{
    if (insts_max > FC_REGEX_INSTS_MAX || groups_max > FC_REGEX_GROUPS_MAX)
        return NULL;
    size_t n = insts_max, slots = 2 * (groups_max + 1);
    size_t words = n + 2 * n + 2 * n * slots + (n + 1) * (sizeof(pending) / sizeof(uint32_t));
    fc_regex_scratch *s = calloc(1, sizeof *s + words * sizeof(uint32_t));
    if (s == NULL)
        return NULL;
    s->insts_max = insts_max;
    s->slots_max = (uint32_t)slots;
    uint32_t *at = s->words;
    s->marks = at;
    at += n;
    for (int i = 0; i < 2; i++) {
        s->lists[i].pc = at;
        s->lists[i].slots = at + n;
        at += n + n * slots;
    }
    s->stack = (pending *)(void *)at;
    return s;
}

void fc_regex_scratch_free(fc_regex_scratch *s) { free(s); }

uint64_t fc_regex_scratch_steps(const fc_regex_scratch *s) { return s->steps; }

static void next_generation(fc_regex_scratch *s)
{
    if (++s->generation == 0) {
        memset(s->marks, 0, s->insts_max * sizeof *s->marks);
        s->generation = 1;
    }
}

static bool is_word(const char *text, size_t n, size_t at)
{
    if (at >= n)
        return false;
    unsigned char c = (unsigned char)text[at], lower = c | 0x20;
    return (lower >= 'a' && lower <= 'z') || (c >= '0' && c <= '9') || c == '_';
}

static bool holds(uint8_t assertion, const char *text, size_t n, size_t at)
{
    switch (assertion) {
    case FC_REGEX_AT_START:
        return at == 0;
    case FC_REGEX_AT_END:
        return at == n;
    case FC_REGEX_AT_FINAL_END:
        return at == n || (at + 1 == n && text[at] == '\n');
    case FC_REGEX_AT_LINE_START:
        return at == 0 || text[at - 1] == '\n';
    case FC_REGEX_AT_LINE_END:
        return at == n || text[at] == '\n';
    default: {
        bool before = at > 0 && is_word(text, n, at - 1);
        bool edge = before != is_word(text, n, at);
        return assertion == FC_REGEX_AT_WORD ? edge : !edge;
    }
    }
}

typedef struct run {
    const fc_regex *re;
    const char *text;
    size_t n;
    uint32_t stride; /* Number of capture slots per VM thread; 0 if captures are not needed. */
    fc_regex_scratch *s;
} run;

/* Add a VM thread to `list` for each instruction that is reachable from `pc` without consuming input (its epsilon
 * closure), in priority order. Each instruction is visited only once, so loops that match the empty string
 * terminate. */
static void add_thread(run *r, threads *list, uint32_t pc, size_t at)
{
    fc_regex_scratch *s = r->s;
    uint32_t *captures = s->captures;
    uint32_t depth = 0;
    s->stack[depth++] = (pending){.pc = pc};
    while (depth > 0) {
        pending todo = s->stack[--depth];
        if (todo.pc == RESTORE) {
            captures[todo.slot] = todo.old;
            continue;
        }
        pc = todo.pc;
        while (s->marks[pc] != s->generation) {
            const fc_regex_inst *inst = &r->re->insts[pc];
            s->marks[pc] = s->generation;
            s->steps++;
            if (inst->op == FC_REGEX_JUMP) {
                pc = inst->x;
            } else if (inst->op == FC_REGEX_SPLIT) {
                s->stack[depth++] = (pending){.pc = inst->y};
                pc = inst->x;
            } else if (inst->op == FC_REGEX_SAVE) {
                if (r->stride > 0) {
                    s->stack[depth++] = (pending){RESTORE, inst->x, captures[inst->x]};
                    captures[inst->x] = (uint32_t)at;
                }
                pc++;
            } else if (inst->op == FC_REGEX_ASSERT) {
                if (!holds(inst->arg, r->text, r->n, at))
                    break;
                pc++;
            } else {
                memcpy(&list->slots[(size_t)list->len * r->stride], captures, r->stride * sizeof *captures);
                list->pc[list->len++] = pc;
                break;
            }
        }
    }
}

static bool matches_byte(const fc_regex *re, const fc_regex_inst *inst, unsigned char c)
{
    if (inst->op == FC_REGEX_BYTE)
        return inst->arg == c ||
               (re->ignore_literal_case && (inst->arg ^ c) == 0x20 && (uint8_t)((c | 0x20) - 'a') < 26);
    return inst->op == FC_REGEX_SET && (re->sets[inst->x].bits[c >> 5] >> (c & 31) & 1);
}

int fc_regex_exec(const fc_regex *re, fc_regex_mode mode, const char *text, size_t n, uint32_t *slots,
                  fc_regex_scratch *s)
{
    uint32_t stride = slots != NULL ? 2 * (re->groups + 1) : 0;
    if (re->insts_len > s->insts_max || stride > s->slots_max || n >= FC_REGEX_UNSET)
        return -1;
    uint32_t start_pc = 0;
    size_t start = 0;
    if (mode != FC_REGEX_SEARCH) {
        if (n < re->lead_bytes || (re->lead_bytes > 0 && memcmp(text, re->literal.p, re->lead_bytes) != 0))
            return 0;
        start_pc = re->lead_insts;
        start = re->lead_bytes;
    }
    run r = {re, text, n, stride, s};
    threads *here = &s->lists[0], *next = &s->lists[1];
    bool matched = false;
    here->len = 0;
    next_generation(s);
    for (size_t at = start;; at++) {
        if (!matched && (at == start || mode == FC_REGEX_SEARCH)) {
            memset(s->captures, 0xFF, stride * sizeof *s->captures);
            s->captures[0] = mode == FC_REGEX_SEARCH ? (uint32_t)at : 0;
            add_thread(&r, here, start_pc, at);
        }
        if (here->len == 0 && (matched || mode != FC_REGEX_SEARCH))
            break;
        next_generation(s);
        next->len = 0;
        for (uint32_t i = 0; i < here->len; i++) {
            const fc_regex_inst *inst = &re->insts[here->pc[i]];
            const uint32_t *carried = &here->slots[(size_t)i * stride];
            if (inst->op == FC_REGEX_MATCH) {
                if (mode == FC_REGEX_FULL && at != n)
                    continue;
                if (slots == NULL)
                    return 1;
                memcpy(slots, carried, stride * sizeof *slots);
                slots[1] = (uint32_t)at;
                matched = true;
                break; /* Discard the lower-priority threads. */
            }
            if (at < n && matches_byte(re, inst, (unsigned char)text[at])) {
                memcpy(s->captures, carried, stride * sizeof *s->captures);
                add_thread(&r, next, here->pc[i] + 1, at + 1);
            }
        }
        if (at == n)
            break;
        threads *swap = here;
        here = next;
        next = swap;
    }
    /* A malformed regex program can leave a capture group without an end, or with its end before its start. Mark such
     * groups as unset, so that callers never compute an invalid length. */
    if (matched)
        for (uint32_t g = 2; g < stride; g += 2)
            if (slots[g + 1] == FC_REGEX_UNSET || slots[g] > slots[g + 1])
                slots[g] = slots[g + 1] = FC_REGEX_UNSET;
    return matched;
}
