/* The Redis commands that this server does not implement. Each returns its summary as an error, and the
 * compatibility page lists the reason in it. */
#include "kv/server/dispatch.h"
#include "kv/server/reply.h"

#define REPLICATION \
    "nodes replicate with Raft, not with Redis's protocol. To copy data from a Redis, use `fastcore kv import`"
#define MIGRATION "to move keys, use DUMP and RESTORE, `fastcore kv import` or `fastcore kv backup`"
#define INTERNALS "it depends on the internals of Redis"

static void refuse(client *c, const fc_slice *args, uint32_t argc)
{
    (void)argc;
    const fc_command *command = kvs_command_find(args[0]);
    kvs_reply_error(&c->s->out, "ERR %s", command->summary);
}

#define UNSUPPORTED(name, upper, arity, since, reason) \
    {COMMAND(name, arity, "server", since, upper " is not supported: " reason), .run = refuse}

const server_command kvs_unsupported_commands[] = {
    UNSUPPORTED("debug", "DEBUG", -2, "1.0.0", INTERNALS),
    UNSUPPORTED("failover", "FAILOVER", -1, "6.2.0",
                "failover is automatic, and a node transfers its leadership when it is shut down"),
    UNSUPPORTED("lolwut", "LOLWUT", -1, "5.0.0", "INFO SERVER reports the version"),
    UNSUPPORTED("migrate", "MIGRATE", -6, "2.6.0", MIGRATION),
    UNSUPPORTED("pfdebug", "PFDEBUG", 3, "2.8.9", INTERNALS),
    UNSUPPORTED("pfselftest", "PFSELFTEST", 1, "2.8.9", INTERNALS),
    UNSUPPORTED("psync", "PSYNC", -3, "2.8.0", REPLICATION),
    UNSUPPORTED("replconf", "REPLCONF", -1, "3.0.0", REPLICATION),
    UNSUPPORTED("replicaof", "REPLICAOF", 3, "5.0.0", REPLICATION),
    UNSUPPORTED("slaveof", "SLAVEOF", 3, "1.0.0", REPLICATION),
    UNSUPPORTED("sync", "SYNC", 1, "1.0.0", REPLICATION),
    {.c = {0}},
};
