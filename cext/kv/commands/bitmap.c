/* Commands that treat a string as an array of bits. Bit 0 is the most significant bit of the first byte. See also
 * bitfield.c. */
#include <stdlib.h>

#include "bitmap.h"
#include "commands.h"
#include "kv/keyspace/entry.h"
#include "rows.h"

static bool bit_at(fc_slice s, uint64_t offset) { return bitmap_read(s, offset, /*width=*/1); }

static int getbit(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    uint64_t offset;
    if (!bitmap_parse_offset(args[2], /*width=*/0, &offset))
        return ks_reply_error(out, BAD_BIT_OFFSET);
    entry *e = ks_find_typed(k, args[1], KV_STRING, call, out, ks_reply_zero);
    if (e != NULL)
        fc_resp_put_integer(out, bit_at(string_of(e), offset));
    return 0;
}

static int setbit(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    uint64_t offset;
    int64_t bit;
    if (!bitmap_parse_offset(args[2], /*width=*/0, &offset))
        return ks_reply_error(out, BAD_BIT_OFFSET);
    if (!ks_read_integer(args[3], &bit) || (bit != 0 && bit != 1))
        return ks_reply_error(out, "ERR bit is not an integer or out of range");
    bitmap_edit change;
    if (!bitmap_edit_begin(&change, k, args[1], /*bits=*/offset + 1, call, out))
        return 0;
    fc_resp_put_integer(out, bit_at(string_of(change.e), offset));
    bitmap_write(&change, offset, /*width=*/1, (uint64_t)bit);
    bitmap_edit_end(&change);
    return 0;
}

/* --- BITCOUNT and BITPOS ------------------------------------------------------------------------------------------ */

/* An inclusive range. It is empty if first > last. */
typedef struct bit_range {
    int64_t first, last;
} bit_range;

/* Parses BIT or BYTE, and stores the number of bits in that unit. */
static bool read_unit(fc_slice text, int64_t *bits, fc_resp_out *out)
{
    if (fc_arg_is(text, "bit"))
        *bits = 1;
    else if (fc_arg_is(text, "byte"))
        *bits = 8;
    else
        return ks_reply_syntax(out);
    return true;
}

/* Converts a range in units of `unit` bits, in which negative indexes count from the end, to bit offsets within `s`. */
static bit_range resolve_range(fc_slice s, bit_range r, int64_t unit)
{
    int64_t length = (int64_t)s.n * 8 / unit;
    if (r.first < 0)
        r.first += length;
    if (r.last < 0)
        r.last += length;

    if (r.first < 0)
        r.first = 0;
    if (r.last < 0)
        r.last = 0;
    if (r.last >= length)
        r.last = length - 1;

    if (r.first > r.last)
        return (bit_range){.first = 1, .last = 0}; /* An empty range. */
    return (bit_range){r.first * unit, (r.last + 1) * unit - 1};
}

/* Returns whether the range continues with 64 bits that start at a byte boundary, and stores them in *word. */
static bool peek_word(fc_slice s, bit_range r, uint64_t *word)
{
    if (r.first % 8 || r.last - r.first < 63)
        return false;
    memcpy(word, s.p + r.first / 8, sizeof *word);
    return true;
}

/* Counts the set bits in the range, 64 at a time where it can. */
static int64_t count_bits(fc_slice s, bit_range r)
{
    int64_t count = 0;
    while (r.first <= r.last) {
        uint64_t word;
        if (peek_word(s, r, &word)) {
            count += __builtin_popcountll(word);
            r.first += 64;
        } else {
            count += bit_at(s, (uint64_t)r.first);
            r.first++;
        }
    }
    return count;
}

/* Returns the offset of the first bit in the range that equals `bit`, or -1. */
static int64_t find_bit(fc_slice s, bit_range r, bool bit)
{
    uint64_t word_without_bit = bit ? 0 : UINT64_MAX;
    while (r.first <= r.last) {
        uint64_t word;
        if (peek_word(s, r, &word) && word == word_without_bit)
            r.first += 64;
        else if (bit_at(s, (uint64_t)r.first) == bit)
            return r.first;
        else
            r.first++;
    }
    return -1;
}

