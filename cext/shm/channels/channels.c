#include <errno.h>
#include <string.h>
#include <sys/random.h>

#include "internal.h"

/* Stored in the header as the last step of initialization, to mark the shared memory as ready. */
#define MAGIC 0x31736c6e68636366ull
#define FRAME_MAX (1ull << 30) /* Record sizes must fit in 32 bits. */

static bool is_power_of_two(uint64_t n) { return n && (n & (n - 1)) == 0; }
static uint64_t page_align(uint64_t n) { return (n + CHANNELS_PAGE - 1) & ~(uint64_t)(CHANNELS_PAGE - 1); }
/* Return the size in bytes of a bitmap with one bit for each memory page of a channel table with `slots` slots. */
static uint64_t touched_bytes(uint32_t slots) { return (slots / CHANNELS_PAGE_SLOTS + 7) / 8; }

static uint64_t head_bytes(uint32_t slots)
{
    return page_align(sizeof(struct fc_channels_head) + touched_bytes(slots));
}

uint64_t fc_channels_size(const fc_channels_options *o)
{
    if (!is_power_of_two(o->ring) || o->ring < 65536 || o->ring > 1ull << 36 || !is_power_of_two(o->channels) ||
        o->channels < CHANNELS_PAGE_SLOTS || o->channels > 1u << 26)
        return 0;
    return head_bytes(o->channels) + (uint64_t)o->channels * sizeof(channels_slot) + o->ring;
}

static int init_header(struct fc_channels_head *h, const fc_channels_options *o)
{
    if (fc_pidlock_acquire(&h->lock, FC_PIDLOCK_WAIT_NS) != 0)
        return FC_CHANNELS_EBUSY;
    int rc = 0;
    if (__atomic_load_n(&h->magic, __ATOMIC_RELAXED) == 0) {
        h->version = FC_CHANNELS_VERSION;
        h->options = *o;
        if (getrandom(&h->key, sizeof h->key, 0) != sizeof h->key ||
            getrandom(&h->seed, sizeof h->seed, 0) != sizeof h->seed)
            rc = FC_CHANNELS_ESYS;
        else
            __atomic_store_n(&h->magic, MAGIC, __ATOMIC_RELEASE);
    }
    fc_pidlock_release(&h->lock);
    return rc;
}

int fc_channels_open(fc_channels *c, void *base, uint64_t size, const fc_channels_options *o, fc_cache *history)
{
    struct fc_channels_head *h = base;
    uint64_t need = fc_channels_size(o);
    if (need == 0 || need > size)
        return FC_CHANNELS_ESIZE;
    if (__atomic_load_n(&h->magic, __ATOMIC_ACQUIRE) == 0) {
        int rc = init_header(h, o);
        if (rc < 0)
            return rc;
    }
    if (h->magic != MAGIC || h->version != FC_CHANNELS_VERSION)
        return FC_CHANNELS_EVERSION;
    if (h->options.ring != o->ring || h->options.channels != o->channels)
        return FC_CHANNELS_ESIZE;
    channels_slot *slots = (channels_slot *)(void *)((char *)base + head_bytes(o->channels));
    *c = (fc_channels){.head = h,
                       .slots = slots,
                       .ring = (char *)(slots + o->channels),
                       .mask = o->ring - 1,
                       .slots_mask = o->channels - 1,
                       .reader = -1,
                       .fd = -1,
                       .history = history};
    if (history)
        history->is_fifo = true;
    return 0;
}

const char *fc_channels_strerror(int64_t error)
{
    switch (error) {
    case FC_CHANNELS_ESIZE:
        return "ring size or channel count is out of range, or does not match the existing channel table";
    case FC_CHANNELS_EVERSION:
        return "the channel table was created by an incompatible version";
    case FC_CHANNELS_EBUSY:
        return "timed out waiting for another process to release the channel lock";
    case FC_CHANNELS_EFULL:
        return "the channel table is full";
    case FC_CHANNELS_EBIG:
        return "the message is too long for the ring buffer";
    case FC_CHANNELS_EREADERS:
        return "too many reader processes; the limit is 64 per channel table";
    default:
        return strerror(errno);
    }
}

uint64_t fc_channels_frame_max(const fc_channels *c)
{
    uint64_t part = (c->mask + 1) / FC_CHANNELS_FRAME_MAX_DIVISOR;
    return part < FRAME_MAX ? part : FRAME_MAX;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

uint64_t fc_channels_written(const fc_channels *c) { return __atomic_load_n(&c->head->written, __ATOMIC_SEQ_CST); }

uint64_t fc_channels_oldest_valid(const fc_channels *c)
{
    __atomic_thread_fence(__ATOMIC_ACQUIRE); /* Order this load after the caller's reads of the record. */
    return __atomic_load_n(&c->head->oldest_valid, __ATOMIC_RELAXED);
}

const fc_channels_record *fc_channels_at(const fc_channels *c, uint64_t position)
{
    return (const fc_channels_record *)(const void *)(c->ring + (position & c->mask));
}
