/* Leaderless replication: options, startup, shutdown and periodic work. */
#include <stdio.h>
#include <sys/random.h>

#include "internal.h"

/* Bytes that a peer message may use for keys and other fields, in addition to the space for CRDT values. */
#define MESSAGE_OVERHEAD (1u << 20)

static const fc_leaderless_options DEFAULTS = {
    .timeout_ms = 2000,
    .anti_entropy_ms = 5000,
    .ahead_ms = 500,
    .hint_bytes = 64u << 20,
    .hint_age_ms = 3600u * 1000,
    .value_bytes = 4u << 20,
    .commands_max = 65536,
};

/* --- options ------------------------------------------------------------------------------------------------------ */

#define DEFAULT(options, field) ((options)->field = (options)->field ? (options)->field : DEFAULTS.field)

static void set_defaults(fc_leaderless_options *options)
{
    DEFAULT(options, timeout_ms);
    DEFAULT(options, anti_entropy_ms);
    DEFAULT(options, ahead_ms);
    DEFAULT(options, hint_bytes);
    DEFAULT(options, hint_age_ms);
    DEFAULT(options, value_bytes);
    DEFAULT(options, commands_max);
    for (uint32_t i = 0; i < options->spaces_count && i < FC_LEADERLESS_SPACES; i++)
        if (!options->spaces[i].siblings_max)
            options->spaces[i].siblings_max = 16;
}

static bool begins_with(const char *text, const char *prefix) { return strncmp(text, prefix, strlen(prefix)) == 0; }

/* Validate the settings of the leaderless key prefix at index `i`. Returns an error message, or NULL if they are
 * valid. */
static const char *validate_space(const fc_leaderless_options *options, uint32_t i)
{
    const fc_leaderless_space *s = &options->spaces[i];
    if (!s->prefix[0] || !memchr(s->prefix, 0, sizeof s->prefix))
        return "the prefix must be 1 to 63 bytes long";
    if (s->kind < FC_CRDT_REGISTER || s->kind > FC_CRDT_COUNTER)
        return "the kind must be register, siblings, set or counter";
    for (uint32_t k = 0; k < i; k++)
        if (begins_with(s->prefix, options->spaces[k].prefix) || begins_with(options->spaces[k].prefix, s->prefix))
            return "prefixes must not overlap, but one starts with another";
    return fc_quorum_validate(s->quorum);
}

static int check(const fc_leaderless_options *options, fc_leaderless_error *detail)
{
    if (!options->id) {
        snprintf(detail->text, sizeof detail->text, "the node ID must be positive");
        return -EINVAL;
    }
    if (options->spaces_count > FC_LEADERLESS_SPACES) {
        snprintf(detail->text, sizeof detail->text, "`leaderless` must have at most 16 prefixes");
        return -EINVAL;
    }
    for (uint32_t i = 0; i < options->spaces_count; i++) {
        const char *problem = validate_space(options, i);
        if (problem) {
            snprintf(detail->text, sizeof detail->text, "'%.63s': %s", options->spaces[i].prefix, problem);
            return -EINVAL;
        }
    }
    return 0;
}

void fc_leaderless_adjust(fc_leaderless *a, const char *prefix, uint32_t r, uint32_t w, bool refused)
{
    for (uint32_t i = 0; i < a->options.spaces_count; i++) {
        fc_quorum *q = &a->options.spaces[i].quorum;
        if (strcmp(a->options.spaces[i].prefix, prefix) != 0)
            continue;
        a->spaces[i].refused = refused;
        if (r >= 1 && r <= q->n && w >= 1 && w <= q->n)
            *q = (fc_quorum){.n = q->n, .r = (uint8_t)r, .w = (uint8_t)w};
    }
}

/* --- startup ------------------------------------------------------------------------------------------------------ */

/* Return the ID of a leaderless keyspace in peer messages: a hash of the settings that must match on all nodes. */
static uint32_t name_of(const fc_hash_key *secret, const fc_leaderless_space *s)
{
    char text[FC_LEADERLESS_PREFIX + 2];
    int n = snprintf(text, sizeof text, "%c%c%s", (char)s->kind, (char)s->quorum.n, s->prefix);
    return (uint32_t)fc_hash(secret, text, (size_t)n);
}

static int make_spaces(leaderless *a)
{
    const fc_hash_key *alternate = &a->options.alternate_secret;
    a->spaces = calloc(a->options.spaces_count + 1, sizeof *a->spaces);
    a->commands = calloc(2ull * a->options.commands_max, sizeof *a->commands);
    if (!a->spaces || !a->commands)
        return -ENOMEM;
    for (uint32_t i = 0; i < a->options.spaces_count; i++) {
        space *s = &a->spaces[i];
        s->settings = &a->options.spaces[i];
        s->name = name_of(&a->options.secret, s->settings);
        bool has_alternate = alternate->k0 || alternate->k1;
        s->alternate_name = has_alternate ? name_of(alternate, s->settings) : s->name;
        fc_grow_init(&s->purge_cursor, FC_KEY_MAX);
        for (uint32_t k = 0; k < PARTITIONS; k++) {
            s->partitions[k].keyspace = s;
            s->partitions[k].number = k;
        }
    }
    return 0;
}

/* Choose the random actor ID that identifies this node's CRDT updates until it restarts. The ID has only 48 bits to
 * save space, because it is stored in every value. */
static int choose_actor(leaderless *a)
{
    uint64_t seed = a->options.seed;
    if (!seed && getrandom(&seed, sizeof seed, 0) != sizeof seed)
        return -EIO;
    a->actor = (fc_hash_mix(seed) >> 16) + 1;
    /* Start request IDs at a random value, so that a late response from before a restart matches no new request. */
    a->last_id = fc_hash_mix(seed + 1) >> 8;
    return 0;
}

