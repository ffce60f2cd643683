/* Fuzzes the shared cache against a reference model.
 *
 * If byte 0 is odd, the cache is large and must match the model exactly. Otherwise it may also miss because of
 * eviction. Each operation is three bytes: opcode, key and tag, and size. A simulated crash abandons the lock and
 * corrupts all derived state; recovery must not lose entries. */
#include <stdlib.h>
#include <string.h>

#include "test/shm/cache_audit.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum { KEYS = 8, TAGS = 4, VALUE_MAX = 3000, STREAMS = 2 };

typedef struct model_entry {
    bool present, pending;
    uint32_t len, seed;
    uint64_t fresh_until, keep_until, claimed;
    int tag; /* -1 if the entry has no tag. */
    uint64_t seen;
} model_entry;

typedef struct stream {
    bool open;
    unsigned key;
    model_entry entry;
    uint64_t epoch;
    uint32_t written;
    fc_cache_put put;
} stream;

typedef struct fuzz_state {
    fc_cache c;
    bool is_large;
    uint64_t now, epoch;
    uint32_t step;
    model_entry table[KEYS];
    uint64_t tag_now[TAGS], tag_hard[TAGS];
    stream streams[STREAMS];
} fuzz_state;

static const uint32_t key_lengths[KEYS] = {0, 1, 8, 11, 64, 176, 300, 1000};
static char key_bytes[1000], value_bytes[VALUE_MAX], out[VALUE_MAX];

static fc_slice key_of(unsigned k) { return (fc_slice){key_bytes, key_lengths[k]}; }

static fc_slice value_of(const model_entry *h)
{
    for (uint32_t i = 0; i < h->len; i++)
        value_bytes[i] = (char)(i * 7 + h->seed * 31 + (i >> 8));
    return (fc_slice){value_bytes, h->len};
}

static void require(bool condition)
{
    if (!condition)
        abort();
}

static fc_cache_state model_state(const fuzz_state *w, const model_entry *h)
{
    if (!h->present || w->now >= h->keep_until)
        return FC_CACHE_MISS;
    if (h->pending)
        return FC_CACHE_PENDING;
    if (h->tag >= 0 && h->seen < w->tag_hard[h->tag])
        return FC_CACHE_MISS;
    bool stale = w->now >= h->fresh_until || (h->tag >= 0 && h->seen != w->tag_now[h->tag]);
    return stale ? FC_CACHE_STALE : FC_CACHE_FRESH;
}

static void check(fuzz_state *w, unsigned k)
{
    fc_cache_item item;
    const model_entry *h = &w->table[k];
    fc_cache_state state = fc_cache_find(&w->c, key_of(k), w->now, &item), expected = model_state(w, h);
    require(state == expected || (!w->is_large && state == FC_CACHE_MISS));
    if (state != FC_CACHE_FRESH && state != FC_CACHE_STALE)
        return;
    require(item.value_len == h->len && item.flags == h->seed && item.meta_len == h->seed % 40);
    require(item.fresh_until == h->fresh_until && item.keep_until == h->keep_until);
    require(fc_cache_read_meta(&w->c, &item, out) && memcmp(out, key_bytes, item.meta_len) == 0);
    uint32_t half = h->len / 2;
    require(fc_cache_read(&w->c, &item, half, out + half, h->len - half) && fc_cache_read(&w->c, &item, 0, out, half));
    require(h->len == 0 || memcmp(out, value_of(h).p, h->len) == 0);
}

static fc_cache_new describe(const fuzz_state *w, unsigned k, const model_entry *h, fc_cache_stamp *stamp)
{
    fc_cache_stamp_now(&w->c, stamp);
    char tag = (char)h->tag;
    if (h->tag >= 0)
        require(fc_cache_stamp_tag(&w->c, stamp, (fc_slice){&tag, 1}) == 0);
    return (fc_cache_new){.key = key_of(k),
                          .meta = {key_bytes, h->seed % 40},
                          .value = value_of(h),
                          .flags = h->seed,
                          .fresh_until = h->fresh_until,
                          .keep_until = h->keep_until,
                          .stamp = stamp};
}

