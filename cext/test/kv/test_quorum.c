/* Tests of quorum counting, read repair and the stability horizon. */
#include "fc/kv/horizon.h"
#include "fc/kv/quorum.h"
#include "test/support/check.h"

static void quorum_is_reached_with_enough_successes_and_fails_once_too_few_replicas_remain(void)
{
    const fc_quorum usual = {3, 2, 2}, quick = {3, 1, 1};
    CHECK(fc_quorum_validate(usual) == NULL);
    CHECK(fc_quorum_validate(quick) == NULL);
    CHECK(fc_quorum_validate((fc_quorum){0, 0, 0}) && fc_quorum_validate((fc_quorum){33, 1, 1}));
    CHECK(fc_quorum_validate((fc_quorum){3, 4, 1}) && fc_quorum_validate((fc_quorum){3, 1, 0}));
    for (uint32_t n = 1; n <= 5; n++)
        for (uint32_t needed = 1; needed <= n; needed++)
            for (uint32_t yes = 0; yes <= n; yes++)
                for (uint32_t no = 0; yes + no <= n; no++) {
                    fc_quorum_status v = fc_quorum_tally(n, needed, yes, no);
                    CHECK((v == FC_QUORUM_REACHED) == (yes >= needed));
                    CHECK((v == FC_QUORUM_FAILED) == (yes + (n - yes - no) < needed));
                }
}

static fc_slice write(fc_grow *g, uint64_t time, const char *value)
{
    fc_grow_init(g, 1000);
    fc_stamp stamp = {time, 1};
    CHECK((value ? fc_register_write(stamp, (fc_slice){value, strlen(value)}, 0, g)
                 : fc_crdt_delete((fc_slice){0}, FC_CRDT_REGISTER, stamp, g)) == 0);
    return (fc_slice){g->p, g->len};
}

static void expect(const fc_crdt_side *responses, uint32_t count, const char *value, uint32_t repair)
{
    fc_grow merged;
    uint32_t lacking;
    fc_slice text = {0};
    fc_grow_init(&merged, 1000);
    CHECK(fc_quorum_read(responses, count, &merged, &lacking) == 0);
    uint64_t until_ms;
    CHECK(fc_register_read((fc_slice){merged.p, merged.len}, 1, &text, &until_ms) == (value != NULL));
    CHECK(!value || (text.n == strlen(value) && memcmp(text.p, value, text.n) == 0));
    CHECK(lacking == repair);
    fc_grow_reset(&merged, 0);
}

static void quorum_read_flags_stale_replicas_for_repair(void)
{
    fc_grow g[3];
    fc_slice old = write(&g[0], 5, "old"), new = write(&g[1], 9, "new"), deleted = write(&g[2], 12, NULL), none = {0};
    expect((fc_crdt_side[]){{none, 0}, {none, 0}}, 2, NULL, 0);
    expect((fc_crdt_side[]){{new, 0}, {new, 0}, {new, 0}}, 3, "new", 0);
    expect((fc_crdt_side[]){{old, 0}, {new, 0}, {none, 0}}, 3, "new", 1 | 4);
    expect((fc_crdt_side[]){{new, 0}, {deleted, 0}, {none, 0}}, 3, NULL, 1 | 4);
    /* A replica that has purged the tombstone needs no repair, and its horizon still implies the deletion. */
    expect((fc_crdt_side[]){{deleted, 0}, {none, 12}}, 2, NULL, 0);
    expect((fc_crdt_side[]){{none, 12}, {new, 0}, {none, 0}}, 3, NULL, 2 | 4);
    expect((fc_crdt_side[]){{none, 0}, {new, 0}, {none, 12}}, 3, NULL, 1 | 2);
    for (int i = 0; i < 3; i++)
        fc_grow_reset(&g[i], 0);
}

static void tombstone_purge_cutoff_advances_only_after_all_peers_have_synced(void)
{
    fc_horizon h;
    fc_horizon_init(&h, 0);
    CHECK(fc_horizon_set_peers(&h, (uint64_t[]){2, 3}, 2));
    fc_horizon_synced(&h, 2, 200, 150);
    fc_horizon_synced(&h, 9, 200, 150);
    CHECK(fc_horizon_low(&h, 300) == 0 && fc_horizon_of(&h, 300) == 0);
    fc_horizon_synced(&h, 3, 180, 80);
    fc_horizon_synced(&h, 3, 170, 70); /* A delayed, older report is ignored. */
    CHECK(fc_horizon_low(&h, 300) == 180 && fc_horizon_of(&h, 300) == 80);
    /* Peer 3 is replaced by peer 4, which has not synchronized yet. */
    CHECK(fc_horizon_set_peers(&h, (uint64_t[]){2, 4}, 2));
    CHECK(fc_horizon_low(&h, 300) == 0 && fc_horizon_of(&h, 300) == 80);
    fc_horizon_synced(&h, 4, 250, 240);
    CHECK(fc_horizon_low(&h, 300) == 200 && fc_horizon_of(&h, 300) == 150);
    CHECK(!fc_horizon_set_peers(&h, (uint64_t[FC_HORIZON_PEERS + 1]){0}, FC_HORIZON_PEERS + 1) && h.len == 2);
    /* Without peers, the horizon follows the local clock. */
    fc_horizon_init(&h, 70);
    CHECK(fc_horizon_of(&h, 60) == 70 && fc_horizon_of(&h, 90) == 90);
}

int main(void)
{
    quorum_is_reached_with_enough_successes_and_fails_once_too_few_replicas_remain();
    quorum_read_flags_stale_replicas_for_repair();
    tombstone_purge_cutoff_advances_only_after_all_peers_have_synced();
    return check_done("quorum");
}
