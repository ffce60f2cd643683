/* Keeps enough of the disk free for a snapshot, so that deleting keys can always free the log's space. */
#pragma once

#include "server.h"

/* Derives the margin from settings.disk_bytes, and lowers settings.segment_bytes to fit into it. */
void kvs_disk_space_init(server *s);
/* Measures the disk and the keys, and updates server.disk_space. */
void kvs_disk_space_measure(server *s);
/* Decides whether the batch's entry may enter the log. Returns 0, -ENOSPC if it adds data for which there is no room,
 * or -EAGAIN if it must wait for a snapshot. */
int kvs_disk_space_admit(shard *sh, const batch *b);
/* Returns what the leaders on other nodes must do to follow the same rules for this node's disk. */
fc_raft_disk_state kvs_disk_space_state(const server *s);
/* Returns whether the shard must write a snapshot earlier than usual, because the disk is running out of room. */
bool kvs_disk_space_needs_snapshot(const shard *sh);
