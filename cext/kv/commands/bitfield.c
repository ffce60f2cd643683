/* Integers of any width at any bit offset of a string, and the BITFIELD command. */
#include "bitmap.h"
#include "kv/keyspace/entry.h"

/* Wide enough for a 64-bit field that starts in the middle of a byte, and for the sum of two 64-bit integers. */
typedef __int128 wide;

static wide mask_of(uint32_t width) { return ((wide)1 << width) - 1; }
static uint64_t bytes_for(uint64_t bits) { return (bits + 7) / 8; }

bool bitmap_parse_offset(fc_slice text, uint32_t width, uint64_t *offset)
{
    /* The offset "#n" counts in fields of `width` bits. */
    bool scaled = width > 0 && text.n > 0 && text.p[0] == '#';
    if (scaled)
        text = (fc_slice){text.p + 1, text.n - 1};
    int64_t n;
    if (!ks_read_integer(text, &n))
        return false;
    if (__builtin_mul_overflow(n, scaled ? width : 1, offset)) /* This also rejects a negative offset. */
        return false;
    return *offset / 8 < FC_STRING_MAX;
}

/* Returns the bytes from `from` up to `to` as a big-endian integer. */
static wide read_bytes(fc_slice s, uint64_t from, uint64_t to)
{
    wide bytes = 0;
    for (uint64_t i = from; i < to; i++)
        bytes = bytes << 8 | (i < s.n ? (uint8_t)s.p[i] : 0);
    return bytes;
}

uint64_t bitmap_read(fc_slice s, uint64_t offset, uint32_t width)
{
    uint64_t end = bytes_for(offset + width);
    uint64_t bits_after_field = end * 8 - offset - width;
    wide bytes = read_bytes(s, offset / 8, end);
    return (uint64_t)((bytes >> bits_after_field) & mask_of(width));
}

static void overwrite(bitmap_edit *change, uint64_t at, fc_slice bytes)
{
    change->e = ks_overwrite_string(change->k, change->key, change->e, at, bytes, change->call);
    change->changed = true;
}

bool bitmap_edit_begin(bitmap_edit *change, fc_keyspace *k, fc_slice key, uint64_t bits, const fc_call *call,
                       fc_resp_out *out)
{
    /* With no bits to write, the command only reads, so its lookup counts as a hit or a miss. */
    entry *e = bits > 0 ? ks_find(k, key, call) : ks_find_source(k, key, call);
    *change = (bitmap_edit){.k = k, .call = call, .key = key, .e = e};
    if (!ks_check_type(change->e, KV_STRING, out))
        return false;
    uint64_t length = change->e != NULL ? string_of(change->e).n : 0;
    uint64_t needed = bytes_for(bits);
    if (needed <= length)
        return true;
    if (needed > FC_STRING_MAX)
        return ks_reply_error(out, BAD_BIT_OFFSET);
    if (!ks_reserve_memory(k, needed - length, call, out))
        return false;
    /* Writing a zero as the last byte also pads the gap before it with zeros. */
    overwrite(change, needed - 1, (fc_slice){"", 1});
    return true;
}

/* Replaces a field within the bytes that contain it, which are treated as one big-endian integer. A write that changes
 * nothing is skipped. */
void bitmap_write(bitmap_edit *change, uint64_t offset, uint32_t width, uint64_t value)
{
    uint64_t from = offset / 8;
    uint64_t end = bytes_for(offset + width);
    uint64_t bits_after_field = end * 8 - offset - width;
    wide old = read_bytes(string_of(change->e), from, end);
    wide field_mask = mask_of(width) << bits_after_field;
    wide new = (old & ~field_mask) | ((value & mask_of(width)) << bits_after_field);
    if (new == old)
        return;
    char bytes[9]; /* An unaligned field of 64 bits touches 9 bytes. */
    for (uint64_t i = end - from; i-- > 0;) {
        bytes[i] = (char)new;
        new >>= 8;
    }
    overwrite(change, from, (fc_slice){bytes, end - from});
}

void bitmap_edit_end(const bitmap_edit *change)
{
    if (change->changed)
        ks_notify(change->k, FC_NOTIFY_STRING, "setbit", change->key);
}

/* --- BITFIELD ----------------------------------------------------------------------------------------------------- */

typedef enum field_action { FIELD_GET, FIELD_SET, FIELD_INCRBY } field_action;
typedef enum overflow_mode { OVERFLOW_WRAP, OVERFLOW_SATURATE, OVERFLOW_FAIL } overflow_mode;

/* An iterator over the operations of a BITFIELD command. */
typedef struct field_operation {
    const fc_slice *next, *end; /* The arguments that have not been parsed yet. */
    const char *error;
    field_action action;
    overflow_mode overflow;
    bool is_signed;
    uint32_t width;
    uint64_t offset;
    int64_t operand;
} field_operation;

static bool fail(field_operation *op, const char *error)
{
    op->error = error;
    return false;
}

/* Parses a field type: "i1" to "i64", or "u1" to "u63". */
static bool parse_encoding(field_operation *op, fc_slice text)
{
    if (text.n < 2 || (text.p[0] != 'i' && text.p[0] != 'u'))
        return false;
    int64_t width;
    if (!ks_read_integer((fc_slice){text.p + 1, text.n - 1}, &width))
        return false;
    op->is_signed = text.p[0] == 'i';
    op->width = (uint32_t)width;
    return width >= 1 && width <= (op->is_signed ? 64 : 63);
}