/* Implements `BITCOUNT key [start end [BYTE|BIT]]`. */
static int bitcount(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find_typed(k, args[1], KV_STRING, call, out, ks_reply_zero);
    bit_range r = {.first = 0, .last = -1}; /* The whole string. */
    int64_t bits_per_unit = 8;
    if (e == NULL)
        return 0;
    if (argc == 3 || argc > 5) /* A start needs an end. */
        return ks_reply_syntax(out);
    if (argc > 2 && !ks_read_integer_or_reply(args[2], &r.first, out))
        return 0;
    if (argc > 2 && !ks_read_integer_or_reply(args[3], &r.last, out))
        return 0;
    /* A reversed negative range is empty, but resolve_range could clamp both of its ends to 0. */
    if (r.first < 0 && r.first > r.last) {
        ks_reply_zero(out);
        return 0;
    }
    if (argc == 5 && !read_unit(args[4], &bits_per_unit, out))
        return 0;
    r = resolve_range(string_of(e), r, bits_per_unit);
    fc_resp_put_integer(out, count_bits(string_of(e), r));
    return 0;
}

/* Implements `BITPOS key bit [start [end [BYTE|BIT]]]`. A missing key counts as a string of zeros. */
static int bitpos(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    bit_range r = {.first = 0, .last = -1}; /* The whole string. */
    int64_t bit;
    int64_t bits_per_unit = 8;
    if (!ks_read_integer_or_reply(args[2], &bit, out))
        return 0;
    if (bit != 0 && bit != 1)
        return ks_reply_error(out, "ERR The bit argument must be 1 or 0.");
    entry *e = ks_find(k, args[1], call);
    if (e == NULL)
        return ks_reply_integer(out, bit ? -1 : 0);
    if (!ks_check_type(e, KV_STRING, out))
        return 0;
    if (argc > 6)
        return ks_reply_syntax(out);
    if (argc > 3 && !ks_read_integer_or_reply(args[3], &r.first, out))
        return 0;
    /* Redis checks the unit before the end, which decides the error if both are invalid. */
    if (argc > 5 && !read_unit(args[5], &bits_per_unit, out))
        return 0;
    if (argc > 4 && !ks_read_integer_or_reply(args[4], &r.last, out))
        return 0;
    r = resolve_range(string_of(e), r, bits_per_unit);
    int64_t found = find_bit(string_of(e), r, bit);
    /* Unless the range has an explicit end, the string counts as padded with zeros. */
    bool in_padding = found < 0 && !bit && argc < 5 && r.first <= r.last;
    return ks_reply_integer(out, in_padding ? r.last + 1 : found);
}

/* --- BITOP -------------------------------------------------------------------------------------------------------- */

typedef enum bit_operation { BIT_AND, BIT_OR, BIT_XOR, BIT_NOT, BIT_OPERATIONS } bit_operation;

static inline uint64_t combine_word(bit_operation operation, uint64_t a, uint64_t b)
{
    if (operation == BIT_AND)
        return a & b;
    if (operation == BIT_OR)
        return a | b;
    return a ^ b; /* XOR, and also NOT, for which `a` is all ones. */
}

/* Applies the operation to `to` in place, with the bytes of `from`: eight at a time, and then the rest. */
static void combine(bit_operation operation, char *to, fc_slice from)
{
    size_t i = 0;
    for (; i + 8 <= from.n; i += 8) {
        uint64_t a, b;
        memcpy(&a, to + i, 8);
        memcpy(&b, from.p + i, 8);
        a = combine_word(operation, a, b);
        memcpy(to + i, &a, 8);
    }
    for (; i < from.n; i++)
        to[i] = (char)combine_word(operation, (uint8_t)to[i], (uint8_t)from.p[i]);
}

/* Returns the `longest` bytes of the result, which the caller frees. A missing or shorter source counts as zeros. */
static char *combine_all(const fc_keyspace *k, bit_operation operation, const fc_slice *keys, uint32_t n,
                         size_t longest, const fc_call *call)
{
    /* NOT is computed as XOR with all ones. */
    bool starts_with_ones = operation == BIT_AND || operation == BIT_NOT;
    char *result = ks_malloc(longest);
    memset(result, starts_with_ones ? 0xFF : 0, longest);
    size_t shortest = longest;
    for (uint32_t i = 0; i < n; i++) {
        const entry *e = ks_peek(k, keys[i], call->now_ms);
        fc_slice value = e != NULL ? string_of(e) : (fc_slice){"", 0};
        shortest = value.n < shortest ? value.n : shortest;
        combine(operation, result, value);
    }
    /* Beyond the shortest source, AND meets its padding of zeros. */
    if (operation == BIT_AND)
        memset(result + shortest, 0, longest - shortest);
    return result;
}

