/* Parameters that CONFIG SET cannot change, because they belong to the configuration file or promise behaviour that
 * this server lacks. Setting one to its current value succeeds. */
#include <stdio.h>

#include "parameter.h"

static const char IMMUTABLE[] = "can't set immutable config";
static const char PROTECTED[] = "can't set protected config";
static const char LISTEN[] = "addresses are set with `listen` and `peer_listen` in the configuration file";
static const char TLS[] = "TLS is set up with `tls` and `peer_tls` in the configuration file";
static const char ANNOUNCE[] = "the announced addresses are set with `announce` and `peer_announce` in the "
                               "configuration file";
static const char RAFT[] = "replication and failover use Raft, to which this parameter does not apply. See `write` and "
                           "`read` in the configuration file";
static const char DURABILITY[] = "durability is set with `write` in the configuration file, or for one connection with "
                                 "CONSISTENCY WRITE";
static const char SNAPSHOTS[] = "there are no RDB or AOF files. The log and its snapshots are set up with `write` and "
                                "`snapshot` in the configuration file";
static const char SHUTDOWN[] = "a shutdown always saves all acknowledged writes. Its time limit is `timeouts.drain` in "
                               "the configuration file";
static const char PROCESS[] = "the process's log level, title and OOM score cannot be changed at run time";
static const char REQUEST[] = "the request size is limited by `limits.request` in the configuration file";

static int64_t get_port(const server *s) { return s->settings.port; }
static int64_t get_request_bytes(const server *s) { return s->settings.request_bytes; }
static int64_t get_bulk_bytes(const server *s)
{
    return s->settings.request_bytes < FC_STRING_MAX ? s->settings.request_bytes : FC_STRING_MAX;
}
static int64_t get_election_ms(const server *s) { return s->settings.election_ms; }
static int64_t has_log(const server *s) { return s->settings.write != FC_KV_MEMORY; }
static int64_t get_cluster_enabled(const server *s) { return s->topology->cluster_enabled; }

static void get_acl_file(const server *s, char value[PARAMETER_TEXT_MAX])
{
    snprintf(value, PARAMETER_TEXT_MAX, "%.255s", s->settings.acl_file);
}

/* Returns the value of appendfsync that is closest to the default write level. */
static int64_t get_fsync_policy(const server *s)
{
    enum { FSYNC_EVERYSEC, FSYNC_ALWAYS, FSYNC_NO }; /* Positions in the parameter's choices. */
    if (s->settings.write == FC_KV_FLUSHED)
        return FSYNC_ALWAYS;
    if (s->settings.write == FC_KV_MEMORY)
        return FSYNC_NO;
    return FSYNC_EVERYSEC;
}

