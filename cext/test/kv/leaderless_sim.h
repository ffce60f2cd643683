/* Deterministic simulation of a leaderless cluster in one process, with power losses, message loss, delays and network
 * partitions. */
#pragma once

#include <stdio.h>

#include "fc/storage/disk_sim.h"
#include "kv/topology/sharded/leaderless/internal.h"
#include "test/support/check.h"

#define NODES 5u
#define FLIGHT 4096u

typedef struct sim_node {
    fc_disk *disk;
    fc_disk *old;     /* Earlier backup of the disk, or NULL. */
    fc_leaderless *a; /* NULL while the node is down. */
    uint64_t id;
    uint32_t side; /* Side of the network partition. Only nodes on the same side can communicate. */
    int32_t skew_ms;
    bool member, leaves;
} sim_node;

typedef struct sim_message {
    uint32_t from, to;
    uint64_t arrives_ms;
    size_t n;
    char *p;
} sim_message;

static sim_node nodes[NODES];
static sim_message flight[FLIGHT]; /* Messages in flight, in send order. */
static uint32_t flight_len, loss;  /* `loss` is the percentage of messages dropped. */
static uint64_t rng, now_ms, starts;
static fc_leaderless_options settings;

static uint64_t pick(uint64_t n) { return fc_hash_next(&rng) % n; }
static fc_slice text_of(const char *s) { return (fc_slice){s, strlen(s)}; }

/* --- settings ----------------------------------------------------------------------------------------------------- */

static fc_leaderless_space space_of(const char *prefix, fc_crdt_kind kind, uint8_t n, uint8_t r, uint8_t w)
{
    fc_leaderless_space s = {.kind = kind, .quorum = {n, r, w}, .siblings_max = 60};
    snprintf(s.prefix, sizeof s.prefix, "%s", prefix);
    return s;
}

/* Configure one lower-case prefix per CRDT kind with R = W = 1, and the prefix "R:" with R = W = 2. */
static void choose_settings(void)
{
    settings = (fc_leaderless_options){
        .spaces_count = 5, .secret = {1, 2}, .timeout_ms = 400, .anti_entropy_ms = 1000, .ahead_ms = 500};
    settings.spaces[0] = space_of("r:", FC_CRDT_REGISTER, 3, 1, 1);
    settings.spaces[1] = space_of("s:", FC_CRDT_SIBLINGS, 3, 1, 1);
    settings.spaces[2] = space_of("m:", FC_CRDT_SET, 3, 1, 1);
    settings.spaces[3] = space_of("c:", FC_CRDT_COUNTER, 3, 1, 1);
    settings.spaces[4] = space_of("R:", FC_CRDT_REGISTER, 3, 2, 2);
}

/* --- the network -------------------------------------------------------------------------------------------------- */

static void on_send(void *owner, uint64_t to, fc_slice text)
{
    uint32_t from = (uint32_t)((sim_node *)owner - nodes);
    if (flight_len == FLIGHT || pick(100) < loss)
        return;
    sim_message m = {from, (uint32_t)to - 1, now_ms + 1 + pick(3), text.n, malloc(text.n)};
    memcpy(m.p, text.p, text.n);
    flight[flight_len++] = m;
}

/* Deliver the due messages. Each link is FIFO, so a delayed message holds up later ones. */
static void deliver(void)
{
    bool held[NODES][NODES] = {{false}};
    uint32_t kept = 0, count = flight_len;
    static sim_message due[FLIGHT];
    uint32_t due_len = 0;
    for (uint32_t i = 0; i < count; i++) {
        bool *late = &held[flight[i].from][flight[i].to];
        if (*late || flight[i].arrives_ms > now_ms) {
            *late = true;
            flight[kept++] = flight[i];
        } else {
            due[due_len++] = flight[i];
        }
    }
    flight_len = kept;
    for (uint32_t i = 0; i < due_len; i++) {
        sim_node *to = &nodes[due[i].to];
        if (to->a && to->side == nodes[due[i].from].side)
            fc_leaderless_receive(to->a, due[i].from + 1, (fc_slice){due[i].p, due[i].n});
        free(due[i].p);
    }
}

