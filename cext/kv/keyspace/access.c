#include "access.h"

#include "fc/base/varint.h"
#include "pack.h"

#define FRACTION_MASK (ACCESS_TICKS_PER_S - 1)
/* Larger idle times mean that the clock has moved back since the access. */
#define IDLE_TICKS_MAX (UINT32_MAX - 86400 * ACCESS_TICKS_PER_S)
/* A new key starts with this count, as in Redis, so that it is not evicted before keys that have fallen out of use. */
#define INITIAL_FREQUENCY 5u
/* A key's reads are reported at most once in 2**REPORT_SHIFT ticks, unless they raise its counter. */
#define REPORT_SHIFT 4u

void fc_keyspace_set_eviction(fc_keyspace *k, const fc_eviction_options *options)
{
    if (options->policy != k->access.options.policy)
        k->eviction.count = 0;
    k->access.options = *options;
    k->access.tracked = counts_accesses(k) || options->reports_reads;
}

void fc_keyspace_set_access_time(fc_keyspace *k, uint64_t now_ms)
{
    k->access.now = (uint32_t)(now_ms * ACCESS_TICKS_PER_S / 1000);
}

uint32_t ks_idle_ticks(const fc_keyspace *k, const entry *e)
{
    uint32_t accessed = e->counted ? e->accessed & ~FRACTION_MASK : e->accessed;
    uint32_t idle = k->access.now - accessed;
    return idle > IDLE_TICKS_MAX ? 0 : idle;
}

/* Returns the key's LFU counter, minus one for each decay period that has begun since its last access. Counting whole
 * idle periods instead would let a single access per period preserve a high count forever. */
uint8_t ks_frequency(const fc_keyspace *k, const entry *e)
{
    uint64_t period = (uint64_t)k->access.options.lfu_decay_minutes * 60 * ACCESS_TICKS_PER_S;
    uint64_t count = e->counted ? e->accessed & FRACTION_MASK : INITIAL_FREQUENCY; /* It is in the low bits. */
    if (period == 0)                                                               /* Decay is turned off. */
        return (uint8_t)count;
    /* Extending the idle time to the end of the current period makes the division count the boundaries crossed. */
    uint64_t left_in_period = period - 1 - k->access.now % period;
    uint64_t periods = (ks_idle_ticks(k, e) + left_in_period) / period;
    return (uint8_t)(count > periods ? count - periods : 0);
}

void ks_set_idle_seconds(const fc_keyspace *k, entry *e, uint64_t seconds)
{
    const uint64_t ticks_max = IDLE_TICKS_MAX / 2;
    uint64_t ticks = seconds < ticks_max / ACCESS_TICKS_PER_S ? seconds * ACCESS_TICKS_PER_S : ticks_max;
    e->accessed = k->access.now - (uint32_t)ticks;
    e->counted = false;
}

void ks_set_frequency(const fc_keyspace *k, entry *e, uint8_t frequency)
{
    e->accessed = (k->access.now & ~FRACTION_MASK) | frequency;
    e->counted = true;
}

/* Raises the key's counter with a probability that falls as the counter grows. */
static void count_access(fc_keyspace *k, entry *e)
{
    uint32_t count = ks_frequency(k, e);
    uint32_t above_initial = count > INITIAL_FREQUENCY ? count - INITIAL_FREQUENCY : 0;
    uint64_t odds = (uint64_t)above_initial * k->access.options.lfu_log_factor + 1;
    if (count < UINT8_MAX && fc_hash_next(&k->access.rng) % odds == 0)
        count++;
    ks_set_frequency(k, e, (uint8_t)count);
}

/* --- reports of reads: the database and the counter (a byte each) and the length-prefixed name of each key -------- */

/* Adds a key to the report of reads for other replicas: its database, its access counter and its name. */
static void report_read(fc_keyspace *k, const entry *e)
{
    fc_grow *reads = &k->access.reads;
    uint32_t counter = e->counted ? e->accessed & FRACTION_MASK : 0; /* The counter is in the low bits. */
    const char head[] = {(char)k->db, (char)counter};
    size_t before = reads->len;
    if (!fc_grow_add(reads, head, sizeof head) || !write_text(reads, entry_key(e)))
        reads->len = before; /* The report is full. The key's next read will be in a later one. */
}

void ks_track_access(fc_keyspace *k, entry *e)
{
    uint32_t previous_access = e->accessed;
    if (counts_accesses(k))
        count_access(k, e);
    else
        ks_set_idle_seconds(k, e, 0);
    bool is_read = k->count_lookups; /* Only read commands count their lookups. */
    if (!k->access.options.reports_reads || !is_read)
        return;
    /* Limit the reports of a hot key: report a read only if the coarse time or the access counter has changed. */
    uint32_t ignored_bits = e->counted ? 0 : REPORT_SHIFT;
    if ((previous_access >> ignored_bits) != (e->accessed >> ignored_bits))
        report_read(k, e);
}

fc_slice fc_keyspace_take_reads(fc_keyspace *k)
{
    fc_slice report = {k->access.reads.p, k->access.reads.len};
    k->access.reads.len = 0;
    return report;
}

/* Applies another replica's report of reads (see report_read), so that eviction spares the keys that are read there. */
void fc_keyspace_merge_reads(fc_keyspace *k, fc_slice report)
{
    uint8_t selected = k->db;
    fc_slice key;
    const char *p = report.p;
    const char *end = p + report.n;
    /* Each record is one byte for the database, one for the access frequency, and the length-prefixed key. */
    while (end - p > 2) {
        uint8_t db = (uint8_t)p[0];
        uint8_t reported_frequency = (uint8_t)p[1];
        if (db >= FC_DATABASES)
            break;
        p = fc_get_slice(p + 2, end, &key);
        if (p == NULL)
            break;
        use_database(k, db);
        entry *e = ks_peek(k, key, /*now_ms=*/0);
        if (e == NULL)
            continue;
        uint8_t local_frequency = ks_frequency(k, e);
        if (counts_accesses(k))
            ks_set_frequency(k, e, local_frequency > reported_frequency ? local_frequency : reported_frequency);
        else
            ks_set_idle_seconds(k, e, 0);
    }
    use_database(k, selected);
}
