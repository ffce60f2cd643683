/* HyperLogLog (Flajolet et al. 2007), with the estimator of Ertl, "New cardinality estimation algorithms for
 * HyperLogLog sketches" (2017).
 *
 * A sketch is a string in Redis's format, so that it can be moved between the two servers:
 *
 *     header   "HYLL", the encoding (0: dense, 1: sparse), 3 unused bytes, and the cached cardinality (8 bytes,
 *              little-endian), whose highest bit marks it as stale
 *     dense    16,384 registers of 6 bits, least significant bit first
 *     sparse   runs of equal registers: 00nnnnnn is n + 1 zeros, 01nnnnnn nnnnnnnn is n + 1 zeros, and 1vvvvvnn is
 *              n + 1 registers with the value v + 1
 *
 * Unlike in Redis, PFCOUNT never refreshes the cached cardinality, because a read must not change replicated state. */
#include <math.h>

#include "fc/base/varint.h"
#include "kv/keyspace/entry.h"
#include "rows.h"

#define INDEX_BITS 14u
#define REGISTERS (1u << INDEX_BITS)
#define RANK_BITS (64u - INDEX_BITS) /* The hash bits whose trailing zeros are counted. */
#define HEADER_BYTES 16u
#define ENCODING_AT 4u
#define CACHE_AT 8u
#define CACHE_STALE (1ull << 63)
#define DENSE_BYTES (HEADER_BYTES + REGISTERS * 6 / 8)
#define SPARSE_BYTES_MAX 3000u /* Redis's default for hll-sparse-max-bytes. */
#define SPARSE_VALUE_MAX 32u

#define CORRUPT "INVALIDOBJ Corrupted HLL object detected"

enum { DENSE, SPARSE };
enum { CODE_LONG_ZEROS = 0x40, CODE_VALUES = 0x80 }; /* The prefixes 01 and 1 of the sparse codes. */

typedef struct sketch {
    uint8_t registers[REGISTERS];
    bool dense; /* A dense sketch was merged into this one. */
} sketch;

/* MurmurHash64A by Austin Appleby, with the seed that Redis uses. */
static uint64_t hash_element(fc_slice element)
{
    const uint64_t multiplier = 0xC6A4A7935BD1E995ull;
    uint64_t hash = 0xADC83B19u ^ (element.n * multiplier);
    for (; element.n >= 8; element.p += 8, element.n -= 8) {
        uint64_t word = fc_get64(element.p) * multiplier;
        word = (word ^ (word >> 47)) * multiplier;
        hash = (hash ^ word) * multiplier;
    }
    if (element.n > 0) {
        char tail[8] = {0};
        memcpy(tail, element.p, element.n);
        hash = (hash ^ fc_get64(tail)) * multiplier;
    }
    hash = (hash ^ (hash >> 47)) * multiplier;
    return hash ^ (hash >> 47);
}

/* --- encodings ---------------------------------------------------------------------------------------------------- */

/* Returns register `index` of a dense sketch, which packs 6 bits per register, least significant bit first. */
static uint8_t dense_get(const char *encoded, uint32_t index)
{
    const uint8_t *p = (const uint8_t *)encoded + HEADER_BYTES + index * 6 / 8;
    uint32_t shift = index * 6 % 8;
    uint32_t bits = p[0];
    if (shift > 2) /* The register continues in the next byte. */
        bits |= (uint32_t)p[1] << 8;
    return (uint8_t)((bits >> shift) & 63);
}

/* Sets a 6-bit register of a dense sketch. Flipping only the bits that differ leaves its neighbours intact. */
static void dense_set(char *encoded, uint32_t index, uint8_t value)
{
    uint8_t *p = (uint8_t *)encoded + HEADER_BYTES + index * 6 / 8;
    uint32_t shift = index * 6 % 8;
    uint32_t difference = (uint32_t)(dense_get(encoded, index) ^ value) << shift;
    p[0] ^= (uint8_t)difference;
    if (shift > 2) /* The register continues in the next byte. */
        p[1] ^= (uint8_t)(difference >> 8);
}

