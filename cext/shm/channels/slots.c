/* The table of channels and its lock. */
#include "internal.h"

#define WAYS 8u /* Slots per bucket. */
/* Number of hash buckets that are compared for a new channel; it goes into the emptier one. Both buckets can be full
 * when only 63% of the table is used (one bucket of twice the size can be full at 40%). A second pair is then tried,
 * which lets the table fill up to 75%. */
#define CHOICES 2u
#define BUCKETS (2u * CHOICES)
/* Keeps subscriptions to new channels from evicting all message history. A subscription may evict a channel that has
 * history only if its hash buckets hold more than this many such channels without subscribers. Publishing has no such
 * limit. */
#define HISTORY_RESERVE (BUCKETS * WAYS / 4u)

static void apply_intent(const fc_channels *c)
{
    struct fc_channels_head *h = c->head;
    const channels_intent *i = &h->intent;
    channels_slot *s = &c->slots[i->slot];
    s->last_offset = i->last_offset;
    s->version = i->version;
    s->version_epoch = i->version_epoch;
    s->epoch = i->epoch;
    __atomic_store_n(&h->written, i->written, __ATOMIC_SEQ_CST);
    __atomic_store_n(&h->intent.is_set, 0, __ATOMIC_RELEASE);
}

void channels_commit(const fc_channels *c, const channels_intent *next)
{
    c->head->intent = *next;
    __atomic_store_n(&c->head->intent.is_set, 1, __ATOMIC_RELEASE);
    apply_intent(c);
}

bool channels_lock(const fc_channels *c, fc_slice name, uint64_t id[2])
{
    fc_hash128(&c->head->key, name.p, name.n, id);
    if (fc_pidlock_acquire(&c->head->lock, FC_CHANNELS_WAIT_NS) != 0)
        return false;
    if (FC_UNLIKELY(c->head->intent.is_set)) /* The previous lock owner died during an update. */
        apply_intent(c);
    return true;
}

void channels_unlock(const fc_channels *c) { fc_pidlock_release(&c->head->lock); }

static channels_slot *bucket_of(const fc_channels *c, const uint64_t id[2], uint32_t choice)
{
    uint32_t hash = (uint32_t)(id[choice % CHOICES] >> (choice / CHOICES * 32));
    return &c->slots[hash & c->slots_mask & ~(WAYS - 1)];
}

channels_slot *channels_find(const fc_channels *c, const uint64_t id[2])
{
    for (uint32_t choice = 0; choice < BUCKETS; choice++) {
        channels_slot *bucket = bucket_of(c, id, choice);
        for (channels_slot *s = bucket; s < bucket + WAYS; s++)
            if (s->id[0] == id[0] && s->id[1] == id[1] && s->epoch)
                return s;
    }
    return NULL;
}

static bool has_subscribers(const channels_slot *s) { return __atomic_load_n(&s->readers, __ATOMIC_ACQUIRE) != 0; }

/* Returns a free slot in the emptier of buckets `first` and `first + 1`, or NULL if both are full. */
static channels_slot *find_free(const fc_channels *c, const uint64_t id[2], uint32_t first)
{
    channels_slot *free = NULL;
    uint32_t max_free = 0;
    for (uint32_t choice = first; choice < first + CHOICES; choice++) {
        channels_slot *bucket = bucket_of(c, id, choice), *last = NULL;
        uint32_t n = 0;
        for (channels_slot *s = bucket; s < bucket + WAYS; s++) {
            if (!s->epoch && !has_subscribers(s)) {
                last = s;
                n++;
            }
        }
        if (n > max_free) {
            max_free = n;
            free = last;
        }
    }
    return free;
}

/* Choose a channel to evict from `slots`: the least recently used channel of the publisher that has the most channels
 * there. Anonymous publishers are ranked by their combined number of channels. */
static channels_slot *oldest_of_largest_tenant(channels_slot *const *slots, uint32_t count)
{
    uint8_t held[FC_CACHE_TENANTS] = {0};
    uint32_t guests = 0, best_rank = 0;
    channels_slot *victim = NULL;
    for (uint32_t i = 0; i < count; i++) {
        held[slots[i]->tenant]++;
        guests += slots[i]->tenant >= FC_CACHE_GUESTS;
    }
    for (uint32_t i = 0; i < count; i++) {
        channels_slot *s = slots[i];
        uint32_t own = held[s->tenant], rank = (s->tenant >= FC_CACHE_GUESTS ? guests : own) << 8 | own;
        if (!victim || rank > best_rank || (rank == best_rank && s->used_ms < victim->used_ms)) {
            victim = s;
            best_rank = rank;
        }
    }
    return victim;
}

