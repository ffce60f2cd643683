/* Shared-memory record queue. See fc/shm/records.h for the algorithm and its crash behavior. */
#include "fc/shm/records.h"

#include <string.h>

#include "fc/shm/pidlock.h"

#define MAGIC 0x52434446u /* The bytes "FDCR" in little-endian order. */

typedef struct head {
    uint32_t magic, version;
    uint32_t slots, bytes;
    fc_pidlock reader;
    char pad1[44];
    uint64_t tail; /* Number of the next record to read. */
    char pad2[56];
    uint64_t next; /* Number of the next record to write. It has its own cache line because writers contend for it. */
    char pad3[56];
} head;

/* Return a pointer to the sequence counter of the slot for record `number`. The counter equals `number` until the
 * record is written, and `number + 1` once it can be read. After reading, the reader sets it to `number + slots`, which
 * frees the slot for the next pass around the ring. */
static uint64_t *sequence_of(const fc_records *q, uint64_t number)
{
    return (uint64_t *)((char *)q->base + sizeof(head) + (number & (q->slots - 1)) * q->stride);
}

static uint32_t stride_of(uint32_t bytes) { return (bytes + 8 + 63) & ~63u; }

uint64_t fc_records_size(uint32_t slots, uint32_t bytes)
{
    if (!slots || (slots & (slots - 1)) || slots > FC_RECORDS_SLOTS_MAX || !bytes || bytes > FC_RECORDS_BYTES_MAX)
        return 0;
    return sizeof(head) + (uint64_t)slots * stride_of(bytes);
}

int fc_records_open(fc_records *q, void *base, uint32_t slots, uint32_t bytes)
{
    head *h = base;
    *q = (fc_records){.base = base, .slots = slots, .bytes = bytes, .stride = stride_of(bytes)};
    if (__atomic_load_n(&h->magic, __ATOMIC_ACQUIRE) == 0) {
        if (fc_pidlock_acquire(&h->reader, FC_PIDLOCK_WAIT_NS))
            return FC_RECORDS_EBUSY;
        if (__atomic_load_n(&h->magic, __ATOMIC_ACQUIRE) == 0) {
            h->version = FC_RECORDS_VERSION;
            h->slots = slots;
            h->bytes = bytes;
            for (uint64_t i = 0; i < slots; i++)
                *sequence_of(q, i) = i;
            __atomic_store_n(&h->magic, MAGIC, __ATOMIC_RELEASE); /* Publishes the initialized queue. */
        }
        fc_pidlock_release(&h->reader);
    }
    if (h->magic != MAGIC || h->version != FC_RECORDS_VERSION)
        return FC_RECORDS_EVERSION;
    return h->slots == slots && h->bytes == bytes ? 0 : FC_RECORDS_ESIZE;
}

void *fc_records_put(const fc_records *q, uint64_t *ticket)
{
    head *h = q->base;
    uint64_t number = __atomic_load_n(&h->next, __ATOMIC_RELAXED);
    for (;;) {
        uint64_t *sequence = sequence_of(q, number);
        int64_t ahead = (int64_t)(__atomic_load_n(sequence, __ATOMIC_ACQUIRE) - number);
        if (ahead < 0)
            return NULL; /* The queue is full: the slot's previous record is still unread. */
        if (ahead > 0) {
            number = __atomic_load_n(&h->next, __ATOMIC_RELAXED); /* Another writer took this slot. */
            continue;
        }
        if (__atomic_compare_exchange_n(&h->next, &number, number + 1, true, __ATOMIC_RELAXED, __ATOMIC_RELAXED)) {
            *ticket = number;
            return sequence + 1;
        }
    }
}

void fc_records_publish(const fc_records *q, uint64_t ticket)
{
    uint64_t expected = ticket;
    /* Mark the record as readable. If this writer took so long that the reader has skipped the record, the
     * compare-and-swap fails and the record is dropped. */
    __atomic_compare_exchange_n(sequence_of(q, ticket), &expected, ticket + 1, false, __ATOMIC_RELEASE,
                                __ATOMIC_RELAXED);
}

/* Skip record `tail` if it has been reserved but unpublished for FC_RECORDS_HOLE_NS. Returns whether it was skipped. */
static bool skip_abandoned(fc_records *q, uint64_t tail, uint64_t now_ns)
{
    head *h = q->base;
    if (__atomic_load_n(&h->next, __ATOMIC_ACQUIRE) == tail)
        return false; /* The queue is empty. */
    if (q->hole != tail || !q->hole_since_ns) {
        q->hole = tail;
        q->hole_since_ns = now_ns;
        return false;
    }
    uint64_t sequence = tail;
    return now_ns - q->hole_since_ns >= FC_RECORDS_HOLE_NS &&
           __atomic_compare_exchange_n(sequence_of(q, tail), &sequence, tail + q->slots, false, __ATOMIC_RELEASE,
                                       __ATOMIC_RELAXED);
}

uint32_t fc_records_take(fc_records *q, void *out, uint32_t max, uint64_t now_ns)
{
    head *h = q->base;
    uint32_t taken = 0;
    if (fc_pidlock_acquire(&h->reader, 0))
        return 0;
    while (taken < max) {
        uint64_t tail = h->tail, *sequence = sequence_of(q, tail);
        int64_t ahead = (int64_t)(__atomic_load_n(sequence, __ATOMIC_ACQUIRE) - tail);
        if (ahead == 1) {
            memcpy((char *)out + (size_t)taken * q->bytes, sequence + 1, q->bytes);
            taken++;
            __atomic_store_n(sequence, tail + q->slots, __ATOMIC_RELEASE);
        } else if (ahead == 0 && !skip_abandoned(q, tail, now_ns)) {
            break;
        }
        /* This also skips a record whose reader died after consuming it, before advancing the tail (ahead > 1). */
        __atomic_store_n(&h->tail, tail + 1, __ATOMIC_RELEASE);
        q->hole_since_ns = 0;
    }
    fc_pidlock_release(&h->reader);
    return taken;
}

uint32_t fc_records_count(const fc_records *q)
{
    head *h = q->base;
    uint64_t tail = __atomic_load_n(&h->tail, __ATOMIC_ACQUIRE); /* Read first, because it never passes `next`. */
    return (uint32_t)(__atomic_load_n(&h->next, __ATOMIC_ACQUIRE) - tail);
}