static void raise_register(sketch *s, uint32_t index, uint8_t value)
{
    s->registers[index] = s->registers[index] > value ? s->registers[index] : value;
}

/* Adds an encoded sketch to `s`. Returns false if it is corrupt. */
static bool merge(sketch *s, fc_slice encoded)
{
    if (encoded.p[ENCODING_AT] == DENSE) {
        for (uint32_t i = 0; i < REGISTERS; i++)
            raise_register(s, i, dense_get(encoded.p, i));
        s->dense = true;
        return true;
    }
    const uint8_t *p = (const uint8_t *)encoded.p + HEADER_BYTES;
    const uint8_t *end = (const uint8_t *)encoded.p + encoded.n;
    uint32_t index = 0;
    while (p < end && index < REGISTERS) {
        uint32_t code = *p++;
        /* The codes are 00nnnnnn and 01nnnnnn nnnnnnnn for n + 1 zeros, and 1vvvvvnn for n + 1 registers of value v +
         * 1. */
        if (code < CODE_LONG_ZEROS) {
            index += code + 1;
        } else if (code < CODE_VALUES) {
            if (p == end)
                return false;
            uint32_t low_bits = *p++;
            index += ((code & 0x3F) << 8 | low_bits) + 1;
        } else {
            uint8_t value = (uint8_t)(((code >> 2) & 31) + 1);
            for (uint32_t run = (code & 3) + 1; run > 0; run--, index++)
                if (index < REGISTERS)
                    raise_register(s, index, value);
        }
    }
    return p == end && index == REGISTERS;
}

/* Returns the length of the run of equal registers that starts at `index`. One code holds at most four that are not
 * zero. */
static uint32_t run_length(const sketch *s, uint32_t index)
{
    uint8_t value = s->registers[index];
    uint32_t end = index + 1;
    /* Long runs of zeros are common, so skip them eight at a time. */
    while (value == 0 && end + 8 <= REGISTERS && fc_get64((const char *)s->registers + end) == 0)
        end += 8;
    while (end < REGISTERS && s->registers[end] == value && (value == 0 || end - index < 4))
        end++;
    return end - index;
}

/* Writes the sparse encoding after the header. Returns the total length, or 0 if the sketch must be dense. */
static size_t encode_sparse(const sketch *s, char *encoded)
{
    size_t length = HEADER_BYTES;
    uint32_t index = 0;
    while (index < REGISTERS) {
        uint32_t value = s->registers[index];
        uint32_t run = run_length(s, index);
        index += run;
        /* The codes are 1vvvvvnn for n + 1 registers of value v + 1, and 01nnnnnn nnnnnnnn or 00nnnnnn for n + 1
         * zeros. */
        if (value != 0) {
            encoded[length++] = (char)(CODE_VALUES | (value - 1) << 2 | (run - 1));
        } else if (run > 64) { /* The short code has 6 bits for the length. */
            encoded[length++] = (char)(CODE_LONG_ZEROS | (run - 1) >> 8);
            encoded[length++] = (char)(run - 1);
        } else {
            encoded[length++] = (char)(run - 1);
        }
        if (value > SPARSE_VALUE_MAX || length > SPARSE_BYTES_MAX)
            return 0;
    }
    return length;
}

/* Stores an encoded sketch that has changed, keeping the key's TTL. */
static void store_encoded(fc_keyspace *k, fc_slice key, entry *e, char *encoded, size_t length, const fc_call *call)
{
    fc_put64(encoded + CACHE_AT, fc_get64(encoded + CACHE_AT) | CACHE_STALE);
    entry *stored = ks_put_string(k, key, e, (fc_slice){encoded, length}, /*keep=*/true, call);
    stored->flags |= EDITED;
    ks_notify(k, FC_NOTIFY_STRING, "pfadd", key);
}