/* Implements `BITOP operation destination key...`. An empty result deletes the destination. */
static int bitop(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    static const char *const NAMES[BIT_OPERATIONS] = {"and", "or", "xor", "not"};
    bit_operation operation = BIT_AND;
    while (operation < BIT_OPERATIONS && !fc_arg_is(args[1], NAMES[operation]))
        operation++;
    if (operation == BIT_OPERATIONS)
        return ks_reply_syntax(out);
    if (operation == BIT_NOT && argc != 4)
        return ks_reply_error(out, "ERR BITOP NOT must be called with a single source key.");
    size_t longest = 0;
    for (uint32_t i = 3; i < argc; i++) {
        const entry *e = ks_find_source(k, args[i], call);
        if (!ks_check_type(e, KV_STRING, out))
            return 0;
        if (e != NULL && string_of(e).n > longest)
            longest = string_of(e).n;
    }
    /* The result exists twice while it is copied into the keyspace. */
    if (!ks_reserve_memory(k, 2 * longest, call, out))
        return 0;
    entry *old = ks_find(k, args[2], call);
    if (longest > 0) {
        char *result = combine_all(k, operation, args + 3, argc - 3, longest, call);
        entry *stored = ks_put_string(k, args[2], old, (fc_slice){result, longest}, /*keep=*/false, call);
        stored->flags |= EDITED; /* OBJECT ENCODING then reports "raw", as in Redis. */
        ks_notify(k, FC_NOTIFY_STRING, "set", args[2]);
        free(result);
    } else if (old != NULL) {
        ks_delete_key(k, old);
    }
    return ks_reply_integer(out, (int64_t)longest);
}

const fc_command ks_bitmap_commands[] = {
    KS_COMMAND("bitcount", -2, bitcount, "2.6.0", "key [start end [BYTE|BIT]]", "Count the set bits of a string",
               READONLY, GROUP_BITMAP, .keys = {KEY(1, READS)}),
    KS_COMMAND("bitfield", -2, ks_cmd_bitfield, "3.2.0",
               "key [(GET encoding offset)|([OVERFLOW overflow] ((SET encoding offset value)|(INCRBY encoding offset "
               "increment)))]...",
               "Read and modify integers of any width in a string", GROWS | AMPLIFIES, GROUP_BITMAP,
               .keys = {KEY(1, KEY_RW | KEY_ACCESS | KEY_UPDATE | KEY_VARIABLE)}, .find_keys = ks_find_bitfield_keys),
    KS_COMMAND("bitfield_ro", -2, ks_cmd_bitfield_ro, "6.0.0", "key [(GET encoding offset)]...",
               "Read integers of any width from a string", READONLY | FAST, GROUP_BITMAP, .keys = {KEY(1, READS)}),
    KS_COMMAND("bitop", -4, bitop, "2.6.0", "(AND|OR|XOR|NOT) destination key...",
               "Combine strings bitwise and store the result", GROWS | AMPLIFIES, GROUP_BITMAP,
               .keys = {KEY(2, OVERWRITES), KEYS(3, -1, 1, READS)}),
    KS_COMMAND("bitpos", -3, bitpos, "2.8.7", "key bit [start [end [BYTE|BIT]]]",
               "Find the first set or clear bit of a string", READONLY, GROUP_BITMAP, .keys = {KEY(1, READS)}),
    KS_COMMAND("getbit", 3, getbit, "2.2.0", "key offset", "Get one bit of a string", READONLY | FAST, GROUP_BITMAP,
               .keys = {KEY(1, READS)}),
    KS_COMMAND("setbit", 4, setbit, "2.2.0", "key offset bit", "Set or clear one bit of a string", GROWS | AMPLIFIES,
               GROUP_BITMAP, .keys = {KEY(1, UPDATES | KEY_ACCESS)}),
    {0},
};
