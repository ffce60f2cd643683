/* The ACL file. */
#pragma once

#include "kv/core/server.h"

/* Appends the configured users, encoded as settings: those of the ACL file, and the default user with the configured
 * password. Returns false after writing the reason to `error`. */
bool kvs_acl_read_users(const server *s, fc_grow *to, fc_kv_diagnostic *error);
/* Replaces the ACL file with the current users. Returns 0 or -errno. */
int kvs_acl_write_users(const server *s);
