/* The Redis commands that this server does not implement. Each returns its summary as an error, and the
 * compatibility page lists the reason in it. */
#include "kv/commands/rows.h"
#include "kv/core/reply.h"

#define REPLICATION \
    "nodes replicate with Raft, not with Redis's protocol. To copy data from a Redis, use `fastcore kv import`"
#define MIGRATION "to move keys, use DUMP and RESTORE, `fastcore kv import` or `fastcore kv backup`"
#define INTERNALS "it depends on the internals of Redis"

static void refuse(client *c, const fc_slice *args, uint32_t argc)
{
    const fc_command *command = kvs_command_find(args[0]);
    kvs_reply_error(&c->s->out, "ERR %s", command->summary);
}

#define UNSUPPORTED(name, upper, arity, since, reason, flags, categories) \
    COMMAND(name, arity, "server", since, upper " is not supported: " reason, flags, categories), .run = refuse

static const server_command commands[] = {
    {UNSUPPORTED("debug", "DEBUG", -2, "1.0.0", INTERNALS, ADMIN | NOSCRIPT | ANY_STATE, 0)},
    {UNSUPPORTED("failover", "FAILOVER", -1, "6.2.0",
                 "failover is automatic, and a node transfers its leadership when it is shut down",
                 ADMIN | NOSCRIPT | STALE, 0)},
    {UNSUPPORTED("lolwut", "LOLWUT", -1, "5.0.0", "INFO SERVER reports the version", READONLY | FAST, 0)},
    {UNSUPPORTED("migrate", "MIGRATE", -6, "2.6.0", MIGRATION, WRITE, CAT_KEYSPACE | CAT_DANGEROUS),
     .c.keys = {KEY(3, POPS), KEYS_AFTER("KEYS", -2, -1, 0, KEY_RW | KEY_ACCESS | KEY_DELETE | KEY_INCOMPLETE)},
     .c.tips = VARIES},
    {UNSUPPORTED("pfdebug", "PFDEBUG", 3, "2.8.9", INTERNALS, GROWS | ADMIN, CAT_HYPERLOGLOG),
     .c.keys = {KEY(2, KEY_RW | KEY_ACCESS)}},
    {UNSUPPORTED("pfselftest", "PFSELFTEST", 1, "2.8.9", INTERNALS, ADMIN, CAT_HYPERLOGLOG)},
    {UNSUPPORTED("psync", "PSYNC", -3, "2.8.0", REPLICATION,
                 ADMIN | NOSCRIPT | FC_COMMAND_NO_MULTI | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {UNSUPPORTED("replconf", "REPLCONF", -1, "3.0.0", REPLICATION, ADMIN | NOSCRIPT | ANY_STATE | FC_COMMAND_ALLOW_BUSY,
                 0)},
    {UNSUPPORTED("replicaof", "REPLICAOF", 3, "5.0.0", REPLICATION,
                 ADMIN | NOSCRIPT | STALE | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {UNSUPPORTED("slaveof", "SLAVEOF", 3, "1.0.0", REPLICATION, ADMIN | NOSCRIPT | STALE | FC_COMMAND_NO_ASYNC_LOADING,
                 0)},
    {UNSUPPORTED("sync", "SYNC", 1, "1.0.0", REPLICATION,
                 ADMIN | NOSCRIPT | FC_COMMAND_NO_MULTI | FC_COMMAND_NO_ASYNC_LOADING, 0)},
    {.c = {0}},
};

feature kvs_unsupported_feature = {
    .commands = commands,
};