/* --- nodes -------------------------------------------------------------------------------------------------------- */

static uint64_t wall_of(const sim_node *n) { return 1700000000000ull + now_ms + (uint64_t)(int64_t)n->skew_ms; }

/* Give each node the current membership and connectivity. */
static void update_nodes(void)
{
    fc_leaderless_node all[NODES];
    for (uint32_t i = 0; i < NODES; i++) {
        uint32_t n = 0;
        for (uint32_t k = 0; k < NODES; k++)
            if (nodes[k].member)
                all[n++] = (fc_leaderless_node){k + 1, nodes[k].a && nodes[k].side == nodes[i].side, nodes[k].leaves};
        if (nodes[i].a && nodes[i].member)
            fc_leaderless_set_nodes(nodes[i].a, all, n);
    }
}

static void start(uint32_t i)
{
    static fc_store_options store;
    store = FC_STORE_OPTIONS;
    store.threaded = false;
    store.cache_bytes = FC_BLOCK_CACHE_MIN_BYTES;
    store.log.segment_bytes = 1u << 20;
    store.log.record_bytes_max = 1u << 18;
    store.log.buffer_bytes_max = 1u << 20;
    store.defaults.memtable_bytes = 1u << 18;
    store.seed = ++starts;
    sim_node *n = &nodes[i];
    fc_leaderless_error detail;
    fc_leaderless_options o = settings;
    o.id = n->id = i + 1;
    o.seed = starts;
    o.store = &store;
    o.send = on_send;
    o.owner = n;
    int error = fc_leaderless_open(n->disk, &o, &detail, &n->a);
    CHECK(error == 0);
    if (error)
        fprintf(stderr, "%s\n", detail.text);
    else
        fc_leaderless_tick(n->a, now_ms, wall_of(n));
}

/* Stop a node. With `crash`, unsynced data may be lost. */
static void stop(uint32_t i, bool crash)
{
    sim_node *n = &nodes[i];
    if (crash)
        fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = ++starts, .crash_at = 1});
    fc_leaderless_close(n->a);
    n->a = NULL;
    if (crash)
        CHECK(fc_disk_sim_crash(n->disk) == 0);
    fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = ++starts});
}

typedef struct copying {
    fc_disk *from, *to;
} copying;

static int copy_file(void *ctx, const char *name)
{
    const copying *c = ctx;
    fc_file *from, *to;
    if (fc_disk_file(c->from, name, FC_FILE_READ, &from))
        return 0; /* Skip directories; the store needs none of them. */
    int64_t size = fc_file_size(from);
    char *text = malloc((size_t)size + 1);
    CHECK(fc_file_read(from, text, (size_t)size, 0) == 0);
    CHECK(fc_disk_file(c->to, name, FC_FILE_CREATE, &to) == 0);
    CHECK(fc_file_write(to, text, (size_t)size, 0) == 0 && fc_file_sync(to) == 0);
    fc_file_close(to);
    fc_file_close(from);
    free(text);
    return 0;
}

/* Back up the disk of a stopped node. */
static void back_up_disk(sim_node *n)
{
    if (n->old)
        fc_disk_close(n->old);
    n->old = fc_disk_sim_new(&(fc_disk_sim_options){.seed = ++starts});
    CHECK(fc_disk_list(n->disk, "", copy_file, &(copying){n->disk, n->old}) == 0 && fc_disk_sync_dir(n->old, "") == 0);
}

static void restore_disk(sim_node *n)
{
    fc_disk_close(n->disk);
    n->disk = n->old;
    n->old = NULL;
}

