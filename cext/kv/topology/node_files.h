/* The files that a node has in every mode: `node`, which holds its name, and the write-ahead log. */
#pragma once

#include "kv/core/server.h"

/* Formats a name of 40 hex digits: the zero-padded `id`, or 160 random bits if it is 0. Returns 0 or -EIO. */
int kvs_make_name(uint64_t id, char name[41]);
/* Reads server.node. Returns 0, -ENOENT if the directory is new, or -EINVAL if it belongs to another node. */
int kvs_node_file_read(server *s, fc_kv_diagnostic *diagnostic);
/* Chooses server.node, and stores it. Returns 0 or -errno. */
int kvs_node_file_create(server *s);
/* Returns the maximum size of a log record. A larger entry is split into parts. */
uint32_t kvs_wal_part_bytes(const server *s);
fc_wal_options kvs_wal_options(const server *s, fc_wal_report *recovery);