/* Consumes the OVERFLOW options before the next operation. The last one applies to all following operations. */
static bool read_overflow_modes(field_operation *op)
{
    for (; op->end - op->next >= 2 && fc_arg_is(op->next[0], "overflow"); op->next += 2) {
        if (fc_arg_is(op->next[1], "wrap"))
            op->overflow = OVERFLOW_WRAP;
        else if (fc_arg_is(op->next[1], "sat"))
            op->overflow = OVERFLOW_SATURATE;
        else if (fc_arg_is(op->next[1], "fail"))
            op->overflow = OVERFLOW_FAIL;
        else
            return fail(op, "ERR Invalid OVERFLOW type specified");
    }
    return true;
}

/* Advances to the next operation. Returns false after the last one, or after setting op->error. */
static bool next_operation(field_operation *op)
{
    if (!read_overflow_modes(op) || op->next == op->end)
        return false;
    const fc_slice *args = op->next;
    if (fc_arg_is(args[0], "set"))
        op->action = FIELD_SET;
    else if (fc_arg_is(args[0], "incrby"))
        op->action = FIELD_INCRBY;
    else if (fc_arg_is(args[0], "get"))
        op->action = FIELD_GET;
    else
        return fail(op, "ERR syntax error");
    int arg_count = op->action == FIELD_GET ? 3 : 4;
    if (op->end - args < arg_count)
        return fail(op, "ERR syntax error");
    op->next += arg_count;
    if (!parse_encoding(op, args[1]))
        return fail(op, "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 "
                        "is.");
    if (!bitmap_parse_offset(args[2], op->width, &op->offset))
        return fail(op, BAD_BIT_OFFSET);
    if (op->action != FIELD_GET && !ks_read_integer(args[3], &op->operand))
        return fail(op, "ERR value is not an integer or out of range");
    return true;
}

static field_operation operations_of(const fc_slice *args, uint32_t argc)
{
    return (field_operation){.next = args + 2, .end = args + argc};
}

/* Parses all operations and counts them. Returns the end of the last bit that they write, or 0 if they only read. */
static uint64_t survey(field_operation *op, uint32_t *count)
{
    uint64_t bits = 0;
    *count = 0;
    while (next_operation(op)) {
        *count += 1;
        if (op->action != FIELD_GET && op->offset + op->width > bits)
            bits = op->offset + op->width;
    }
    return bits;
}

uint64_t ks_bitfield_length(const fc_slice *args, uint32_t argc)
{
    field_operation op = operations_of(args, argc);
    uint32_t count;
    return bytes_for(survey(&op, &count));
}

/* Truncates `value` to the field's width, as a two's complement number if the field is signed. */
static wide wrap(const field_operation *op, wide value)
{
    value &= mask_of(op->width);
    bool is_negative = op->is_signed && (value >> (op->width - 1)) != 0;
    return is_negative ? value - mask_of(op->width) - 1 : value;
}

/* Runs one BITFIELD operation. It replies with the new value for INCRBY, with the old one otherwise, and with null if
 * the value overflows under OVERFLOW FAIL. */
static void run_operation(bitmap_edit *change, const field_operation *op, fc_resp_out *out)
{
    /* `wide` has more than 64 bits, so an overflow of the field shows as a value outside [min, max]. */
    wide old = 0;
    if (change->e != NULL)
        old = wrap(op, bitmap_read(string_of(change->e), op->offset, op->width));
    wide new = old;
    if (op->action == FIELD_INCRBY)
        new += op->operand;
    else if (op->action == FIELD_SET) /* As in Redis, a negative value is too large for an unsigned field. */
        new = op->is_signed ? (wide)op->operand : (wide)(uint64_t)op->operand;
    wide max = mask_of(op->is_signed ? op->width - 1 : op->width);
    wide min = op->is_signed ? -max - 1 : 0;
    if ((new < min || new > max) && op->overflow == OVERFLOW_FAIL) {
        fc_resp_put_null(out);
        return;
    }
    if (op->overflow == OVERFLOW_SATURATE && new < min)
        new = min;
    if (op->overflow == OVERFLOW_SATURATE && new > max)
        new = max;
    if (op->action != FIELD_GET)
        bitmap_write(change, op->offset, op->width, (uint64_t)new);
    fc_resp_put_integer(out, (int64_t)(op->action == FIELD_INCRBY ? wrap(op, new) : old));
}

/* Implements BITFIELD and BITFIELD_RO in two passes, so that an invalid operation is found before any is applied. */
static int bitfield(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out,
                    bool read_only)
{
    field_operation op = operations_of(args, argc);
    uint32_t operation_count;
    uint64_t written_bits = survey(&op, &operation_count);
    if (op.error != NULL)
        return ks_reply_error(out, op.error);
    if (read_only && written_bits > 0)
        return ks_reply_error(out, "ERR BITFIELD_RO only supports the GET subcommand");
    bitmap_edit change;
    if (!bitmap_edit_begin(&change, k, args[1], written_bits, call, out))
        return 0;
    fc_resp_put_aggregate(out, FC_RESP_ARRAY, operation_count);
    op = operations_of(args, argc);
    while (next_operation(&op))
        run_operation(&change, &op, out);
    bitmap_edit_end(&change);
    return 0;
}

KS_VARIANT(ks_cmd_bitfield, bitfield, false);
KS_VARIANT(ks_cmd_bitfield_ro, bitfield, true);