static int open_store(leaderless *a, fc_disk *disk, fc_leaderless_error *detail)
{
    fc_store_options options = FC_STORE_OPTIONS;
    fc_damage damage = {0};
    options.defaults.memtable_bytes = 16u << 20;
    options.log.segment_bytes = 16u << 20; /* Keep segments small, because the WAL preallocates three of them. */
    options.log.record_bytes_max = 8u << 20;
    options.log.buffer_bytes_max = 16u << 20;
    const fc_store_options *chosen = a->options.store ? a->options.store : &options;
    uint32_t limit = chosen->log.record_bytes_max / 2;
    if (a->options.value_bytes > limit)
        a->options.value_bytes = limit;
    fc_grow_init(&a->message, 2ull * a->options.value_bytes + MESSAGE_OVERHEAD);
    fc_grow_init(&a->key_buffer, FC_KEY_MAX);
    int error = fc_store_open(disk, chosen, &damage, &a->store);
    if (error == FC_STORE_ECORRUPT && damage.what)
        snprintf(detail->text, sizeof detail->text, "leaderless keys: %.80s (available/%.24s, byte %llu)", damage.what,
                 damage.name, (unsigned long long)damage.offset);
    else if (error)
        snprintf(detail->text, sizeof detail->text, "cannot open the store for leaderless keys: %s",
                 fc_store_strerror(error));
    return error;
}

int fc_leaderless_open(fc_disk *disk, const fc_leaderless_options *options, fc_leaderless_error *detail,
                       fc_leaderless **out)
{
    *detail = (fc_leaderless_error){0};
    leaderless *a = calloc(1, sizeof *a);
    if (!a)
        return -ENOMEM;
    a->options = *options;
    a->waits_end = &a->waits;
    set_defaults(&a->options);
    a->clock.ahead_ms = a->options.ahead_ms;
    int error = check(&a->options, detail);
    if (!error)
        error = make_spaces(a);
    if (!error)
        error = choose_actor(a);
    if (!error)
        error = open_store(a, disk, detail);
    if (!error)
        error = leaderless_load(a, detail);
    if (error) {
        if (!detail->text[0])
            snprintf(detail->text, sizeof detail->text, "cannot load leaderless keys: %s",
                     error < -10000 ? fc_store_strerror(error) : strerror(-error));
        fc_leaderless_close(a);
        return error;
    }
    *out = a;
    return 0;
}

/* --- shutdown ----------------------------------------------------------------------------------------------------- */

static void free_spaces(leaderless *a)
{
    for (uint32_t i = 0; a->spaces && i < a->options.spaces_count; i++) {
        fc_grow_reset(&a->spaces[i].purge_cursor, 0);
        for (uint32_t k = 0; k < PARTITIONS; k++)
            fc_hash_tree_free(a->spaces[i].partitions[k].tree);
    }
    free(a->spaces);
}

int fc_leaderless_close(fc_leaderless *a)
{
    while (a->oldest) {
        if (a->oldest->on_reply)
            leaderless_command_fail(a, a->oldest,
                                    "UNKNOWN The node is shutting down; the command may or may not have been applied");
        else
            leaderless_command_end(a, a->oldest);
    }
    while (a->waits) {
        wait *w = a->waits;
        a->waits = w->next;
        free(w);
    }
    for (uint32_t i = 0; i < a->nodes_count; i++)
        leaderless_free_hints(&a->nodes[i]);
    for (uint32_t i = 0; i < SYNC_SESSIONS; i++)
        fc_grow_reset(&a->sessions[i].after, 0);
    free_spaces(a);
    free(a->commands);
    fc_grow_reset(&a->message, 0);
    fc_grow_reset(&a->key_buffer, 0);
    int error = a->store ? fc_store_close(a->store) : 0;
    free(a);
    return error;
}

/* --- time --------------------------------------------------------------------------------------------------------- */

void fc_leaderless_set_time(fc_leaderless *a, uint64_t now_ms, uint64_t wall_ms)
{
    if (!a->ready_ms)
        a->ready_ms = now_ms + a->options.ahead_ms;
    a->now_ms = now_ms;
    a->wall_ms = wall_ms;
}

void fc_leaderless_tick(fc_leaderless *a, uint64_t now_ms, uint64_t wall_ms)
{
    fc_leaderless_set_time(a, now_ms, wall_ms);
    while (fc_store_step(a->store) == 1)
        ;
    leaderless_durability_tick(a);
    leaderless_commands_tick(a);
    if (now_ms < a->upkeep_ms)
        return;
    a->upkeep_ms = now_ms + FC_LEADERLESS_TICK_MS;
    leaderless_hints_tick(a);
    leaderless_anti_entropy_tick(a);
    leaderless_placement_tick(a);
    leaderless_purge(a);
}

fc_leaderless_stats fc_leaderless_stats_of(const fc_leaderless *a)
{
    fc_leaderless_stats s = a->stats;
    s.in_flight = a->commands_count;
    s.error = fc_store_error(a->store);
    for (uint32_t i = 0; i < a->nodes_count; i++) {
        const node *n = &a->nodes[i];
        fc_hints_stats hints = n->hints ? fc_hints_stats_of(n->hints) : (fc_hints_stats){0};
        s.hints += hints.count + n->sent_count;
        s.hint_bytes += hints.bytes;
        s.hints_missed += hints.missed;
    }
    for (uint32_t i = 0; i < a->options.spaces_count; i++)
        for (uint32_t k = 0; k < PARTITIONS; k++) {
            const partition *p = &a->spaces[i].partitions[k];
            s.keys += p->keys;
            if (p->tree && !p->is_replica)
                s.leaving++;
            s.joining += !p->replicas_count || (p->is_replica && !p->joined);
        }
    return s;
}