static model_entry new_entry(fuzz_state *w, uint8_t a, uint8_t b)
{
    int tag = (a >> 4) % (TAGS + 1) - 1;
    return (model_entry){.present = true,
                         .len = (uint32_t)b * b * b % VALUE_MAX,
                         .seed = ++w->step,
                         .tag = tag,
                         .fresh_until = w->now + 1 + b % 16,
                         .keep_until = w->now + 1 + b % 16 + (a >> 3),
                         .seen = tag >= 0 ? w->tag_now[tag] : 0};
}

static void advance_stream(fuzz_state *w, stream *s, uint8_t b)
{
    const fc_slice v = value_of(&s->entry);
    uint32_t n = s->entry.len - s->written < b * 12u ? s->entry.len - s->written : b * 12u;
    int error = fc_cache_put_write(&w->c, &s->put, v.p + s->written, n, w->now);
    require(error == 0 || (error == FC_CACHE_EFULL && !w->is_large));
    s->written += n;
    if (error) {
        fc_cache_put_abort(&w->c, &s->put);
        s->open = false;
    } else if (s->written == s->entry.len) {
        int stored = fc_cache_put_commit(&w->c, &s->put, w->now);
        require(stored == (s->epoch == w->epoch));
        if (stored)
            w->table[s->key] = s->entry;
        s->open = false;
    }
}

static void simulate_crash(fuzz_state *w)
{
    for (uint32_t shard_index = 0; shard_index < w->c.options.shards; shard_index++) {
        cache_shard *s = cache_shard_of(&w->c, shard_index);
        s->lock = (uint64_t)w->step << 32 | CACHE_DEAD;
        s->free = s->last_tenant = w->step;
        s->queues[0] = (cache_queue){w->step, w->step, w->step};
        s->used = s->pending = s->entries = w->step * 977;
        for (uint32_t b = 1; b <= s->top; b++)
            cache_meta_of(&w->c, s)[b].role = (uint8_t)(b % 3);
        require(cache_acquire_shard(&w->c, shard_index) != NULL);
        cache_unlock(&w->c, shard_index);
    }
}