/* Choose a channel to evict from the hash buckets of the new channel `id`, or return NULL. Channels with subscribers
 * are never evicted. Of the others, the least recently used one without message history is preferred. One with history
 * is chosen only if there are more than `reserve` of those. */
static channels_slot *find_victim(const fc_channels *c, const uint64_t id[2], uint64_t now_ms, uint32_t reserve)
{
    channels_slot *empty = NULL, *with_history[BUCKETS * WAYS];
    uint32_t histories = 0;
    for (uint32_t choice = 0; choice < BUCKETS; choice++) {
        channels_slot *bucket = bucket_of(c, id, choice);
        for (channels_slot *s = bucket; s < bucket + WAYS; s++) {
            if (has_subscribers(s))
                continue;
            if (s->last_offset && s->history_until_ms > now_ms)
                with_history[histories++] = s;
            else if (!empty || s->used_ms < empty->used_ms)
                empty = s;
        }
    }
    if (empty)
        return empty;
    return histories > reserve ? oldest_of_largest_tenant(with_history, histories) : NULL;
}

static void begin_epoch(const fc_channels *c, const channels_slot *s)
{
    channels_intent next = {.written = c->head->written, .slot = (uint32_t)(s - c->slots)};
    do
        next.epoch = (uint32_t)fc_hash_next(&c->head->seed);
    while (next.epoch == 0 || next.epoch == s->epoch);
    channels_commit(c, &next);
}

channels_slot *channels_create(const fc_channels *c, const uint64_t id[2], uint64_t now_ms, bool is_publishing)
{
    uint32_t reserve = is_publishing ? 0 : HISTORY_RESERVE;
    channels_slot *s = find_free(c, id, 0);
    if (!s)
        s = find_free(c, id, CHOICES);
    if (!s)
        s = find_victim(c, id, now_ms, reserve);
    if (!s) {
        channels_reap_readers(c);
        s = find_victim(c, id, now_ms, reserve);
    }
    if (!s)
        return NULL;
    uint32_t page = (uint32_t)(s - c->slots) / CHANNELS_PAGE_SLOTS;
    __atomic_or_fetch(channels_touched(c) + page / 8, (uint8_t)(1u << page % 8), __ATOMIC_RELAXED);
    /* Mark the slot as free (epoch 0) while it is filled in, so that a crash cannot leave a half-initialized
     * channel. */
    __atomic_store_n(&s->epoch, 0, __ATOMIC_RELEASE);
    s->id[0] = id[0];
    s->id[1] = id[1];
    s->history_until_ms = 0;
    begin_epoch(c, s);
    return s;
}

void channels_position(const fc_channels *c, const channels_slot *s, fc_channels_position *position)
{
    *position = (fc_channels_position){.ring = c->head->written};
    if (s) {
        position->offset = s->last_offset;
        position->epoch = s->epoch;
        position->slot = (uint32_t)(s - c->slots);
    }
}

int fc_channels_lookup(fc_channels *c, fc_slice name, uint64_t now_ms, fc_channels_position *position)
{
    uint64_t id[2];
    if (!channels_lock(c, name, id))
        return FC_CHANNELS_EBUSY;
    channels_slot *s = channels_find(c, id);
    if (s)
        s->used_ms = now_ms;
    channels_position(c, s, position);
    channels_unlock(c);
    return 0;
}

int fc_channels_subscribe(fc_channels *c, fc_slice name, uint64_t now_ms, fc_channels_position *position)
{
    uint64_t id[2];
    if (!channels_lock(c, name, id))
        return FC_CHANNELS_EBUSY;
    channels_slot *s = channels_find(c, id);
    if (!s)
        s = channels_create(c, id, now_ms, false);
    if (s) {
        s->used_ms = now_ms;
        __atomic_or_fetch(&s->readers, 1ull << c->reader, __ATOMIC_RELEASE);
        channels_position(c, s, position);
    }
    channels_unlock(c);
    return s ? 0 : FC_CHANNELS_EFULL;
}

void fc_channels_unsubscribe(fc_channels *c, uint32_t number)
{
    __atomic_and_fetch(&c->slots[number].readers, ~(1ull << c->reader), __ATOMIC_RELEASE);
}
