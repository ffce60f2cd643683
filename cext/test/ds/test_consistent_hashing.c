#include "fc/ds/maglev.h"
#include "fc/ds/rendezvous.h"
#include "test/support/check.h"

/* Also checks that the equal-weight fast path gives the same order as the weighted path. */
static void test_rendezvous_ranks_nodes_by_score(void)
{
    uint64_t ids[50], random = check_seed(5);
    double weights[50], same[50];
    for (uint32_t i = 0; i < 50; i++) {
        ids[i] = fc_hash_next(&random);
        weights[i] = 1 + i % 7 * 0.75;
        same[i] = 3;
    }
    for (uint32_t round = 0; round < 300; round++) {
        uint64_t key = fc_hash_next(&random);
        uint32_t n = round % 51, max_count = round % 7 * 9, excluded = round % 2 ? n : round % 50;
        fc_rendezvous_nodes nodes = {ids, weights, n, false}, equal = {ids, same, n, true},
                            slow = {ids, same, n, false};
        fc_rendezvous_pick got[54], fast[54];
        uint32_t count = fc_rendezvous_find_n(&nodes, key, excluded, got, max_count), present = n - (excluded < n);
        CHECK(count == (max_count < present ? max_count : present));
        for (uint32_t i = 0; i < count; i++) {
            double score = fc_rendezvous_score(fc_rendezvous_draw(key, ids[got[i].node]), weights[got[i].node]);
            uint32_t above = 0;
            for (uint32_t j = 0; j < n; j++)
                above += j != excluded && fc_rendezvous_score(fc_rendezvous_draw(key, ids[j]), weights[j]) > score;
            CHECK(above == i && got[i].node != excluded);
        }
        if (excluded == n && count > 0)
            CHECK(got[0].node == fc_rendezvous_find(&nodes, key));
        CHECK(fc_rendezvous_find_n(&equal, key, excluded, fast, max_count) ==
              fc_rendezvous_find_n(&slow, key, excluded, got, max_count));
        for (uint32_t i = 0; i < count; i++)
            CHECK(fast[i].node == got[i].node);
        CHECK(fc_rendezvous_find(&equal, key) == fc_rendezvous_find(&slow, key));
    }
}

static void test_maglev_assigns_slots_by_weight(void)
{
    static uint16_t slots[65537];
    const fc_maglev_node nodes[] = {{1, 10}, {0, 20}, {3, 30}};
    static const uint32_t primes[] = {3, 5, 7, 11, 13, 101, 251, 997, FC_MAGLEV_SLOTS};
    for (size_t k = 0; k < FC_ARRAY_LEN(primes); k++) {
        uint32_t size = primes[k];
        CHECK(fc_maglev_fill(slots, size, nodes, 3) == 0);
        uint32_t counts[3] = {0};
        for (uint32_t i = 0; i < size; i++)
            counts[slots[i]]++;
        CHECK(counts[1] == 0 && counts[2] + 4 >= size * 3 / 4 && counts[2] <= size * 3 / 4 + 4);
    }
    CHECK(fc_maglev_fill(slots, 251, nodes + 1, 1) == 0 && slots[0] == FC_MAGLEV_NONE && slots[250] == FC_MAGLEV_NONE);
}

int main(void)
{
    test_rendezvous_ranks_nodes_by_score();
    test_maglev_assigns_slots_by_weight();
    return check_done("test_consistent_hashing");
}
