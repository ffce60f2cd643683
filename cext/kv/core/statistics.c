/* The statistics of the whole server. */
#include "statistics.h"
#include "clock.h"
#include "eviction.h"
#include "fc/net/accept.h"

const char *fc_kvserver_node_id(const fc_kvserver *s) { return s->node; }

static void add_keyspace(fc_keyspace_stats *total, fc_keyspace_stats one)
{
    total->keys += one.keys;
    total->expires += one.expires;
    total->bytes += one.bytes;
    total->logical_bytes += one.logical_bytes;
    total->hits += one.hits;
    total->misses += one.misses;
    total->expired += one.expired;
    total->evicted += one.evicted;
}

fc_kv_stats fc_kvserver_stats(fc_kvserver *s)
{
    fc_kv_stats stats = s->stats;
    uint64_t now_ms = kvs_clock_us(s) / 1000; /* kvs_clock_ms needs the event loop, which may not exist yet. */
    FOR_SHARDS (s, sh) {
        if (!sh->is_metadata)
            add_keyspace(&stats.keyspace, fc_keyspace_stats_of(sh->keyspace));
        stats.log_bytes += sh->applied_bytes - sh->applied_bytes_at_snapshot;
        stats.snapshot_bytes += sh->snapshot.bytes;
        uint64_t paused_until_ms = fc_keyspace_paused_until(sh->keyspace);
        if (paused_until_ms > now_ms)
            stats.expiry_pause_ms = paused_until_ms - now_ms;
    }
    stats.ready = true; /* A cluster's topology overrides this in add_stats. */
    stats.users_unconfirmed = s->users_unconfirmed;
    stats.memory_max = s->memory.limit.value;
    stats.output_max = s->settings.output_bytes;
    stats.clients_max = s->settings.clients_max;
    stats.disk_free = s->disk_space.free;
    stats.disk_reserved = s->disk_space.reserved;
    stats.evicts = kvs_can_evict(s);
    stats.waiting = s->batches.waiting_bytes;
    fc_wal_report log;
    fc_kvserver_log_report(s, &log);
    stats.syncs = log.syncs;
    stats.sync_ns = log.sync_ns_total;
    /* The log may have space again, but the disk is reported as full for as long as writes are still rejected. */
    stats.full = log.full || s->disk_space.is_full || (s->stats.full && is_disk_full(s));
    if (s->topology->add_stats)
        s->topology->add_stats(s, &stats);
    RUN_HOOK(add_stats, s, &stats);
    return stats;
}

fc_kv_limits fc_kvserver_limits(const fc_kvserver *s)
{
    bool lacks_files = s->settings.clients_max >= fc_fd_clients_max(/* proxied */ false);
    const char *clients_origin = lacks_files ? "the limit on open files (ulimit -Hn)" : "limits.clients (maxclients)";
    return (fc_kv_limits){.memory = s->memory.limit,
                          .output = {s->settings.output_bytes, s->memory.output_origin},
                          .clients = {s->settings.clients_max, clients_origin}};
}

void fc_kvserver_log_report(const fc_kvserver *s, fc_wal_report *out)
{
    *out = (fc_wal_report){.syncs = 0};
    s->topology->report_log(s, out);
}

void kvs_reset_stats(server *s)
{
    s->stats.connections = 0;
    s->stats.refused = 0;
    s->stats.too_slow = 0;
    s->stats.timed_out = 0;
    s->stats.commands = 0;
    s->stats.errors = 0;
    s->stats.bytes_in = 0;
    s->stats.bytes_out = 0;
    s->rates.commands_before = 0;
    s->rates.bytes_in_before = 0;
    s->rates.bytes_out_before = 0;
    s->keyspace_at_reset = fc_kvserver_stats(s).keyspace;
    kvs_counts_clear(&s->counts);
}