/* Stores the sketch in the sparse encoding, unless that cannot hold it or a dense sketch was merged into it. */
static void store(fc_keyspace *k, fc_slice key, entry *e, const sketch *s, const fc_call *call)
{
    char encoded[DENSE_BYTES] = "HYLL";
    size_t length = s->dense ? 0 : encode_sparse(s, encoded); /* 0 means that it must be dense. */
    if (length > 0) {
        encoded[ENCODING_AT] = SPARSE;
    } else {
        encoded[ENCODING_AT] = DENSE;
        for (uint32_t i = 0; i < REGISTERS; i++)
            dense_set(encoded, i, s->registers[i]);
        length = DENSE_BYTES;
    }
    store_encoded(k, key, e, encoded, length, call);
}

static bool has_sketch_header(fc_slice s)
{
    if (s.n < HEADER_BYTES || memcmp(s.p, "HYLL", 4) != 0)
        return false;
    return s.p[ENCODING_AT] == SPARSE || (s.p[ENCODING_AT] == DENSE && s.n == DENSE_BYTES);
}

/* Returns true if `e` is NULL or has the header of a sketch. Otherwise replies with an error. */
static bool check_sketch(const entry *e, fc_resp_out *out)
{
    if (e == NULL)
        return true;
    if (!ks_check_type(e, KV_STRING, out))
        return false;
    if (!has_sketch_header(string_of(e)))
        return ks_reply_error(out, "WRONGTYPE Key is not a valid HyperLogLog string value.");
    return true;
}

/* Adds the sketches at `keys` to `s`. Returns false after an error reply. */
static bool merge_keys(sketch *s, fc_keyspace *k, const fc_slice *keys, uint32_t n, const fc_call *call,
                       fc_resp_out *out)
{
    for (uint32_t i = 0; i < n; i++) {
        const entry *e = ks_find_source(k, keys[i], call);
        if (!check_sketch(e, out))
            return false;
        if (e != NULL && !merge(s, string_of(e)))
            return ks_reply_error(out, CORRUPT);
    }
    return true;
}

/* --- the estimator (Ertl's algorithm 6) --------------------------------------------------------------------------- */

/* Returns Ertl's correction for the fraction `x` of registers that are zero. The series is summed until it stops
 * changing. */
static double sigma(double x)
{
    if (x == 1)
        return INFINITY;
    double sum = x;
    double previous_sum = -1;
    for (double weight = 1; sum != previous_sum; weight *= 2) {
        previous_sum = sum;
        x *= x;
        sum += x * weight;
    }
    return sum;
}

/* Returns Ertl's correction for the fraction `x` of registers that are below their maximum. The series is summed until
 * it stops changing. */
static double tau(double x)
{
    if (x == 0 || x == 1)
        return 0;
    double sum = 1 - x;
    double previous_sum = -1;
    for (double weight = 0.5; sum != previous_sum; weight /= 2) {
        previous_sum = sum;
        x = sqrt(x);
        sum -= (1 - x) * (1 - x) * weight;
    }
    return sum / 3;
}

/* Estimates the cardinality from the histogram of the register values, by algorithm 6 of Ertl (2017), whose names `m`
 * (the number of registers) and `z` it keeps. */
static int64_t estimate(const sketch *s)
{
    const double m = REGISTERS;
    uint32_t histogram[64] = {0}; /* A register has 6 bits. */
    for (uint32_t i = 0; i < REGISTERS; i++)
        histogram[s->registers[i]]++;
    double z = m * tau((m - histogram[RANK_BITS + 1]) / m);
    for (uint32_t rank = RANK_BITS; rank > 0; rank--)
        z = (z + histogram[rank]) / 2;
    z += m * sigma(histogram[0] / m);
    const double alpha_infinity = 0.5 / M_LN2;
    double cardinality = alpha_infinity * m * m / z;
    return cardinality < 0x1p63 ? llround(cardinality) : INT64_MAX;
}

