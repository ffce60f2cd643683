#include "fc/ds/rendezvous.h"

/* Return true if a node certainly cannot beat the score `best`, without computing a logarithm. The node's score is
 * -weight / ln(u), where `u` is its hash mapped to (0, 1). Since -ln(u) >= 1 - u, that is at most weight / (1 - u). */
static inline bool cannot_win(double u, double weight, double best) { return weight <= best * (1 - u); }

uint32_t fc_rendezvous_find(const fc_rendezvous_nodes *nodes, uint64_t key_hash)
{
    uint32_t best = nodes->n;
    uint64_t highest = 0;
    double best_score = -1;
    for (uint32_t i = 0; i < nodes->n; i++) {
        uint64_t draw = fc_rendezvous_draw(key_hash, nodes->id[i]);
        if (nodes->equal) {
            if (draw > highest || best == nodes->n) {
                highest = draw;
                best = i;
            }
            continue;
        }
        if (cannot_win(fc_rendezvous_uniform(draw), nodes->weight[i], best_score))
            continue;
        double score = fc_rendezvous_score(draw, nodes->weight[i]);
        if (score > best_score) {
            best_score = score;
            best = i;
        }
    }
    return best;
}

static bool beats(const fc_rendezvous_nodes *nodes, const fc_rendezvous_pick *a, const fc_rendezvous_pick *b)
{
    return nodes->equal ? a->draw > b->draw : a->score > b->score;
}

uint32_t fc_rendezvous_find_n(const fc_rendezvous_nodes *nodes, uint64_t key_hash, uint32_t excluded,
                              fc_rendezvous_pick *out, uint32_t max_count)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < nodes->n && max_count > 0; i++) {
        if (i == excluded)
            continue;
        fc_rendezvous_pick pick = {.draw = fc_rendezvous_draw(key_hash, nodes->id[i]), .node = i};
        if (!nodes->equal) {
            if (count == max_count &&
                cannot_win(fc_rendezvous_uniform(pick.draw), nodes->weight[i], out[max_count - 1].score))
                continue;
            pick.score = fc_rendezvous_score(pick.draw, nodes->weight[i]);
        }
        if (count == max_count && !beats(nodes, &pick, &out[max_count - 1]))
            continue;
        uint32_t at = count < max_count ? count++ : max_count - 1;
        for (; at > 0 && beats(nodes, &pick, &out[at - 1]); at--)
            out[at] = out[at - 1];
        out[at] = pick;
    }
    return count;
}
