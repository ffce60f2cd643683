#include "fc/base/event.h"
#include "fc/kv/rdb.h"
#include "value.h"

/* The first byte of a record that is not a key. */
enum {
    OPCODE_FIRST = 240,
    OPCODE_SLOT_SIZES = 244,
    OPCODE_MODULE_DATA = 247,
    OPCODE_IDLE_TIME = 248,
    OPCODE_FREQUENCY = 249,
    OPCODE_PROPERTY = 250,
    OPCODE_TABLE_SIZES = 251,
    OPCODE_EXPIRES_MS = 252,
    OPCODE_EXPIRES_SECONDS = 253,
    OPCODE_DATABASE = 254,
    OPCODE_END = 255,
};
/* The tags of the items that a module writes. */
enum { MODULE_END, MODULE_SIGNED, MODULE_UNSIGNED, MODULE_FLOAT, MODULE_DOUBLE, MODULE_STRING };

#define HEADER_BYTES 9u
#define FIRST_VERSION_WITH_CHECKSUM 5u
#define MODULE_NAME_BYTES 9u

struct fc_rdb_parser {
    uint64_t memory_max;
    fc_hash_key hash_key;
    uint64_t offset, crc; /* Length and checksum of the input that has been consumed. */
    uint64_t version, db;
    uint64_t expires_ms; /* Expiry time of the next key. */
    fc_grow text;        /* Decoded key or library. */
    rdb_writer payload;
    char module[MODULE_NAME_BYTES];
};

fc_rdb_parser *fc_rdb_parser_new(uint64_t memory_max, const uint64_t seed[2])
{
    fc_rdb_parser *p = ks_malloc(sizeof *p);
    *p = (fc_rdb_parser){.memory_max = memory_max,
                         .hash_key = {seed[0], seed[1]},
                         .text = {.max = SIZE_MAX},
                         .payload = rdb_writer_of(SIZE_MAX)};
    return p;
}

void fc_rdb_parser_free(fc_rdb_parser *p)
{
    if (p == NULL)
        return;
    fc_grow_reset(&p->text, 0);
    fc_grow_reset(&p->payload.out, 0);
    free(p);
}

static bool fits(void *owner, uint64_t bytes) { return bytes <= ((fc_rdb_parser *)owner)->memory_max; }

/* Returns the length of the product name with which a file's header starts, or 0 if the name is unknown. */
static size_t magic_length(fc_slice header)
{
    if (memcmp(header.p, "REDIS", 5) == 0)
        return 5;
    if (memcmp(header.p, "VALKEY", 6) == 0)
        return 6;
    return 0;
}

/* Reads the header, which is a product name followed by the digits of the RDB version. */
static void read_header(fc_rdb_parser *p, rdb_reader *r)
{
    fc_slice header = rdb_read_bytes(r, HEADER_BYTES);
    if (r->error != NULL)
        return;
    size_t version_at = magic_length(header);
    size_t at = version_at;
    if (version_at > 0)
        for (; at < HEADER_BYTES && header.p[at] >= '0' && header.p[at] <= '9'; at++)
            p->version = p->version * 10 + (uint64_t)(header.p[at] - '0');
    bool is_parsed_whole = at == HEADER_BYTES;
    if (!is_parsed_whole || p->version == 0)
        rdb_fail(r, header.p, "the file does not start with an RDB header, such as REDIS0010");
    else if (!rdb_is_known_version(p->version))
        rdb_fail_unsupported(r, header.p + version_at,
                             "the RDB version is newer than those of Redis 8.8 and Valkey 9.1");
}

/* Verifies the checksum at the end of the file, which covers everything up to and including the end opcode. */
static void read_checksum(const fc_rdb_parser *p, rdb_reader *r, const char *opcode_at)
{
    uint64_t stored = p->version >= FIRST_VERSION_WITH_CHECKSUM ? rdb_read_le(r, 8) : 0;
    if (stored != 0 && stored != rdb_crc64(p->crc, opcode_at, 1)) /* With `rdbchecksum no`, Redis stores 0. */
        rdb_fail(r, opcode_at + 1, "the checksum does not match the data before it");
}

/* Skips a module's auxiliary data, and returns the module's name. The name is stored in the highest bits of the
 * module's ID, with 6 bits per letter. */
