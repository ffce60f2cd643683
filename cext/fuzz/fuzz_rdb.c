/* Parses the input as an RDB file if it starts like one, and otherwise as the body of a RESTORE payload, to which the
 * right checksum is added. Checks that a rejected payload changes nothing, and that an accepted value is the same after
 * DUMP and RESTORE and after a snapshot. */
#include <stdlib.h>

#include "fc/kv/keyspace.h"
#include "fc/kv/rdb.h"
#include "kv/rdb/format.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define MEMORY_MAX (16u << 20)
#define WORD(text) ((fc_slice){text, sizeof text - 1})
#define RUN(k, ...) run(k, (const fc_slice[]){__VA_ARGS__}, sizeof((fc_slice[]){__VA_ARGS__}) / sizeof(fc_slice))

static fc_resp_out out;

static void require(bool condition)
{
    if (!condition)
        abort();
}

/* Returns the first byte of the reply, which is in `out`. */
static char run(fc_keyspace *k, const fc_slice *args, uint32_t argc)
{
    const fc_call call = {.index = 1, .memory = {.hard = MEMORY_MAX}}; /* At time 0, no field has expired. */
    out.n = 0;
    require(fc_keyspace_run(k, fc_command_find(args[0]), args, argc, &call, &out) == 0 && !out.failed);
    return out.p[0];
}

static uint64_t checksum(fc_keyspace *k)
{
    uint64_t sum;
    require(fc_keyspace_checksum_begin(k, 0) == 0);
    while (fc_keyspace_checksum_next(k, 1u << 20, &sum))
        ;
    fc_keyspace_snapshot_end(k);
    return sum;
}

static void check_dump(fc_keyspace *k)
{
    require(RUN(k, WORD("dump"), WORD("a")) == '$');
    char *text, *reply = out.p;
    size_t size = out.n, n = strtoull(reply + 1, &text, 10);
    out = fc_resp_out_growing(out.max, 2);
    if (RUN(k, WORD("restore"), WORD("b"), WORD("0"), {text + 2, n}) == '+')
        require(RUN(k, WORD("dump"), WORD("b")) == '$' && out.n == size && memcmp(out.p, reply, size) == 0);
    else
        require(memcmp(out.p, "-OOM", 4) == 0);
    free(reply);
}

static void check_snapshot(fc_keyspace *k)
{
    fc_keyspace *loaded = fc_keyspace_new(&(fc_keyspace_options){.seed = {3, 4}});
    fc_grow snapshot = {.max = SIZE_MAX};
    size_t used;
    require(fc_keyspace_snapshot_begin(k) == 0);
    while (fc_keyspace_snapshot_next(k, 1u << 20, &snapshot) > 0)
        ;
    fc_keyspace_snapshot_end(k);
    require(fc_keyspace_load(loaded, snapshot.p, snapshot.len, &used) == 0);
    require(checksum(loaded) == checksum(k));
    fc_grow_reset(&snapshot, 0);
    fc_keyspace_free(loaded);
}

/* Returns the checksum of the restored key, or 0 if the payload is rejected. */
static uint64_t restore(fc_slice payload)
{
    fc_keyspace *k = fc_keyspace_new(&(fc_keyspace_options){.seed = {1, 2}});
    RUN(k, WORD("set"), WORD("a"), WORD("old"));
    uint64_t before = checksum(k), after = 0;
    if (RUN(k, WORD("restore"), WORD("a"), WORD("0"), payload, WORD("replace")) == '+') {
        after = checksum(k);
        check_snapshot(k);
        check_dump(k);
    } else {
        require(checksum(k) == before);
    }
    fc_keyspace_free(k);
    return after;
}

/* Feeds the file in growing pieces, as the importer does. */
static void parse_file(fc_slice file)
{
    fc_rdb_parser *p = fc_rdb_parser_new(MEMORY_MAX / 4, (uint64_t[]){5, 6});
    fc_rdb_record record;
    for (size_t at = 0, end = file.n / 3;;) {
        fc_rdb_status status = fc_rdb_parse(p, (fc_slice){file.p + at, end - at}, &record);
        at += record.used;
        require(at <= end && record.offset <= end);
        if (status == FC_RDB_KEY)
            require(restore(record.data) != 0);
        else if (status == FC_RDB_MORE && end < file.n)
            end += (file.n - end + 1) / 2;
        else if (status >= FC_RDB_END)
            break;
    }
    fc_rdb_parser_free(p);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    out = fc_resp_out_growing(1u << 30, 2);
    if (size > 0 && data[0] == 'R') {
        parse_file((fc_slice){(const char *)data, size});
    } else {
        rdb_writer w = rdb_writer_of(SIZE_MAX);
        rdb_write_bytes(&w, (const char *)data, size);
        rdb_write_footer(&w);
        restore((fc_slice){w.out.p, w.out.len});
        free(w.out.p);
    }
    fc_resp_out_free(&out);
    return 0;
}
