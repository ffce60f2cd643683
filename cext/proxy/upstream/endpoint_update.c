/* Replaces an upstream's endpoints while it is serving requests. Endpoints that remain keep their connections. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "fc/base/hash.h"
#include "internal.h"

static bool same_address(const fc_endpoint_spec *a, const fc_endpoint_spec *b)
{
    return a->addr_len == b->addr_len && memcmp(&a->addr, &b->addr, a->addr_len) == 0;
}

static fc_endpoint *find(const fc_upstream *u, const fc_endpoint_spec *spec)
{
    for (uint32_t i = 0; i < u->endpoints_len; i++)
        if (u->endpoints[i]->index >= 0 && same_address(&u->endpoints[i]->spec, spec))
            return u->endpoints[i];
    return NULL;
}

/* Create a balancer for these endpoints. The caller restores the in-flight counts. */
static fc_balancer *make_balancer(const fc_upstream *u, const fc_endpoint_spec *specs, uint32_t n)
{
    /* The key is fixed, so that all workers compute the same hashes. */
    static const fc_hash_key name_key = {0x66617374636f7265ull, 0x656e64706f696e74ull};
    fc_balance_options options = FC_BALANCE_OPTIONS;
    options.policy = u->settings.balance;
    options.load_factor = u->settings.load_factor;
    options.seed = u->seed;
    fc_balance_target *targets = calloc(n, sizeof *targets);
    if (!targets)
        return NULL;
    for (uint32_t i = 0; i < n; i++)
        targets[i] = (fc_balance_target){.weight = specs[i].weight,
                                         .id = fc_hash(&name_key, specs[i].label, strlen(specs[i].label))};
    fc_balancer *b = fc_balancer_new(&options, targets, n);
    free(targets);
    return b;
}

int fc_upstream_set_endpoints(fc_upstream *u, const fc_endpoint_spec *specs, uint32_t n)
{
    if (n > FC_BALANCE_TARGETS_MAX)
        return -E2BIG;
    fc_endpoint **table = calloc(n + 1, sizeof *table);
    fc_balancer *balancer = n ? make_balancer(u, specs, n) : NULL;
    if (!table || (n && !balancer))
        goto fail;
    for (uint32_t i = 0; i < n; i++) {
        fc_endpoint *e = find(u, &specs[i]);
        if (!e && (e = calloc(1, sizeof *e))) {
            e->upstream = u;
            e->index = -1;
        }
        if (!(table[i] = e))
            goto fail;
    }
    for (uint32_t i = 0; i < u->endpoints_len; i++)
        u->endpoints[i]->index = -1;
    for (uint32_t i = 0; i < n; i++) {
        table[i]->spec = specs[i];
        table[i]->index = (int32_t)i;
        fc_endpoint_claim(table[i]);
        /* Take a reference first, so that an endpoint in both the old and the new list is not freed. */
        table[i]->refs++;
        for (uint32_t k = 0; k < table[i]->in_use; k++)
            fc_balancer_started(balancer, i);
    }
    for (uint32_t i = 0; i < u->endpoints_len; i++)
        if (u->endpoints[i]->index < 0)
            fc_endpoint_retire(u->endpoints[i]);
        else
            u->endpoints[i]->refs--;
    free(u->endpoints);
    fc_balancer_free(u->balancer);
    u->endpoints = table;
    u->endpoints_len = n;
    u->balancer = balancer;
    fc_upstream_serve_waiting(u);
    return 0;
fail:
    for (uint32_t i = 0; table && i < n; i++)
        if (table[i] && table[i]->refs == 0)
            free(table[i]);
    free(table);
    fc_balancer_free(balancer);
    return n && !balancer ? -EINVAL : -ENOMEM;
}
