/* Comparing a part with another node that has it: he who asks walks down the tree to where the two differ, gets all
 * that the other has there, and merges it. The other does the same when it is his turn. What the two know of each
 * other then moves the horizon (fc/kv/horizon.h). */
#include "fc/base/bytes.h"
#include "internal.h"

#define NUMBERS_BYTES (8u * FC_HASH_TREE_CHILDREN)
#define KEYS_BYTES (256u << 10) /* of keys and states in a message; it ends behind the one that passes it */
#define AGAIN_MS 500u           /* after one that did not come to its end */

/* --- asking ------------------------------------------------------------------------------------------------------- */

static comparison *find(available *a, uint64_t id)
{
    for (uint32_t i = 0; i < COMPARISONS; i++)
        if (id && a->comparisons[i].id == id)
            return &a->comparisons[i];
    return NULL;
}

static void ask(available *a, comparison *c)
{
    bool leaf = c->level == LEVELS;
    c->until_ms = a->now_ms + a->options.answer_ms;
    message_begin(a, leaf ? LEAF : COMPARE);
    say_number(a, c->id);
    say_place(a, c->part);
    if (!leaf)
        say_number(a, c->level);
    say_number(a, c->node[c->level]);
    if (leaf)
        say_bytes(a, slice_of(&c->after));
    message_send(a, c->with);
}

static void end(comparison *c)
{
    fc_grow_reset(&c->after, 0);
    *c = (comparison){0};
}

/* What was merged is on the disk: now it counts for the horizon. */
static void is_durable(available *a, const wait *w)
{
    partner *q = partner_of(w->part, w->node);
    if (!q || !w->part->holds)
        return;
    a->stats.comparisons++;
    q->compare_ms = a->now_ms + a->options.compare_ms;
    fc_horizon_compared(&w->part->horizon, w->node, w->time, w->low);
    fc_horizon_of(&w->part->horizon, a->clock.last);
    partner_met(a, w->part, w->node, w->gives);
}

static void go_on(available *a, comparison *c)
{
    uint32_t level = c->level < LEVELS ? c->level + 1 : LEVELS;
    while (level > 0 && !c->differ[level - 1])
        level--;
    if (level == 0) {
        when_durable(a, (wait){.done = is_durable,
                               .part = c->part,
                               .node = c->with,
                               .time = c->time,
                               .low = c->low,
                               .gives = c->gives});
        end(c);
        return;
    }
    uint32_t *differ = &c->differ[level - 1];
    c->node[level] = c->node[level - 1] * FC_HASH_TREE_CHILDREN + (uint32_t)__builtin_ctz(*differ);
    *differ &= *differ - 1;
    c->level = level;
    c->after.len = 0;
    ask(a, c);
}

static void begin(available *a, comparison *c, part *p, partner *with)
{
    *c = (comparison){.id = ++a->last_id, .part = p, .with = with->id};
    fc_grow_init(&c->after, FC_KEY_MAX);
    with->compare_ms = a->now_ms + a->options.answer_ms + AGAIN_MS; /* if nothing comes of it */
    ask(a, c);
}

static bool is_under_way(const available *a, const part *p, uint64_t with)
{
    for (uint32_t i = 0; i < COMPARISONS; i++)
        if (a->comparisons[i].id && a->comparisons[i].part == p && a->comparisons[i].with == with)
            return true;
    return false;
}

static comparison *find_free(available *a)
{
    for (uint32_t i = 0; i < COMPARISONS; i++)
        if (!a->comparisons[i].id)
            return &a->comparisons[i];
    return NULL;
}

/* False: as many as may be are under way. */
static bool begin_due(available *a, part *p)
{
    for (uint32_t i = 0; p->holds && i < p->partners_count; i++) {
        partner *q = &p->partners[i];
        if (q->compare_ms > a->now_ms || !is_connected(a, q->id) || is_under_way(a, p, q->id))
            continue;
        comparison *c = find_free(a);
        if (!c)
            return false;
        begin(a, c, p, q);
    }
    return true;
}

void compare_turn(available *a)
{
    for (uint32_t i = 0; i < COMPARISONS; i++)
        if (a->comparisons[i].id && (a->comparisons[i].until_ms <= a->now_ms || !a->comparisons[i].part->holds))
            end(&a->comparisons[i]);
    /* Round robin, because unanswered requests for the first partitions could occupy all comparisons forever. */
    uint32_t parts = a->options.spaces_count * PARTS;
    for (uint32_t left = parts; left > 0; left--) {
        if (!begin_due(a, &a->spaces[a->next_compared / PARTS].parts[a->next_compared % PARTS]))
            return;
        a->next_compared = (a->next_compared + 1) % parts;
    }
}

void hear_numbers(available *a, uint64_t from, fc_slice text)
{
    uint64_t numbers[FC_HASH_TREE_CHILDREN];
    comparison *c = find(a, take_number(&text));
    uint64_t gives = take_number(&text), time = take_number(&text), low = take_number(&text);
    uint64_t wall_ms = take_number(&text);
    fc_slice bytes = take_bytes(&text);
    if (!c || c->with != from || c->level == LEVELS || !c->part->holds || bytes.n != NUMBERS_BYTES || !is_whole(&text))
        return;
    for (uint32_t i = 0; i < FC_HASH_TREE_CHILDREN; i++)
        numbers[i] = fc_load_le64(bytes.p + 8 * i);
    if (c->level == 0) {
        c->time = time;
        c->low = low;
        c->gives = gives;
        partner *q = partner_of(c->part, from);
        if (q)
            q->wall_ms = wall_ms;
    }
    c->differ[c->level] = fc_hash_tree_compare(c->part->tree, c->level, c->node[c->level], numbers);
    go_on(a, c);
}

