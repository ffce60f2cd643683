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
    if (!s->prefix[0] || !memchr(s->prefix, 0, sizeof s->prefix)) /* A prefix without its NUL byte is too long. */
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

void fc_leaderless_adjust(fc_leaderless *self, const char *prefix, uint32_t r, uint32_t w, bool refused)
{
    for (uint32_t i = 0; i < self->options.spaces_count; i++) {
        fc_quorum *q = &self->options.spaces[i].quorum;
        if (strcmp(self->options.spaces[i].prefix, prefix) != 0)
            continue;
        self->spaces[i].refused = refused;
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

/* Allocate the table of commands in flight, and the state of each configured prefix. Returns 0 or -ENOMEM. */
static int make_spaces(leaderless *self)
{
    const fc_hash_key *alternate = &self->options.alternate_secret;
    self->spaces = calloc(self->options.spaces_count + 1, sizeof *self->spaces); /* The 1 avoids a size of 0. */
    /* The table of commands is at most half full, so that command_new soon finds a free slot. */
    self->commands = calloc(2ull * self->options.commands_max, sizeof *self->commands);
    if (!self->spaces || !self->commands)
        return -ENOMEM;
    for (uint32_t i = 0; i < self->options.spaces_count; i++) {
        space *s = &self->spaces[i];
        s->settings = &self->options.spaces[i];
        s->name = name_of(&self->options.secret, s->settings);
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
static int choose_actor(leaderless *self)
{
    uint64_t seed = self->options.seed;
    if (!seed && getrandom(&seed, sizeof seed, 0) != sizeof seed)
        return -EIO;
    self->actor = (fc_hash_mix(seed) >> 16) + 1; /* The 1 keeps the ID from being 0. */
    /* Start request IDs at a random value, so that a late response from before a restart matches no new request. */
    self->last_id = fc_hash_mix(seed + 1) >> 8;
    return 0;
}

/* Open the local store, and size the buffers for the largest value that one of its log records can hold. Returns 0, or
 * an error that is described in *detail. */
static int open_store(leaderless *self, fc_disk *disk, fc_leaderless_error *detail)
{
    fc_store_options default_options = FC_STORE_OPTIONS;
    fc_damage damage = {0};
    default_options.defaults.memtable_bytes = 16u << 20;
    /* Keep segments small, because the WAL preallocates three of them. */
    default_options.log.segment_bytes = 16u << 20;
    default_options.log.record_bytes_max = 8u << 20;
    default_options.log.buffer_bytes_max = 16u << 20;
    const fc_store_options *options = self->options.store ? self->options.store : &default_options;
    uint32_t value_bytes_max = options->log.record_bytes_max / 2;
    if (self->options.value_bytes > value_bytes_max)
        self->options.value_bytes = value_bytes_max;
    fc_grow_init(&self->message, 2ull * self->options.value_bytes + MESSAGE_OVERHEAD);
    fc_grow_init(&self->key_buffer, FC_KEY_MAX);
    int error = fc_store_open(disk, options, &damage, &self->store);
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
    leaderless *self = calloc(1, sizeof *self);
    if (!self)
        return -ENOMEM;
    self->options = *options;
    self->waits_end = &self->waits;
    set_defaults(&self->options);
    self->clock.ahead_ms = self->options.ahead_ms;
    int error = check(&self->options, detail);
    if (!error)
        error = make_spaces(self);
    if (!error)
        error = choose_actor(self);
    if (!error)
        error = open_store(self, disk, detail);
    if (!error)
        error = leaderless_load(self, detail);
    if (error) {
        bool is_store_error = error < -10000; /* The store's own codes lie below all values of -errno. */
        if (!detail->text[0])
            snprintf(detail->text, sizeof detail->text, "cannot load leaderless keys: %s",
                     is_store_error ? fc_store_strerror(error) : strerror(-error));
        fc_leaderless_close(self);
        return error;
    }
    *out = self;
    return 0;
}

/* --- shutdown ----------------------------------------------------------------------------------------------------- */

static void free_spaces(leaderless *self)
{
    for (uint32_t i = 0; self->spaces && i < self->options.spaces_count; i++) {
        fc_grow_reset(&self->spaces[i].purge_cursor, 0);
        for (uint32_t k = 0; k < PARTITIONS; k++)
            fc_hash_tree_free(self->spaces[i].partitions[k].tree);
    }
    free(self->spaces);
}

int fc_leaderless_close(fc_leaderless *self)
{
    while (self->oldest) {
        if (self->oldest->on_reply)
            leaderless_command_fail(self, self->oldest,
                                    "UNKNOWN The node is shutting down; the command may or may not have been applied");
        else
            leaderless_command_end(self, self->oldest);
    }
    while (self->waits) {
        wait *w = self->waits;
        self->waits = w->next;
        free(w);
    }
    for (uint32_t i = 0; i < self->nodes_count; i++)
        leaderless_free_hints(&self->nodes[i]);
    for (uint32_t i = 0; i < SYNC_SESSIONS; i++)
        fc_grow_reset(&self->sessions[i].after, 0);
    free_spaces(self);
    free(self->commands);
    fc_grow_reset(&self->message, 0);
    fc_grow_reset(&self->key_buffer, 0);
    int error = self->store ? fc_store_close(self->store) : 0;
    free(self);
    return error;
}

/* --- time --------------------------------------------------------------------------------------------------------- */

void fc_leaderless_set_time(fc_leaderless *self, uint64_t now_ms, uint64_t wall_ms)
{
    if (!self->ready_ms)
        self->ready_ms = now_ms + self->options.ahead_ms;
    self->now_ms = now_ms;
    self->wall_ms = wall_ms;
}

/* Complete the commands that are durable or have timed out. The background work follows at most once per
 * FC_LEADERLESS_TICK_MS, however often this is called. */
void fc_leaderless_tick(fc_leaderless *self, uint64_t now_ms, uint64_t wall_ms)
{
    fc_leaderless_set_time(self, now_ms, wall_ms);
    while (fc_store_step(self->store) == 1) /* The result is 1 for as long as the store had work to do. */
        ;
    leaderless_durability_tick(self);
    leaderless_commands_tick(self);
    if (now_ms < self->upkeep_ms)
        return;
    self->upkeep_ms = now_ms + FC_LEADERLESS_TICK_MS;
    leaderless_hints_tick(self);
    leaderless_anti_entropy_tick(self);
    leaderless_placement_tick(self);
    leaderless_purge(self);
}

fc_leaderless_stats fc_leaderless_stats_of(const fc_leaderless *self)
{
    fc_leaderless_stats stats = self->stats;
    stats.in_flight = self->commands_count;
    stats.error = fc_store_error(self->store);
    for (uint32_t i = 0; i < self->nodes_count; i++) {
        const node *peer = &self->nodes[i];
        fc_hints_stats hints = peer->hints ? fc_hints_stats_of(peer->hints) : (fc_hints_stats){0};
        stats.hints += hints.count + peer->sent_count;
        stats.hint_bytes += hints.bytes;
        stats.hints_missed += hints.missed;
    }
    for (uint32_t i = 0; i < self->options.spaces_count; i++)
        for (uint32_t k = 0; k < PARTITIONS; k++) {
            const partition *p = &self->spaces[i].partitions[k];
            stats.keys += p->keys;
            /* A partition is leaving while this node stores it without being a replica. It is joining until it has been
             * assigned and, on a replica, synchronized. */
            if (p->tree && !p->is_replica)
                stats.leaving++;
            stats.joining += !p->replicas_count || (p->is_replica && !p->joined);
        }
    return stats;
}