static fc_slice read_module_data(fc_rdb_parser *p, rdb_reader *r)
{
    static const char LETTERS[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    uint64_t id = rdb_read_length(r);
    for (unsigned i = 0; i < MODULE_NAME_BYTES; i++) {
        unsigned shift = 64 - 6 * (i + 1);
        p->module[i] = LETTERS[(id >> shift) & 0x3F];
    }
    for (uint64_t tag = rdb_read_length(r); tag != MODULE_END; tag = rdb_read_length(r)) {
        if (tag == MODULE_SIGNED || tag == MODULE_UNSIGNED)
            rdb_read_length(r);
        else if (tag == MODULE_FLOAT)
            rdb_read_bytes(r, 4);
        else if (tag == MODULE_DOUBLE)
            rdb_read_bytes(r, 8);
        else if (tag == MODULE_STRING)
            rdb_read_string(r, &p->text);
        else
            rdb_fail(r, r->p - 1, "a module's data has an unknown tag");
    }
    return (fc_slice){p->module, MODULE_NAME_BYTES};
}

/* Builds the payload from the value's bytes in the file. */
static fc_slice make_payload(fc_rdb_parser *p, uint8_t type, fc_slice encoded)
{
    rdb_writer *w = &p->payload;
    const size_t kept_capacity = 1u << 20;
    fc_grow_reset(&w->out, kept_capacity);
    rdb_write_byte(w, type);
    rdb_write_bytes(w, encoded.p, encoded.n);
    rdb_write_footer(w);
    if (w->failed)
        fc_out_of_memory(encoded.n);
    return (fc_slice){w->out.p, w->out.len};
}

/* Reads and validates a key and its value, and stores them in `record` as a DUMP payload. Returns false for an empty
 * collection. Old versions of Redis could write one, and Redis skips it too. */
static bool read_key(fc_rdb_parser *p, rdb_reader *r, const char *type_at, fc_rdb_record *record)
{
    fc_slice key = rdb_read_string(r, &p->text);
    if (r->error != NULL)
        return false;
    const char *value_at = r->p;
    rdb_value v = rdb_read_value(r, type_at, &p->hash_key);
    bool found = r->error == NULL && !rdb_value_is_empty(&v);
    /* After an error, the key's name tells the caller which value is at fault. */
    if (found || r->error != NULL)
        record->key = key;
    if (found) {
        record->expires_ms = p->expires_ms;
        record->data = make_payload(p, (uint8_t)*type_at, (fc_slice){value_at, (size_t)(r->p - value_at)});
    }
    /* An expiry time applies to one key. After an error it is kept, because a truncated record is parsed again. */
    if (r->error == NULL)
        p->expires_ms = 0;
    rdb_value_free(&v);
    return found;
}

static void skip_lengths(rdb_reader *r, unsigned count)
{
    for (unsigned i = 0; i < count; i++)
        rdb_read_length(r);
}

/* Reads one record. Returns FC_RDB_MORE if it is of no interest to the caller. Errors are in `r`. */
static fc_rdb_status read_record(fc_rdb_parser *p, rdb_reader *r, fc_rdb_record *record)
{
    const char *at = r->p;
    uint8_t opcode = rdb_read_byte(r);
    int64_t expires;
    switch (opcode) {
    case OPCODE_END:
        read_checksum(p, r, at);
        return FC_RDB_END;
    case RDB_OPCODE_FUNCTION:
        record->data = rdb_read_string(r, &p->text);
        return FC_RDB_LIBRARY;
    case OPCODE_MODULE_DATA:
        record->data = read_module_data(p, r);
        return FC_RDB_MODULE_DATA;
    case OPCODE_DATABASE:
        p->db = rdb_read_length(r);
        break;
    case OPCODE_EXPIRES_MS:
    case OPCODE_EXPIRES_SECONDS:
        expires = opcode == OPCODE_EXPIRES_MS ? rdb_read_signed(r, 8) : rdb_read_signed(r, 4) * 1000;
        /* 0 would mean no expiry, so a time that is not positive becomes 1, which is just as much in the past. */
        p->expires_ms = expires > 0 ? (uint64_t)expires : 1;
        break;
    /* The following records describe the server that wrote the file, or hints for it, and are skipped. */
    case OPCODE_PROPERTY:
        rdb_read_string(r, &p->text);
        rdb_read_string(r, &p->text);
        break;
    case OPCODE_FREQUENCY:
        rdb_read_byte(r);
        break;
    case OPCODE_IDLE_TIME:
        skip_lengths(r, 1);
        break;
    case OPCODE_TABLE_SIZES:
        skip_lengths(r, 2);
        break;
    case OPCODE_SLOT_SIZES:
        skip_lengths(r, 3);
        break;
    default:
        if (opcode >= OPCODE_FIRST)
            rdb_fail(r, at, "the type of the record is unknown");
        else if (read_key(p, r, at, record))
            return FC_RDB_KEY;
    }
    return FC_RDB_MORE;
}

/* Parses `input` up to the next record of interest. A truncated record is not consumed: FC_RDB_MORE asks the caller to
 * pass it again with more input. */
fc_rdb_status fc_rdb_parse(fc_rdb_parser *p, fc_slice input, fc_rdb_record *record)
{
    fc_rdb_status status = FC_RDB_MORE;
    *record = (fc_rdb_record){0};
    while (status == FC_RDB_MORE) {
        rdb_reader r = rdb_reader_of((fc_slice){input.p + record->used, input.n - record->used});
        r.fits = fits;
        r.owner = p;
        if (p->offset == 0)
            read_header(p, &r);
        else
            status = read_record(p, &r, record);
        record->db = p->db;
        record->offset = p->offset + r.error_at;
        record->error = r.error;
        if (r.error == RDB_TRUNCATED)
            return FC_RDB_MORE;
        if (r.error != NULL)
            return r.unsupported ? FC_RDB_UNSUPPORTED : FC_RDB_CORRUPT;
        /* The record is complete, so it now counts towards the file's checksum and offset. */
        size_t consumed = (size_t)(r.p - r.start);
        p->crc = rdb_crc64(p->crc, r.start, consumed);
        p->offset += consumed;
        record->used += consumed;
    }
    return status;
}
