/* Load balancing across weighted targets.
 *
 * ROUND_ROBIN is nginx's smooth weighted round robin. The distribution is exact over every (sum of weights) picks, and
 * the picks of a heavy target are interleaved with the others. A pick is O(n), or 1 us at 1,024 targets. An
 * earliest-deadline-first heap would be O(log n), but cannot skip unavailable targets cheaply.
 *
 * LEAST_CONN picks the fewest in-flight requests per unit of weight, and breaks ties by smooth round robin.
 *
 * P2C_EWMA samples two targets at random and picks the lower latency * (in flight + 1) / weight. Latency is Finagle's
 * peak EWMA: a slower response raises it immediately, and otherwise it decays by exp(-elapsed / tau), even without
 * traffic, so that a slow target is eventually retried. A failure counts as at least `failed_ns`, so that a target that
 * fails fast does not attract traffic. A target without a latency sample gets one request at a time.
 *
 * HASH is consistent hashing of the caller's key_hash. The first choice comes from a Maglev table (Eisenbud et al.,
 * NSDI 2016: one lookup, about 1% imbalance), and fallbacks from weighted rendezvous hashing over the available
 * targets. A hash ring with 160 points per target would be slower, with about 8% imbalance, and rendezvous hashing
 * alone is O(n) per pick. If a target becomes unavailable, only its keys move. Removing it from the configuration also
 * moves under 1% of the other keys (0.3% at 10 targets, 0.9% at 300). At 1,024 targets, the table takes 128 KB and 3 ms
 * to build (0.3 s with a weight ratio of 65,535). A nonzero `load_factor` enables bounded loads (Mirrokni et al.,
 * 2018): a target is skipped when its in-flight requests exceed that multiple of its fair share.
 *
 * The caller passes the set of available targets to each pick, and reports the request with fc_balancer_started and
 * fc_balancer_finished.
 *
 * Invariants
 *   1. A picked target is available and has a nonzero weight. The result is -1 only if there is no such target.
 *   2. Picks are deterministic for a given seed. Nothing reads the clock or allocates after fc_balancer_new.
 *   3. In-flight counts are local to the balancer and never negative.
 *
 * Not thread-safe. */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"
#include "fc/ds/maglev.h"

#define FC_BALANCE_TARGETS_MAX 1024u
#define FC_BALANCE_WEIGHT_MAX 65535u
#define FC_BALANCE_WORDS(n) (((n) + 63) / 64)
#define FC_BALANCE_WORDS_MAX FC_BALANCE_WORDS(FC_BALANCE_TARGETS_MAX)

typedef enum fc_balance_policy {
    FC_BALANCE_ROUND_ROBIN = 0,
    FC_BALANCE_LEAST_CONN,
    FC_BALANCE_P2C_EWMA,
    FC_BALANCE_HASH,
    FC_BALANCE_POLICY_COUNT
} fc_balance_policy;

/* A target's weight and ID. Only HASH uses the ID, which must be a stable hash of the target's name that is the same in
 * all workers. */
typedef fc_maglev_node fc_balance_target;

typedef struct fc_balance_options {
    fc_balance_policy policy;
    /* For FC_BALANCE_HASH: a target's maximum load as a multiple of its fair share (at least 1); 0 means no limit. */
    double load_factor;
    uint64_t tau_ns;    /* P2C_EWMA: decay time constant. The half-life is about 0.7 tau. */
    uint64_t failed_ns; /* P2C_EWMA: minimum latency recorded for a failure. */
    uint64_t seed;      /* P2C_EWMA: random seed. It must differ between workers to avoid herding. */
} fc_balance_options;

/* Defaults: Finagle's 10 s decay and a 1 s failure penalty. Bounded loads are off; the usual factor is 1.25. */
#define FC_BALANCE_OPTIONS \
    ((fc_balance_options){.tau_ns = 10000000000ull, .failed_ns = 1000000000ull, .seed = 0x9E3779B97F4A7C15ull})

typedef struct fc_balancer fc_balancer;

/* Create a balancer for 1 to FC_BALANCE_TARGETS_MAX targets with weights up to FC_BALANCE_WEIGHT_MAX. Returns NULL if
 * an argument is out of range, if HASH targets have duplicate IDs, or if allocation fails. */
fc_balancer *fc_balancer_new(const fc_balance_options *options, const fc_balance_target *targets, uint32_t n);
void fc_balancer_free(fc_balancer *b);

/* Pick a target and return its index, or -1 if none is available. `available` is a bitset of FC_BALANCE_WORDS(n) words,
 * or NULL for all targets. Only HASH uses `key_hash`. In-flight counts do not change until fc_balancer_started. */
int fc_balancer_pick(fc_balancer *b, uint64_t now_ns, uint64_t key_hash, const uint64_t *available);

/* Record the start of a request to `target`. */
void fc_balancer_started(fc_balancer *b, uint32_t target);
/* Record the end of a request. `latency_ns` is the time to the first response byte or to the failure. */
void fc_balancer_finished(fc_balancer *b, uint32_t target, uint64_t now_ns, uint64_t latency_ns, bool failed);

/* Return the number of requests in flight to `target`. */
uint32_t fc_balancer_active(const fc_balancer *b, uint32_t target);
/* Return the target's decayed latency estimate, or 0 if it has no sample. */
double fc_balancer_latency_ns(const fc_balancer *b, uint32_t target, uint64_t now_ns);
