/* Key expiry that stays consistent across restarts and replicas.
 *
 * Each log entry carries the leader's clock, and a shard checks TTLs against the timestamp of its last entry. That time
 * may move backwards, so a corrected clock takes effect at once; keys that had expired stay deleted
 * (fc_keyspace_set_time).
 *
 * A key is "overdue" if its TTL has ended since the last entry. The leader must not report it as expired yet, because
 * it could reappear after a restart, or under a leader with a slower clock. A read of an overdue key therefore waits
 * for a new entry, much as Redis logs a DEL. Followers hide overdue keys by their own clocks, like Redis replicas,
 * except in replicated mode, where they request a new entry like the leader. */
#include "expiry.h"
#include "clock.h"
#include "server.h"

/* Minimum interval between log entries that hold only a timestamp, which are written to expire keys. It does not apply
 * if `expired` events are published. */
#define LOG_TIME_MS 250u
/* Maximum number of a command's keys that are checked for expiry. To be safe, a command with more keys is assumed to
 * use a key that has just expired, and waits until the current time is logged. */
#define KEYS_MAX 64u

/* Returns whether this node can have the current time recorded in the shard's log. */
static bool logs_time(const shard *sh)
{
    bool can_forward = sh->forwards && !sh->is_cut_off;
    return sh->log && (shard_can_propose(sh) || can_forward);
}

void kvs_shard_set_time(shard *sh, uint64_t now_ms)
{
    sh->written_ms = now_ms;
    fc_keyspace_set_time(sh->keyspace, now_ms);
}

/* Returns the Unix time in milliseconds against which reads check TTLs: that of the last log entry if this node can
 * have the time logged, and otherwise its own clock. */
uint64_t kvs_shard_read_time(shard *sh)
{
    if (logs_time(sh))
        return sh->written_ms;
    uint64_t now_ms = kvs_clock_ms(sh->s);
    /* A leader without a log has no entries that would carry the time to its keyspace. */
    bool keeps_own_time = sh->is_leader && !sh->log;
    if (keeps_own_time && now_ms != sh->written_ms && !sh->s->scripting) {
        if (now_ms < sh->written_ms)
            kvs_clock_report_jump(sh->s, (int64_t)(now_ms - sh->written_ms));
        kvs_shard_set_time(sh, now_ms);
    }
    return now_ms;
}

fc_call kvs_shard_call(shard *sh)
{
    server *s = sh->s;
    return (fc_call){.now_ms = kvs_shard_read_time(sh),
                     .clock_ms = kvs_clock_ms(s),
                     .seed = fc_hash_next(&s->rng),
                     .index = sh->applied};
}

bool kvs_shard_may_have_overdue_keys(shard *sh)
{
    uint64_t next_expiry_ms = fc_keyspace_next_expiry(sh->keyspace);
    bool has_expiring_keys = next_expiry_ms != UINT64_MAX;
    if (!has_expiring_keys || !logs_time(sh))
        return false;
    uint64_t now_ms = kvs_clock_ms(sh->s);
    /* A TTL has ended by this node's clock, and the log has yet to record that time. */
    return next_expiry_ms <= now_ms && sh->written_ms < now_ms;
}

bool kvs_has_overdue_key(shard *sh, uint8_t db, const fc_command *command, const fc_slice *args, uint32_t argc)
{
    uint32_t positions[KEYS_MAX];
    if (FC_LIKELY(!kvs_shard_may_have_overdue_keys(sh)))
        return false;
    int key_count = kvs_command_keys(command, args, argc, positions, KEYS_MAX);
    for (int i = 0; i < key_count; i++)
        if (fc_keyspace_is_overdue(sh->keyspace, db, args[positions[i]], kvs_clock_ms(sh->s)))
            return true;
    return key_count == (int)KEYS_MAX; /* Further keys were not checked, so assume that one of them is overdue. */
}

bool kvs_shard_must_log_time(shard *sh)
{
    if (!logs_time(sh) || !sh->is_leader) {
        kvs_shard_read_time(sh); /* This advances the time of a shard without a log. */
        return false;
    }
    uint64_t now_ms = kvs_clock_ms(sh->s);
    bool has_moved_back = now_ms + LOG_TIME_MS < sh->written_ms;
    if (has_moved_back)
        return true;
    /* Such entries are at least LOG_TIME_MS apart, unless subscribers are waiting for `expired` events. */
    bool is_due = sh->s->publishes_expiry || now_ms >= sh->written_ms + LOG_TIME_MS;
    return is_due && kvs_shard_may_have_overdue_keys(sh);
}
