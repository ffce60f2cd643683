/* available_world.h - nodes with available keys in one process: simulated disks whose power goes, and a network that
 * loses, delays and is cut. Two runs of a seed are the same. */
#ifndef FC_TEST_KV_AVAILABLE_SIM_H
#define FC_TEST_KV_AVAILABLE_SIM_H

#include <stdio.h>

#include "fc/storage/disk_sim.h"
#include "kv/leaderless/internal.h"
#include "test/support/check.h"

#define NODES 5u
#define FLIGHT 4096u

typedef struct sim_node {
    fc_disk *disk;
    fc_disk *old;    /* as it was some time ago; NULL: there is none */
    fc_available *a; /* NULL: it is down */
    uint64_t id;
    uint32_t side; /* nodes of one side reach each other */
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
static sim_message flight[FLIGHT]; /* in the order they were sent */
static uint32_t flight_len, loss;  /* of 100 messages */
static uint64_t chance, now_ms, starts;
static fc_available_options settings;

static uint64_t pick(uint64_t n) { return fc_hash_next(&chance) % n; }
static fc_slice text_of(const char *s) { return (fc_slice){s, strlen(s)}; }

/* --- settings -------------------------------------------------------------------------------------------------- */

static fc_available_space space_of(const char *prefix, fc_crdt_kind kind, uint8_t n, uint8_t r, uint8_t w)
{
    fc_available_space s = {.kind = kind, .quorum = {n, r, w}, .siblings_max = 60};
    snprintf(s.prefix, sizeof s.prefix, "%s", prefix);
    return s;
}

/* Under each letter a kind, answered by one node; in capitals by two. */
static void choose_settings(void)
{
    settings = (fc_available_options){
        .spaces_count = 5, .secret = {1, 2}, .answer_ms = 400, .compare_ms = 1000, .ahead_ms = 500};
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

/* Those of one link stay in order: who is late holds up the ones behind. */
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
            fc_available_told(to->a, due[i].from + 1, (fc_slice){due[i].p, due[i].n});
        free(due[i].p);
    }
}

/* --- nodes -------------------------------------------------------------------------------------------------------- */

static uint64_t wall_of(const sim_node *n) { return 1700000000000ull + now_ms + (uint64_t)(int64_t)n->skew_ms; }

/* Everybody learns who there is and whom he reaches. */
static void tell_nodes(void)
{
    fc_available_node all[NODES];
    for (uint32_t i = 0; i < NODES; i++) {
        uint32_t n = 0;
        for (uint32_t k = 0; k < NODES; k++)
            if (nodes[k].member)
                all[n++] = (fc_available_node){k + 1, nodes[k].a && nodes[k].side == nodes[i].side, nodes[k].leaves};
        if (nodes[i].a && nodes[i].member)
            fc_available_nodes(nodes[i].a, all, n);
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
    fc_available_trouble trouble;
    fc_available_options o = settings;
    o.id = n->id = i + 1;
    o.seed = starts;
    o.store = &store;
    o.send = on_send;
    o.owner = n;
    int error = fc_available_open(n->disk, &o, &trouble, &n->a);
    CHECK(error == 0);
    if (error)
        fprintf(stderr, "%s\n", trouble.text);
    else
        fc_available_turn(n->a, now_ms, wall_of(n));
}

/* crash: what was not synced may be lost. */
static void stop(uint32_t i, bool crash)
{
    sim_node *n = &nodes[i];
    if (crash)
        fc_disk_sim_set(n->disk, &(fc_disk_sim_options){.seed = ++starts, .crash_at = 1});
    fc_available_close(n->a);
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
        return 0; /* a folder: the store has none that it needs */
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

/* Of a node that is down. */
static void keep_copy(sim_node *n)
{
    if (n->old)
        fc_disk_close(n->old);
    n->old = fc_disk_sim_new(&(fc_disk_sim_options){.seed = ++starts});
    CHECK(fc_disk_list(n->disk, "", copy_file, &(copying){n->disk, n->old}) == 0 && fc_disk_sync_dir(n->old, "") == 0);
}

static void put_copy_back(sim_node *n)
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
                fc_available_turn(nodes[i].a, now_ms, wall_of(&nodes[i]));
    }
}

/* Nodes of each side reach each other, and learn after a while that they do not reach the others. */
static void cut(const uint32_t sides[NODES])
{
    for (uint32_t i = 0; i < NODES; i++)
        nodes[i].side = sides[i];
    run_for(pick(300));
    tell_nodes();
}

static void heal(void) { cut((uint32_t[NODES]){0}); }

static void begin_world(uint64_t seed, uint32_t members)
{
    chance = seed;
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
    tell_nodes();
    run_for(800); /* they wait for their clocks, and meet */
}

static void end_world(void)
{
    for (uint32_t i = 0; i < NODES; i++) {
        if (nodes[i].a)
            fc_available_close(nodes[i].a);
        fc_disk_close(nodes[i].disk);
        if (nodes[i].old)
            fc_disk_close(nodes[i].old);
    }
    while (flight_len)
        free(flight[--flight_len].p);
}

/* --- clients ------------------------------------------------------------------------------------------------------ */

typedef struct answer {
    bool there;
    size_t n;
    char text[2048];
} answer;

static answer last_answer;

static void on_answer(void *who, fc_slice reply)
{
    answer *a = who;
    CHECK(!a->there && reply.n > 2 && reply.n < sizeof a->text);
    a->there = true;
    a->n = reply.n < sizeof a->text ? reply.n : 0;
    memcpy(a->text, reply.p, a->n);
    a->text[a->n] = 0;
}

/* Words, "" behind the last. The answer as it is on the wire; nothing more happens until it is there. */
static const char *say_words(uint32_t node, const fc_slice *words, uint32_t count)
{
    last_answer = (answer){0};
    fc_available_command(nodes[node].a, words, count, 2, on_answer, &last_answer);
    while (!last_answer.there)
        run_for(1);
    return last_answer.text;
}

#define SAY(node, ...) say_all((node), (const char *const[]){__VA_ARGS__, NULL})

static const char *say_all(uint32_t node, const char *const *words)
{
    fc_slice args[16];
    uint32_t n = 0;
    for (; words[n]; n++)
        args[n] = text_of(words[n]);
    return say_words(node, args, n);
}

static bool is(const char *answer, const char *expected)
{
    if (strcmp(answer, expected) != 0)
        fprintf(stderr, "answered %s instead of %s\n", answer, expected);
    return strcmp(answer, expected) == 0;
}

/* --- all are equal ------------------------------------------------------------------------------------------------ */

/* Do all nodes that have a part have the same, and does nobody else have anything? */
static bool all_equal(void)
{
    for (uint32_t s = 0; s < settings.spaces_count; s++)
        for (uint32_t i = 0; i < PARTS; i++) {
            const part *first = NULL;
            for (uint32_t n = 0; n < NODES; n++) {
                const part *p = nodes[n].a ? &nodes[n].a->spaces[s].parts[i] : NULL;
                if (!p || !p->tree)
                    continue;
                if (!p->holds || !p->joined || (first && fc_hash_tree_root(first->tree) != fc_hash_tree_root(p->tree)))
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

static uint64_t keys_of(uint32_t node) { return fc_available_stats_of(nodes[node].a).keys; }

#endif
