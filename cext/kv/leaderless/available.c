/* Beginning, end, and time. */
#include <stdio.h>
#include <sys/random.h>

#include "internal.h"

#define MESSAGE_ROOM (1u << 20) /* beside the longest value */

static const fc_available_options DEFAULTS = {
    .answer_ms = 2000,
    .compare_ms = 5000,
    .ahead_ms = 500,
    .hint_bytes = 64u << 20,
    .hint_age_ms = 3600u * 1000,
    .value_bytes = 4u << 20,
    .commands_max = 65536,
};

/* --- options ------------------------------------------------------------------------------------------------------ */

#define DEFAULT(o, field) ((o)->field = (o)->field ? (o)->field : DEFAULTS.field)

static void fill_in(fc_available_options *o)
{
    DEFAULT(o, answer_ms);
    DEFAULT(o, compare_ms);
    DEFAULT(o, ahead_ms);
    DEFAULT(o, hint_bytes);
    DEFAULT(o, hint_age_ms);
    DEFAULT(o, value_bytes);
    DEFAULT(o, commands_max);
    for (uint32_t i = 0; i < o->spaces_count && i < FC_AVAILABLE_SPACES; i++)
        if (!o->spaces[i].siblings_max)
            o->spaces[i].siblings_max = 16;
}

static bool begins_with(const char *text, const char *prefix) { return strncmp(text, prefix, strlen(prefix)) == 0; }

/* NULL: nothing. */
static const char *what_is_wrong(const fc_available_options *o, uint32_t i)
{
    const fc_available_space *s = &o->spaces[i];
    if (!s->prefix[0] || !memchr(s->prefix, 0, sizeof s->prefix))
        return "a prefix has 1 to 63 bytes";
    if (s->kind < FC_CRDT_REGISTER || s->kind > FC_CRDT_COUNTER)
        return "there is no such kind";
    for (uint32_t k = 0; k < i; k++)
        if (begins_with(s->prefix, o->spaces[k].prefix) || begins_with(o->spaces[k].prefix, s->prefix))
            return "one prefix begins with another: keys would belong to both";
    return fc_quorum_wrong(s->quorum);
}

static int check(const fc_available_options *o, fc_available_trouble *trouble)
{
    const char *wrong = !o->id                                  ? "a node has a number above 0"
                        : o->spaces_count > FC_AVAILABLE_SPACES ? "there are at most 16 prefixes"
                                                                : NULL;
    if (wrong)
        snprintf(trouble->text, sizeof trouble->text, "%s", wrong);
    for (uint32_t i = 0; !wrong && i < o->spaces_count; i++)
        if ((wrong = what_is_wrong(o, i)))
            snprintf(trouble->text, sizeof trouble->text, "'%.63s': %s", o->spaces[i].prefix, wrong);
    return wrong ? -EINVAL : 0;
}

void fc_available_adjust(fc_available *a, const char *prefix, uint32_t r, uint32_t w, bool refused)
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

/* --- beginning ---------------------------------------------------------------------------------------------------- */

/* Nodes call a space by what must be the same everywhere. */
static uint32_t name_of(const fc_hash_key *secret, const fc_available_space *s)
{
    char text[FC_AVAILABLE_PREFIX + 2];
    int n = snprintf(text, sizeof text, "%c%c%s", (char)s->kind, (char)s->quorum.n, s->prefix);
    return (uint32_t)fc_hash(secret, text, (size_t)n);
}

static int make_spaces(available *a)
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
        s->alternate_name = alternate->k0 || alternate->k1 ? name_of(alternate, s->settings) : s->name;
        fc_grow_init(&s->swept, FC_KEY_MAX);
        for (uint32_t k = 0; k < PARTS; k++) {
            s->parts[k].of = s;
            s->parts[k].number = k;
        }
    }
    return 0;
}

/* Actors of all starts of all nodes differ: 2^48 of them, as small numbers take less room in each value. */
static int choose_actor(available *a)
{
    uint64_t chance = a->options.seed;
    if (!chance && getrandom(&chance, sizeof chance, 0) != sizeof chance)
        return -EIO;
    a->actor = (fc_hash_mix(chance) >> 16) + 1;
    a->last_id = fc_hash_mix(chance + 1) >> 8; /* answers to a node that has started anew are not taken for others */
    return 0;
}