static void apply_operation(fuzz_state *w, uint8_t op, uint8_t a, uint8_t b)
{
    unsigned k = a % KEYS;
    model_entry *h = &w->table[k], new = new_entry(w, a, b);
    fc_cache_stamp stamp;
    fc_cache_new n;
    fc_cache_state before = model_state(w, h);
    bool present = before == FC_CACHE_FRESH || before == FC_CACHE_STALE;
    char tag = (char)(a % TAGS);
    fc_cache_item item;
    int result;
    switch (op % 12) {
    case 0:
    case 1:
        n = describe(w, k, &new, &stamp);
        result = fc_cache_set(&w->c, &n, op % 12 == 1, w->now);
        if (result == FC_CACHE_EFULL) {
            require(!w->is_large);
            if (op % 12 == 0)
                h->present = false;
        } else {
            require(result == !(op % 12 == 1 && before == FC_CACHE_FRESH) || (!w->is_large && result == 1));
            if (result == 1)
                *h = new;
        }
        break;
    case 2:
        result = fc_cache_delete(&w->c, key_of(k), w->now);
        require(result == present || (!w->is_large && result == 0));
        h->present = false;
        break;
    case 3:
        result = fc_cache_touch(&w->c, key_of(k), new.fresh_until, new.keep_until, NULL, w->now);
        require(result == present || (!w->is_large && result == 0));
        if (result)
            h->fresh_until = new.fresh_until, h->keep_until = new.keep_until, h->claimed = 0;
        break;
    case 4:
        result = fc_cache_claim(&w->c, key_of(k), w->now + b, w->now);
        if (w->is_large)
            require(result == (before == FC_CACHE_MISS || (before == FC_CACHE_STALE && w->now >= h->claimed)));
        if (result == FC_CACHE_EFULL)
            break;
        if (result && before == FC_CACHE_STALE && fc_cache_find(&w->c, key_of(k), w->now, &item) == before)
            h->claimed = w->now + b;
        else if (result)
            *h = (model_entry){.present = true, .pending = true, .keep_until = w->now + b, .tag = -1};
        break;
    case 5:
        fc_cache_invalidate(&w->c, (fc_slice){&tag, 1}, b & 1);
        w->tag_now[a % TAGS]++;
        if (!(b & 1))
            w->tag_hard[a % TAGS] = w->tag_now[a % TAGS];
        break;
    case 6:
        if (b % 8 == 0) {
            fc_cache_clear(&w->c);
            w->epoch++;
            memset(w->table, 0, sizeof w->table);
        }
        break;
    case 7:
        fc_cache_expire(&w->c, w->now);
        break;
    case 8:
        w->now += b;
        break;
    case 9: {
        stream *s = &w->streams[b % STREAMS];
        if (s->open) {
            fc_cache_put_abort(&w->c, &s->put);
            s->open = false;
        }
        n = describe(w, k, &new, &stamp);
        n.value.n = b & 2 ? new.len : 0;
        result = fc_cache_put_begin(&w->c, &s->put, &n, w->now);
        require(result == 0 || (result == FC_CACHE_EFULL && !w->is_large));
        if (result == 0) {
            *s = (stream){.open = true, .key = k, .entry = new, .epoch = w->epoch, .put = s->put};
        } else {
            h->present = false;
        }
        break;
    }
    case 10:
        if (w->streams[b % STREAMS].open)
            advance_stream(w, &w->streams[b % STREAMS], b);
        break;
    case 11:
        simulate_crash(w);
        break;
    default:
        break;
    }
}

/* Return whether two test tags share a slot. They would invalidate each other, which the model does not simulate. */
static bool tags_collide(const fc_cache *c)
{
    fc_cache_stamp stamp;
    fc_cache_stamp_now(c, &stamp);
    for (char tag = 0; tag < TAGS; tag++)
        require(fc_cache_stamp_tag(c, &stamp, (fc_slice){&tag, 1}) == 0);
    for (int i = 0; i < TAGS; i++)
        for (int j = 0; j < i; j++)
            if (stamp.tags[i] >> CACHE_TAG_BITS == stamp.tags[j] >> CACHE_TAG_BITS)
                return true;
    return false;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static _Alignas(4096) char memory[512 << 10];
    if (size < 1 || size > 3000)
        return 0;
    fuzz_state w = {.is_large = data[0] & 1, .now = 1000};
    fc_cache_options o = {.capacity = w.is_large ? 160 << 10 : 12 << 10,
                          .item_max = VALUE_MAX + 1100,
                          .shards = w.is_large ? 2 : 1,
                          .block = data[0] & 2 ? 1024 : 256,
                          .tag_slots = 1 << 12,
                          .key = {data[0], 7}};
    uint64_t bytes = fc_cache_size(&o);
    require(bytes > 0 && bytes <= sizeof memory);
    memset(memory, 0, bytes);
    memset(key_bytes, 'k', sizeof key_bytes);
    require(fc_cache_open(&w.c, memory, bytes, &o) == 0);
    if (tags_collide(&w.c))
        return 0;
    for (size_t at = 1; at + 3 <= size; at += 3) {
        apply_operation(&w, data[at], data[at + 1], data[at + 2]);
        check(&w, data[at + 1] % KEYS);
    }
    for (unsigned k = 0; k < KEYS; k++)
        check(&w, k);
    require(cache_faults(&w.c) == 0);
    return 0;
}
