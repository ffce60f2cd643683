/* Chaos test of Raft hosts with power losses, disk failures, stalls and broken connections. Every acknowledged synced
 * write must be applied exactly once on all nodes. Some writes span entries, and some seeds add unsynced ones. Set
 * FASTCORE_SOAK_SECONDS to run longer. */
#include "raft_hosts.h"

#define CHAOS_GROUPS 3u

static uint64_t rng, next_value = 1;
static bool some_unflushed;

static uint64_t pick(uint64_t n) { return fc_hash_next(&rng) % n; }

/* Unsynced writes may be lost, because a majority sometimes loses power at once. */
static bool may_be_lost(uint64_t value) { return some_unflushed && value % 2; }

static void write_random_values(void)
{
    for (uint64_t i = pick(8); i; i--) {
        write_flags = may_be_lost(next_value) ? FC_RAFT_UNSYNCED : 0;
        if (next_value < VALUES && write_one(1 + pick(CHAOS_GROUPS), next_value))
            next_value++;
    }
}

static void inject_random_fault(void)
{
    uint64_t id = 1 + pick(3);
    node *n = &nodes[id];
    if (!n->h) {
        fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = rng});
        if (pick(3))
            start(id);
        return;
    }
    owner *o = &n->owners[1 + pick(CHAOS_GROUPS)];
    switch (pick(12)) {
    case 0:
        stop(id, true);
        break;
    case 1:
        stop(id, false);
        break;
    case 2:
        fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = rng, .sync_stall_ms = 100});
        break;
    case 3:
        fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = rng, .sync_fail_ppm = 200000});
        break;
    case 4:
        fc_raft_host_drop_peer(n->h, 1 + pick(3));
        break;
    case 5:
        fc_raft_group_transfer(o->g, 1 + pick(3));
        break;
    case 6:
        set_peer_addresses();
        break;
    case 7:
    case 8:
        take_snapshot(o);
        break;
    default:
        fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = rng});
    }
    if (nodes[id].h && fc_raft_host_stats_of(nodes[id].h).error && pick(2))
        stop(id, true);
}

static bool all_equal(void)
{
    for (uint64_t number = 1; number <= CHAOS_GROUPS; number++)
        if (!leader_of(number) || !have_all(number, nodes[1].owners[number].applied_state.count))
            return false;
    return true;
}

static void run_seed(uint64_t seed)
{
    rng = seed;
    next_value = 1;
    memset(acked, 0, sizeof acked);
    host_options.retained_bytes = pick(2) ? 1 : 0;
    some_unflushed = pick(2);
    large_every = 7;
    large_bytes = 40000;
    host_options.log = FC_WAL_OPTIONS;
    host_options.log.segment_bytes = 1 << 20;
    host_options.log.record_bytes_max = 8192;
    begin(3, CHAOS_GROUPS);
    for (int i = 0; i < 80; i++) {
        write_random_values();
        run_for(1 + pick(25));
        inject_random_fault();
    }
    for (uint64_t id = 1; id <= 3; id++) {
        if (nodes[id].h)
            stop(id, true);
        fc_disk_sim_set(nodes[id].disk, &(fc_disk_sim_options){.seed = rng});
    }
    for (uint64_t id = 1; id <= 3; id++)
        start(id);
    AWAIT(all_equal());
    for (uint64_t number = 1; number <= CHAOS_GROUPS; number++) {
        uint64_t value = next_value++;
        write_flags = 0;
        AWAIT(write_one(number, value));
        AWAIT(acked[value] && all_equal());
    }
    uint64_t written = 0, lost = 0, twice = 0;
    for (uint64_t value = 1; value < next_value; value++) {
        uint32_t times = 0;
        for (uint64_t number = 1; number <= CHAOS_GROUPS; number++)
            times += nodes[1].owners[number].applied_state.has[value];
        written += acked[value];
        lost += acked[value] && !times && !may_be_lost(value);
        twice += times > 1;
    }
    CHECK(written > 0 && lost == 0 && twice == 0);
    if (lost || twice || check_failed)
        fprintf(stderr, "seed %lu: %lu of %lu writes lost, %lu applied twice\n", (unsigned long)seed,
                (unsigned long)lost, (unsigned long)written, (unsigned long)twice);
    end();
}

int main(int argc, char **argv)
{
    const char *soak = getenv("FASTCORE_SOAK_SECONDS");
    uint64_t until = fc_monotonic_ns() + (soak ? strtoull(soak, NULL, 10) : 0) * FC_NS_PER_S;
    uint64_t seed = argc > 1 ? strtoull(argv[1], NULL, 10) : check_seed(1);
    do
        run_seed(seed++);
    while (!check_failed && (fc_monotonic_ns() < until || seed <= check_seed(2)) && argc < 2);
    return check_done("raft_host_chaos");
}