static void run_for(uint64_t ms)
{
    for (uint64_t end = now_ms + ms; now_ms < end;) {
        now_ms += 1 + pick(5);
        deliver();
        for (uint32_t i = 0; i < NODES; i++)
            if (nodes[i].a)
                fc_leaderless_tick(nodes[i].a, now_ms, wall_of(&nodes[i]));
    }
}

/* Partition the network into `sides`. The nodes notice after a random delay. */
static void split_network(const uint32_t sides[NODES])
{
    for (uint32_t i = 0; i < NODES; i++)
        nodes[i].side = sides[i];
    run_for(pick(300));
    update_nodes();
}

static void heal(void) { split_network((uint32_t[NODES]){0}); }

static void start_cluster(uint64_t seed, uint32_t members)
{
    rng = seed;
    now_ms = 1000;
    starts = seed << 20;
    flight_len = loss = 0;
    for (uint32_t i = 0; i < NODES; i++) {
        nodes[i] = (sim_node){.disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed + i + 1}),
                              .skew_ms = (int32_t)pick(100),
                              .member = i < members};
        if (i < members)
            start(i);
    }
    update_nodes();
    run_for(800); /* Wait for the startup delay and the initial synchronization. */
}

static void stop_cluster(void)
{
    for (uint32_t i = 0; i < NODES; i++) {
        if (nodes[i].a)
            fc_leaderless_close(nodes[i].a);
        fc_disk_close(nodes[i].disk);
        if (nodes[i].old)
            fc_disk_close(nodes[i].old);
    }
    while (flight_len)
        free(flight[--flight_len].p);
}

/* --- clients ------------------------------------------------------------------------------------------------------ */

typedef struct response {
    bool received;
    size_t n;
    char text[2048];
} response;

static response last_response;

static void on_reply(void *ctx, fc_slice reply)
{
    response *a = ctx;
    CHECK(!a->received && reply.n > 2 && reply.n < sizeof a->text);
    a->received = true;
    a->n = reply.n < sizeof a->text ? reply.n : 0;
    memcpy(a->text, reply.p, a->n);
    a->text[a->n] = 0;
}

/* Execute a command, run the simulation until it completes, and return the raw RESP reply. */
static const char *run_args(uint32_t node, const fc_slice *words, uint32_t count)
{
    last_response = (response){0};
    fc_leaderless_command(nodes[node].a, words, count, 2, on_reply, &last_response);
    while (!last_response.received)
        run_for(1);
    return last_response.text;
}

#define RUN(node, ...) run_strings((node), (const char *const[]){__VA_ARGS__, NULL})

static const char *run_strings(uint32_t node, const char *const *words)
{
    fc_slice args[16];
    uint32_t n = 0;
    for (; words[n]; n++)
        args[n] = text_of(words[n]);
    return run_args(node, args, n);
}

static bool is(const char *response, const char *expected)
{
    if (strcmp(response, expected) != 0)
        fprintf(stderr, "got reply %s, expected %s\n", response, expected);
    return strcmp(response, expected) == 0;
}

/* --- convergence -------------------------------------------------------------------------------------------------- */

/* Return whether all replicas of each partition are identical and no other node stores it. */
static bool all_equal(void)
{
    for (uint32_t s = 0; s < settings.spaces_count; s++)
        for (uint32_t i = 0; i < PARTITIONS; i++) {
            const partition *first = NULL;
            for (uint32_t n = 0; n < NODES; n++) {
                const partition *p = nodes[n].a ? &nodes[n].a->spaces[s].partitions[i] : NULL;
                if (!p || !p->tree)
                    continue;
                if (!p->is_replica || !p->joined ||
                    (first && fc_hash_tree_root(first->tree) != fc_hash_tree_root(p->tree)))
                    return false;
                first = p;
            }
        }
    return true;
}

static uint64_t ms_until_equal(void)
{
    uint64_t from = now_ms;
    while (!all_equal() && now_ms < from + 20000)
        run_for(10);
    return now_ms - from;
}

static uint64_t keys_of(uint32_t node) { return fc_leaderless_stats_of(nodes[node].a).keys; }