const parameter kvs_fixed_parameters[] = {
    {"aclfile", NULL, .get_text = get_acl_file, .fixed = IMMUTABLE},
    {"latency-tracking-info-percentiles", NULL, .initial = "50 99 99.9",
     .fixed = "INFO reports only these percentiles. Compute others from LATENCY HISTOGRAM"},
    {"activedefrag", NULL, BOOLEAN, .initial = "no", .fixed = "active defragmentation is not supported"},
    {"appendfsync", NULL, ENUM("everysec, always, no"), .get = get_fsync_policy, .fixed = DURABILITY},
    {"appendonly", NULL, BOOLEAN, .get = has_log, .fixed = DURABILITY},
    {"client-query-buffer-limit", NULL, MEMORY(0, INT64_MAX), .get = get_request_bytes, .fixed = REQUEST},
    {"cluster-enabled", NULL, BOOLEAN, .get = get_cluster_enabled, .fixed = IMMUTABLE},
    {"cluster-node-timeout", NULL, INTEGER(0, INT64_MAX), .get = get_election_ms,
     .fixed = "failures are detected after `timeouts.election`, which is set in the configuration file"},
    {"tracking-table-max-keys", NULL, .initial = "1000000", .fixed = IMMUTABLE},
    {"locale-collate", NULL, .initial = "", .fixed = "strings are always compared byte by byte"},
    {"maxmemory-clients", NULL, .initial = "0",
     .fixed = "there is no limit for all clients together. Use maxclients and client-output-buffer-limit"},
    {"port", NULL, INTEGER(0, 65535), .get = get_port, .fixed = LISTEN},
    {"proto-max-bulk-len", NULL, MEMORY(0, INT64_MAX), .get = get_bulk_bytes, .fixed = REQUEST},
    {"always-show-logo", NULL, .initial = "no", .fixed = IMMUTABLE},
    {"aof_rewrite_cpulist", "aof-rewrite-cpulist", .initial = "", .fixed = IMMUTABLE},
    {"appenddirname", NULL, .initial = "", .fixed = IMMUTABLE},
    {"appendfilename", NULL, .initial = "", .fixed = IMMUTABLE},
    {"bgsave_cpulist", "bgsave-cpulist", .initial = "", .fixed = IMMUTABLE},
    {"bio_cpulist", "bio-cpulist", .initial = "", .fixed = IMMUTABLE},
    {"cluster-config-file", NULL, .initial = "", .fixed = IMMUTABLE},
    {"cluster-port", NULL, .initial = "0", .fixed = IMMUTABLE},
    {"daemonize", NULL, .initial = "no", .fixed = IMMUTABLE},
    {"databases", NULL, .initial = "16", .fixed = IMMUTABLE},
    {"disable-thp", NULL, .initial = "no", .fixed = IMMUTABLE},
    {"enable-debug-command", NULL, .initial = "no", .fixed = IMMUTABLE},
    {"enable-module-command", NULL, .initial = "no", .fixed = IMMUTABLE},
    {"enable-protected-configs", NULL, .initial = "no", .fixed = IMMUTABLE},
    {"io-threads", NULL, .initial = "1", .fixed = IMMUTABLE},
    {"io-threads-do-reads", NULL, .initial = "no", .fixed = IMMUTABLE},
    {"logfile", NULL, .initial = "", .fixed = IMMUTABLE},
    {"pidfile", NULL, .initial = "", .fixed = IMMUTABLE},
    {"rdbchecksum", NULL, .initial = "yes", .fixed = IMMUTABLE},
    {"replicaof", "slaveof", .initial = "", .fixed = IMMUTABLE},
    {"server_cpulist", "server-cpulist", .initial = "", .fixed = IMMUTABLE},
    {"set-proc-title", NULL, .initial = "no", .fixed = IMMUTABLE},
    {"socket-mark-id", NULL, .initial = "0", .fixed = IMMUTABLE},
    {"supervised", NULL, .initial = "no", .fixed = IMMUTABLE},
    {"syslog-enabled", NULL, .initial = "no", .fixed = IMMUTABLE},
    {"syslog-facility", NULL, .initial = "local0", .fixed = IMMUTABLE},
    {"syslog-ident", NULL, .initial = "redis", .fixed = IMMUTABLE},
    {"tcp-backlog", NULL, .initial = "511", .fixed = IMMUTABLE},
    {"unixsocket", NULL, .initial = "", .fixed = IMMUTABLE},
    {"unixsocketperm", NULL, .initial = "0", .fixed = IMMUTABLE},
    {"dbfilename", NULL, .initial = "", .fixed = PROTECTED},
    {"dir", NULL, .initial = "", .fixed = PROTECTED},
    {"bind", NULL, .initial = "", .fixed = LISTEN},
    {"bind-source-addr", NULL, .initial = "", .fixed = LISTEN},
    {"tls-port", NULL, .initial = "0", .fixed = LISTEN},
    {"tls-auth-clients", NULL, .initial = "no", .fixed = TLS},
    {"tls-ca-cert-dir", NULL, .initial = "", .fixed = TLS},
    {"tls-ca-cert-file", NULL, .initial = "", .fixed = TLS},
    {"tls-cert-file", NULL, .initial = "", .fixed = TLS},
    {"tls-ciphers", NULL, .initial = "", .fixed = TLS},
    {"tls-ciphersuites", NULL, .initial = "", .fixed = TLS},
    {"tls-client-cert-file", NULL, .initial = "", .fixed = TLS},
    {"tls-client-key-file", NULL, .initial = "", .fixed = TLS},
    {"tls-client-key-file-pass", NULL, .initial = "", .fixed = TLS},
    {"tls-cluster", NULL, .initial = "no", .fixed = TLS},
    {"tls-dh-params-file", NULL, .initial = "", .fixed = TLS},
    {"tls-key-file", NULL, .initial = "", .fixed = TLS},
    {"tls-key-file-pass", NULL, .initial = "", .fixed = TLS},
    {"tls-prefer-server-ciphers", NULL, .initial = "no", .fixed = TLS},
    {"tls-protocols", NULL, .initial = "", .fixed = TLS},
    {"tls-replication", NULL, .initial = "no", .fixed = TLS},
    {"tls-session-caching", NULL, .initial = "yes", .fixed = TLS},
    {"cluster-announce-bus-port", NULL, .initial = "0", .fixed = ANNOUNCE},
    {"cluster-announce-hostname", NULL, .initial = "", .fixed = ANNOUNCE},
    {"cluster-announce-human-nodename", NULL, .initial = "", .fixed = ANNOUNCE},
    {"cluster-announce-ip", NULL, .initial = "", .fixed = ANNOUNCE},
    {"cluster-announce-port", NULL, .initial = "0", .fixed = ANNOUNCE},
    {"cluster-announce-tls-port", NULL, .initial = "0", .fixed = ANNOUNCE},
    {"cluster-preferred-endpoint-type", NULL, .initial = "ip", .fixed = ANNOUNCE},
    {"replica-announce-ip", "slave-announce-ip", .initial = "", .fixed = ANNOUNCE},
    {"replica-announce-port", "slave-announce-port", .initial = "0", .fixed = ANNOUNCE},
    {"replica-announced", NULL, .initial = "yes", .fixed = ANNOUNCE},
    {"cluster-allow-pubsubshard-when-down", NULL, .initial = "yes", .fixed = RAFT},
    {"cluster-allow-reads-when-down", NULL, .initial = "no", .fixed = RAFT},
    {"cluster-allow-replica-migration", NULL, .initial = "yes", .fixed = RAFT},
    {"cluster-replica-no-failover", "cluster-slave-no-failover", .initial = "no", .fixed = RAFT},
    {"cluster-require-full-coverage", NULL, .initial = "no", .fixed = RAFT},
    {"masterauth", NULL, .initial = "", .fixed = RAFT},
    {"masteruser", NULL, .initial = "", .fixed = RAFT},
    {"min-replicas-to-write", "min-slaves-to-write", .initial = "0", .fixed = RAFT},
    {"propagation-error-behavior", NULL, .initial = "ignore", .fixed = RAFT},
    {"replica-ignore-disk-write-errors", NULL, .initial = "no", .fixed = RAFT},
    {"replica-ignore-maxmemory", "slave-ignore-maxmemory", .initial = "yes", .fixed = RAFT},
    {"replica-priority", "slave-priority", .initial = "100", .fixed = RAFT},
    {"replica-read-only", "slave-read-only", .initial = "yes", .fixed = RAFT},
    {"replica-serve-stale-data", "slave-serve-stale-data", .initial = "no", .fixed = RAFT},
    {"aof-disable-auto-gc", NULL, .initial = "no", .fixed = SNAPSHOTS},
    {"aof-timestamp-enabled", NULL, .initial = "no", .fixed = SNAPSHOTS},
    {"save", NULL, .initial = "", .fixed = SNAPSHOTS},
    {"stop-writes-on-bgsave-error", NULL, .initial = "no", .fixed = SNAPSHOTS},
    {"shutdown-on-sigint", NULL, .initial = "default", .fixed = SHUTDOWN},
    {"shutdown-on-sigterm", NULL, .initial = "default", .fixed = SHUTDOWN},
    {"shutdown-timeout", NULL, .initial = "10", .fixed = SHUTDOWN},
    {"loglevel", NULL, .initial = "notice", .fixed = PROCESS},
    {"oom-score-adj", NULL, .initial = "no", .fixed = PROCESS},
    {"oom-score-adj-values", NULL, .initial = "0 200 800", .fixed = PROCESS},
    {"proc-title-template", NULL, .initial = "", .fixed = PROCESS},
    {.name = NULL},
};
