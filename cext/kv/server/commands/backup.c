/* BACKUP: a copy of a shard as its node makes them for itself, given out piece by piece to who asks.
 *
 *     BACKUP BEGIN slot              how many writes there have been: the copy is to have them
 *     BACKUP OPEN slot writes        nothing while it is being made; then number, first and last slot, position, keys,
 *                                    bytes. The file stays there for this connection, whatever follows it
 *     BACKUP READ offset count
 *
 * Available keys are in no shard. They are named, and then read as by any client:
 *
 *     BACKUP SPACES                  prefix and kind of each
 *     BACKUP KEYS prefix part after  as fc_available_list says; nothing where other nodes have that part
 *
 * Who asks for one piece after the other, and writes them down, takes no more of the loop than any other client. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "kv/server/internal.h"

#define PART_MAX (256u << 10)

/* The shard whose leader this node is; NULL: answered. */
static shard *led_shard(client *c, fc_slice text)
{
    server *s = c->s;
    int64_t slot;
    if (!arg_number(text, &slot) || slot < 0 || slot >= FC_CRC16_SLOTS) {
        PUT_ERROR(&s->out, "ERR Invalid or out of range slot");
        return NULL;
    }
    if (s->alone)
        return s->alone;
    /* By its lease: one that has lost its place without knowing would lack what was answered since. */
    shard *sh = shard_of_slot(s, (uint32_t)slot);
    if (source_of(c, sh, false, FC_KV_LEASE) == FROM_HERE)
        return sh;
    const char *why = route_elsewhere(s, (uint32_t)slot);
    fc_resp_put_error(&s->out, why, strlen(why));
    return NULL;
}

static bool has_copy(const shard *sh, uint64_t writes) { return sh->copied.bytes && sh->copied.applied >= writes; }

static void begin(client *c, const fc_slice *args)
{
    shard *sh = led_shard(c, args[2]);
    if (!sh)
        return;
    sh->copy_asked |= !has_copy(sh, sh->applied);
    c->copy_failures = c->s->copy_failures;
    fc_resp_put_integer(&c->s->out, (int64_t)sh->applied);
}

static void put_copy(client *c, const shard *sh)
{
    server *s = c->s;
    const slot_group *g = s->groups ? &s->groups[sh->number] : &(slot_group){.last = FC_CRC16_SLOTS - 1};
    const uint64_t figures[] = {sh->number, g->first, g->last, sh->copied.position, sh->copied.keys, sh->copied.bytes};
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, FC_ARRAY_LEN(figures));
    for (size_t i = 0; i < FC_ARRAY_LEN(figures); i++)
        fc_resp_put_integer(&s->out, (int64_t)figures[i]);
}

bool copies_failed_for(const client *c) { return c->s->stats.copy_error && c->copy_failures != c->s->copy_failures; }

void backup_end(client *c)
{
    if (c->backup)
        fc_file_close(c->backup);
    c->backup = NULL;
}

static void open_copy(client *c, const fc_slice *args)
{
    server *s = c->s;
    char name[COPY_NAME];
    int64_t writes;
    const shard *sh = led_shard(c, args[2]);
    if (!sh)
        return;
    backup_end(c);
    if (!arg_number(args[3], &writes) || writes < 0) {
        PUT_ERROR(&s->out, "ERR say how many writes it is to have, as BACKUP BEGIN has answered");
    } else if (has_copy(sh, (uint64_t)writes)) {
        copies_name(name, (copy_id){sh->number, sh->copied.position});
        int error = fc_disk_file(s->disk, name, FC_FILE_READ, &c->backup);
        if (error)
            answer_error(&s->out, "ERR the copy cannot be read: %s", strerror(-error));
        else
            put_copy(c, sh);
    } else if (copies_failed_for(c) || (s->stats.copy_error && !sh->copy_asked && !s->copying)) {
        answer_error(&s->out, "ERR no copy can be made: %s", strerror(-s->stats.copy_error));
    } else {
        fc_resp_put_null(&s->out);
    }
}

static void read_part(client *c, const fc_slice *args)
{
    fc_resp_out *out = &c->s->out;
    int64_t at, n;
    if (!c->backup) {
        PUT_ERROR(out, "ERR no copy is open: say BACKUP OPEN first");
        return;
    }
    if (!arg_number(args[2], &at) || !arg_number(args[3], &n) || at < 0 || n < 0) {
        PUT_ERROR(out, "ERR value is not an integer or out of range");
        return;
    }
    int64_t left = fc_file_size(c->backup) - at;
    n = n < PART_MAX ? n : PART_MAX;
    n = n < left ? n : left > 0 ? left : 0;
    char *part = malloc((size_t)n + 1);
    int error = part ? fc_file_read(c->backup, part, (size_t)n, (uint64_t)at) : -ENOMEM;
    if (error)
        answer_error(out, "ERR the copy cannot be read: %s", strerror(-error));
    else
        fc_resp_put_blob(out, part, (size_t)n);
    free(part);
}

static void list_spaces(server *s)
{
    static const char *const KINDS[] = {[FC_CRDT_REGISTER] = "register",
                                        [FC_CRDT_SIBLINGS] = "siblings",
                                        [FC_CRDT_SET] = "set",
                                        [FC_CRDT_COUNTER] = "counter"};
    fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, s->settings.spaces_count);
    for (uint32_t i = 0; i < s->settings.spaces_count; i++) {
        const fc_available_space *space = &s->settings.spaces[i];
        fc_resp_put_aggregate(&s->out, FC_RESP_ARRAY, 2);
        fc_resp_put_blob(&s->out, space->prefix, strlen(space->prefix));
        fc_resp_put_blob(&s->out, KINDS[space->kind], strlen(KINDS[space->kind]));
    }
}

static void list_keys(server *s, const fc_slice *args)
{
    fc_available *keys = available_keys(s);
    const fc_available_space *space = keys ? fc_available_space_of(keys, args[2]) : NULL;
    int64_t part;
    if (!space || !arg_number(args[3], &part) || part < 0 || part >= FC_AVAILABLE_PARTS) {
        answer_error(&s->out, "ERR say a prefix of BACKUP SPACES, and a part below %u", FC_AVAILABLE_PARTS);
        return;
    }
    int error = fc_available_list(keys, space, (uint32_t)part, args[4], &s->out);
    if (error == -EREMOTE)
        fc_resp_put_null(&s->out);
    else if (error)
        answer_error(&s->out, "ERR the keys cannot be read: %s", fc_store_strerror(error));
}

static void backup(client *c, const fc_slice *args, uint32_t argc)
{
    if (argc == 3 && arg_is(args[1], "begin"))
        begin(c, args);
    else if (argc == 4 && arg_is(args[1], "open"))
        open_copy(c, args);
    else if (argc == 4 && arg_is(args[1], "read"))
        read_part(c, args);
    else if (argc == 2 && arg_is(args[1], "spaces"))
        list_spaces(c->s);
    else if (argc == 5 && arg_is(args[1], "keys"))
        list_keys(c->s, args);
    else
        answer_no_such_form(c, args);
}

const own_command backup_commands[] = {
    {.c = {.name = "backup",
           .arity = -2,
           .summary = "Read a copy of all keys that are kept together: what `fastcore kv backup` does.",
           .group = "server",
           .since = "fastcore"},
     .run = backup,
     .forms = "BEGIN slot\nOPEN slot writes\nREAD offset count\nSPACES\nKEYS prefix part after"},
    {.c = {0}},
};