/* --- keys of a leaf ----------------------------------------------------------------------------------------------- */

/* Those of ours before his next, or before the end, he lacks: his horizon speaks for them. 0 or an error. */
static int merge_before(available *a, comparison *c, leaf_scan *ours, int *more, const fc_slice *his, uint64_t horizon)
{
    int error = 0;
    while (*more == 1 && error >= 0) {
        int order = his ? fc_key_compare(ours->key, *his) : -1;
        if (order > 0)
            break;
        if (order < 0) {
            error = data_merge(a, c->part, ours->key, (fc_crdt_side){{0}, horizon});
            a->stats.exchanged += error == 1;
        }
        *more = leaf_next(ours);
    }
    return error < 0 ? error : *more < 0 ? *more : 0;
}

static int merge_keys(available *a, comparison *c, bool more_later, uint64_t horizon, fc_slice text)
{
    leaf_scan ours;
    int error = leaf_open(a, c->part, c->node[LEVELS], slice_of(&c->after), &ours);
    if (error)
        return error;
    int more = leaf_next(&ours);
    while (text.n && !error) {
        fc_slice key = take_bytes(&text), state = take_bytes(&text);
        if (!text.p || !is_believed(a, c->part, state)) {
            error = -EINVAL;
            break;
        }
        error = merge_before(a, c, &ours, &more, &key, horizon);
        if (!error)
            error = data_merge(a, c->part, key, (fc_crdt_side){state, horizon});
        a->stats.exchanged += error == 1;
        error = error < 0 ? error : 0;
        c->after.len = 0;
        if (!fc_grow_add(&c->after, key.p, key.n))
            error = -ENOMEM;
    }
    if (!error && !more_later)
        error = merge_before(a, c, &ours, &more, NULL, horizon);
    leaf_close(&ours);
    return error;
}

void hear_keys(available *a, uint64_t from, fc_slice text)
{
    comparison *c = find(a, take_number(&text));
    uint64_t more = take_number(&text), horizon = take_number(&text);
    if (!c || c->with != from || c->level != LEVELS || !c->part->holds || !text.p)
        return;
    if (merge_keys(a, c, more, horizon, text))
        end(c);
    else if (more)
        ask(a, c);
    else
        go_on(a, c);
}

/* --- being asked -------------------------------------------------------------------------------------------------- */

/* Who has the part answers those alone whose word he waits for before his horizon moves: whoever is new knows then that
 * he counts. */
static bool may_ask(const part *p, uint64_t from) { return !p->holds || partner_of((part *)p, from); }

void hear_compare(available *a, uint64_t from, fc_slice text)
{
    uint64_t id = take_number(&text), numbers[FC_HASH_TREE_CHILDREN] = {0};
    part *p = take_comparable_place(a, &text);
    uint64_t level = take_number(&text), which = take_number(&text);
    if (!p || !is_whole(&text) || level >= LEVELS || which >> (4 * level) || !may_ask(p, from))
        return;
    if (p->tree)
        fc_hash_tree_children(p->tree, (uint32_t)level, (uint32_t)which, numbers);
    data_save_clock(a);
    uint64_t time = a->durable_time; /* fc/kv/horizon.h, rule 5 */
    char bytes[NUMBERS_BYTES];
    for (uint32_t i = 0; i < FC_HASH_TREE_CHILDREN; i++)
        memcpy(bytes + 8 * i, &(uint64_t){fc_le64(numbers[i])}, 8);
    message_begin(a, NUMBERS);
    say_number(a, id);
    say_number(a, !p->holds);
    say_number(a, time);
    say_number(a, fc_horizon_low(&p->horizon, time));
    say_number(a, a->wall_ms);
    say_bytes(a, (fc_slice){bytes, sizeof bytes});
    message_send(a, from);
}

/* 1: there are more. */
static int put_keys(available *a, part *p, uint32_t leaf, fc_slice after)
{
    leaf_scan l;
    int more = leaf_open(a, p, leaf, after, &l);
    if (more)
        return more;
    while ((more = leaf_next(&l)) == 1 && a->message.len < KEYS_BYTES) {
        say_bytes(a, l.key);
        say_bytes(a, l.state);
    }
    leaf_close(&l);
    return more;
}

void hear_leaf(available *a, uint64_t from, fc_slice text)
{
    uint64_t id = take_number(&text);
    part *p = take_comparable_place(a, &text);
    uint64_t leaf = take_number(&text);
    fc_slice after = take_bytes(&text);
    if (!p || !is_whole(&text) || leaf >> (4 * LEVELS) || !may_ask(p, from))
        return;
    message_begin(a, KEYS);
    say_number(a, id);
    size_t flag = a->message.len;
    say_number(a, 0);
    say_number(a, p->horizon.horizon);
    int more = p->tree ? put_keys(a, p, (uint32_t)leaf, after) : 0;
    if (more < 0 || !a->message_whole)
        return;
    a->message.p[flag] = (char)more;
    message_send(a, from);
}
