/* The name of a node, and the options of its write-ahead log. */
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "kv/core/data_dir.h"
#include "node_files.h"

#define NAME_DIGITS 40u
/* The name of a cluster node is this padding, followed by its ID in 16 hex digits. */
#define ID_PADDING "000000000000000000000000"

int kvs_make_name(uint64_t id, char name[41])
{
    /* The 160 bits of the name are the low half of words[0], and then the other two words. */
    uint64_t words[3] = {0, 0, id};
    if (!id && getrandom(words, sizeof words, 0) != sizeof words)
        return -EIO;
    snprintf(name, NAME_DIGITS + 1, "%08" PRIx32 "%016" PRIx64 "%016" PRIx64, (uint32_t)words[0], words[1], words[2]);
    return 0;
}

/* Fails if the data directory belongs to a different node. */
static int check_node(const server *s, fc_kv_diagnostic *diagnostic)
{
    /* A cluster node's name is its zero-padded ID. A standalone node has a random name, and the ID 0. */
    bool in_cluster = !strncmp(s->node, ID_PADDING, strlen(ID_PADDING));
    uint64_t id = in_cluster ? strtoull(s->node + strlen(ID_PADDING), NULL, 16) : 0;
    if (id == s->settings.id)
        return 0;
    if (in_cluster)
        snprintf(diagnostic->text, sizeof diagnostic->text,
                 "this directory belongs to node %" PRIu64 " of a cluster; start it with its cluster settings. To move "
                 "the keys to a standalone node, use `fastcore kv backup` and `fastcore kv restore`",
                 id);
    else
        snprintf(diagnostic->text, sizeof diagnostic->text,
                 "this directory belongs to a standalone node and cannot be opened in cluster mode");
    return -EINVAL;
}

int kvs_node_file_read(server *s, fc_kv_diagnostic *diagnostic)
{
    fc_file *file;
    int error = fc_disk_file(s->disk, "node", FC_FILE_READ, &file);
    if (error)
        return error;
    error = fc_file_read(file, s->node, NAME_DIGITS, 0);
    fc_file_close(file);
    return error ? error : check_node(s, diagnostic);
}

int kvs_node_file_create(server *s)
{
    int error = kvs_make_name(s->settings.id, s->node);
    return error ? error : kvs_data_dir_replace(s->disk, "node", "node~", (fc_slice){s->node, NAME_DIGITS});
}

uint32_t kvs_wal_part_bytes(const server *s) { return (uint32_t)(s->settings.segment_bytes / 32); }

/* Returns the options for opening the log. The `node` file is created after the log, so if that file exists, a missing
 * log means lost data instead of a new directory. */
fc_wal_options kvs_wal_options(const server *s, fc_wal_report *recovery)
{
    fc_wal_options options = FC_WAL_OPTIONS;
    options.segment_bytes = s->settings.segment_bytes;
    options.record_bytes_max = kvs_wal_part_bytes(s);
    options.buffer_bytes_max = (uint32_t)(options.segment_bytes / 4);
    options.linger_ms = s->settings.linger_ms;
    options.must_exist = kvs_data_dir_has(s->disk, "node");
    options.recovery = recovery;
    return options;
}