static int open_store(available *a, fc_disk *disk, fc_available_trouble *trouble)
{
    fc_store_options options = FC_STORE_OPTIONS;
    fc_damage damage = {0};
    options.defaults.memtable_bytes = 16u << 20;
    options.log.segment_bytes = 16u << 20; /* of which it takes three at once */
    options.log.record_bytes_max = 8u << 20;
    options.log.buffer_bytes_max = 16u << 20;
    const fc_store_options *o = a->options.store ? a->options.store : &options;
    uint32_t most = o->log.record_bytes_max / 2;
    a->options.value_bytes = a->options.value_bytes < most ? a->options.value_bytes : most;
    fc_grow_init(&a->message, 2ull * a->options.value_bytes + MESSAGE_ROOM);
    fc_grow_init(&a->place, FC_KEY_MAX);
    int error = fc_store_open(disk, o, &damage, &a->store);
    if (error == FC_STORE_ECORRUPT && damage.what)
        snprintf(trouble->text, sizeof trouble->text, "leaderless keys: %.80s (available/%.24s, byte %llu)",
                 damage.what, damage.name, (unsigned long long)damage.offset);
    else if (error)
        snprintf(trouble->text, sizeof trouble->text, "available keys: %s", fc_store_strerror(error));
    return error;
}

int fc_available_open(fc_disk *disk, const fc_available_options *options, fc_available_trouble *trouble,
                      fc_available **out)
{
    *trouble = (fc_available_trouble){0};
    available *a = calloc(1, sizeof *a);
    if (!a)
        return -ENOMEM;
    a->options = *options;
    a->waits_end = &a->waits;
    fill_in(&a->options);
    a->clock.ahead_ms = a->options.ahead_ms;
    int error = check(&a->options, trouble);
    if (!error)
        error = make_spaces(a);
    if (!error)
        error = choose_actor(a);
    if (!error)
        error = open_store(a, disk, trouble);
    if (!error)
        error = data_open(a, trouble);
    if (error) {
        if (!trouble->text[0])
            snprintf(trouble->text, sizeof trouble->text, "available keys: %s",
                     error < -10000 ? fc_store_strerror(error) : strerror(-error));
        fc_available_close(a);
        return error;
    }
    *out = a;
    return 0;
}

/* --- end ---------------------------------------------------------------------------------------------------------- */

static void end_spaces(available *a)
{
    for (uint32_t i = 0; a->spaces && i < a->options.spaces_count; i++) {
        fc_grow_reset(&a->spaces[i].swept, 0);
        for (uint32_t k = 0; k < PARTS; k++)
            fc_hash_tree_free(a->spaces[i].parts[k].tree);
    }
    free(a->spaces);
}

int fc_available_close(fc_available *a)
{
    while (a->oldest) {
        if (a->oldest->answered)
            command_fail(a, a->oldest, "UNKNOWN This node stops: it may have happened, or not");
        command_end(a, a->oldest);
    }
    for (wait *w; (w = a->waits);) {
        a->waits = w->next;
        free(w);
    }
    for (uint32_t i = 0; i < a->nodes_count; i++)
        node_end(&a->nodes[i]);
    for (uint32_t i = 0; i < COMPARISONS; i++)
        fc_grow_reset(&a->comparisons[i].after, 0);
    end_spaces(a);
    free(a->commands);
    fc_grow_reset(&a->message, 0);
    fc_grow_reset(&a->place, 0);
    int error = a->store ? fc_store_close(a->store) : 0;
    free(a);
    return error;
}

/* --- time --------------------------------------------------------------------------------------------------------- */

void fc_available_time(fc_available *a, uint64_t now_ms, uint64_t wall_ms)
{
    if (!a->ready_ms)
        a->ready_ms = now_ms + a->options.ahead_ms;
    a->now_ms = now_ms;
    a->wall_ms = wall_ms;
}

void fc_available_turn(fc_available *a, uint64_t now_ms, uint64_t wall_ms)
{
    fc_available_time(a, now_ms, wall_ms);
    while (fc_store_step(a->store) == 1)
        ;
    durable_turn(a);
    commands_turn(a);
    if (now_ms < a->upkeep_ms)
        return;
    a->upkeep_ms = now_ms + FC_AVAILABLE_TURN_MS;
    hand_off_turn(a);
    compare_turn(a);
    placement_turn(a);
    data_sweep(a);
}

fc_available_stats fc_available_stats_of(const fc_available *a)
{
    fc_available_stats s = a->stats;
    s.under_way = a->commands_count;
    s.error = fc_store_error(a->store);
    for (uint32_t i = 0; i < a->nodes_count; i++) {
        const node *n = &a->nodes[i];
        fc_hints_stats h = n->hints ? fc_hints_stats_of(n->hints) : (fc_hints_stats){0};
        s.hints += h.count + n->sent_count;
        s.hint_bytes += h.bytes;
        s.hints_missed += h.missed;
    }
    for (uint32_t i = 0; i < a->options.spaces_count; i++)
        for (uint32_t k = 0; k < PARTS; k++) {
            const part *p = &a->spaces[i].parts[k];
            s.keys += p->keys;
            s.leaving += p->tree && !p->holds;
            s.joining += !p->holders_count || (p->holds && !p->joined);
        }
    return s;
}