/* --- commands ----------------------------------------------------------------------------------------------------- */

/* Returns the value that an element gives to its register, and stores that register's number in *index. */
static uint8_t rank_of(fc_slice element, uint32_t *index)
{
    uint64_t hash = hash_element(element);
    *index = hash % REGISTERS;
    uint64_t sentinel = 1ull << RANK_BITS; /* It limits the count of zeros. */
    return (uint8_t)(1 + __builtin_ctzll((hash >> INDEX_BITS) | sentinel));
}

/* Implements PFADD without decoding all registers. Returns whether the sketch has changed. */
static bool add_to_dense(fc_keyspace *k, entry *e, const fc_slice *args, uint32_t argc, const fc_call *call)
{
    char copy[DENSE_BYTES];
    const char *encoded = string_of(e).p;
    for (uint32_t i = 2; i < argc; i++) {
        uint32_t index;
        uint8_t rank = rank_of(args[i], &index);
        if (rank <= dense_get(encoded, index))
            continue;
        if (encoded != copy) { /* The sketch is copied at the first change. */
            memcpy(copy, encoded, DENSE_BYTES);
            encoded = copy;
        }
        dense_set(copy, index, rank);
    }
    if (encoded == copy)
        store_encoded(k, args[1], e, copy, DENSE_BYTES, call);
    return encoded == copy;
}

/* Implements PFADD, which replies 1 if it created the key or raised a register. A sparse sketch is decoded and encoded
 * again. */
static int pfadd(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    entry *e = ks_find(k, args[1], call);
    if (!check_sketch(e, out))
        return 0;
    if (e != NULL && string_of(e).p[ENCODING_AT] == DENSE)
        return ks_reply_integer(out, add_to_dense(k, e, args, argc, call));
    sketch s = {0};
    bool changed = e == NULL;
    if (e != NULL && !merge(&s, string_of(e)))
        return ks_reply_error(out, CORRUPT);
    for (uint32_t i = 2; i < argc; i++) {
        uint32_t index;
        uint8_t rank = rank_of(args[i], &index);
        changed |= rank > s.registers[index];
        raise_register(&s, index, rank);
    }
    if (changed)
        store(k, args[1], e, &s, call);
    return ks_reply_integer(out, changed);
}

static int pfcount(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    sketch s = {0};
    if (merge_keys(&s, k, args + 1, argc - 1, call, out))
        fc_resp_put_integer(out, estimate(&s));
    return 0;
}

/* Implements `PFMERGE destination [source ...]`. The destination is itself one of the merged sketches. */
static int pfmerge(fc_keyspace *k, const fc_slice *args, uint32_t argc, const fc_call *call, fc_resp_out *out)
{
    sketch s = {0};
    if (!merge_keys(&s, k, args + 1, argc - 1, call, out))
        return 0;
    store(k, args[1], ks_find(k, args[1], call), &s, call);
    return ks_reply_ok(out);
}

const fc_command ks_hyperloglog_commands[] = {
    KS_COMMAND("pfadd", -2, pfadd, "2.8.9", "key [element...]", "Add elements to a HyperLogLog",
               GROWS | AMPLIFIES | FAST, GROUP_HYPERLOGLOG, .keys = {KEY(1, INSERTS)}),
    KS_COMMAND("pfcount", -2, pfcount, "2.8.9", "key...", "Estimate the number of distinct elements in HyperLogLogs",
               READONLY, GROUP_HYPERLOGLOG, .keys = {KEYS(1, -1, 1, KEY_RW | KEY_ACCESS)}),
    KS_COMMAND("pfmerge", -2, pfmerge, "2.8.9", "destination [source...]", "Merge HyperLogLogs into the first one",
               GROWS | AMPLIFIES, GROUP_HYPERLOGLOG,
               .keys = {KEY(1, KEY_RW | KEY_ACCESS | KEY_INSERT), KEYS(2, -1, 1, READS)}),
    {0},
};
