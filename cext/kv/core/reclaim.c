#include <malloc.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "eviction.h"
#include "pause.h"
#include "propose.h"
#include "reclaim.h"

#define STEP_NS FC_NS_PER_MS
#define PAUSE_MS 3u /* Time from one step to the next, so that clients keep about two thirds of the CPU. */
/* Free pages are returned once this much, and a sixteenth of all keys, was freed. The amount is small because keys are
 * deleted in no particular order, so the last few deletions empty most of the pages. */
#define TRIM_BYTES_MIN (64u << 10)
#define TRIM_INTERVAL_NS FC_NS_PER_S
#define TRIM_TIME_RATIO 100u /* malloc_trim may take one part in this many of the time. */
#define BLOCK_BYTES (1u << 20)

/* --- returning free pages -----------------------------------------------------------------------------------------
 *
 * glibc returns only the top of the heap by itself. malloc_trim returns all free pages, but in one call, which takes
 * about 100 ms per gigabyte. The large free areas are therefore allocated block by block first, and their pages are
 * discarded over many steps. That leaves little for malloc_trim to do. */

static void free_blocks(reclaimer *r)
{
    while (r->blocks) {
        void **block = r->blocks;
        r->blocks = *block;
        free(block);
    }
    r->blocks_left = 0;
}

/* Allocates a block out of the heap's free memory, and returns its whole pages to the system. The block stays allocated
 * until the round ends, so that the next call gets another one. Returns false if the heap had no free block left. */
static bool discard_block(reclaimer *r)
{
    uintptr_t page_mask = (uintptr_t)sysconf(_SC_PAGESIZE) - 1;
    uintptr_t heap_end = (uintptr_t)sbrk(0);
    void **block = malloc(BLOCK_BYTES);
    if (!block)
        return false;
    *block = r->blocks; /* The first word of each block links it into the list. */
    r->blocks = block;
    uintptr_t end = (uintptr_t)block + BLOCK_BYTES;
    uintptr_t pages_start = ((uintptr_t)(block + 1) + page_mask) & ~page_mask; /* The link must survive. */
    uintptr_t pages_end = end & ~page_mask;
    madvise((void *)pages_start, pages_end - pages_start, MADV_DONTNEED);
    return end <= heap_end; /* Otherwise malloc had to get new memory for it. */
}

/* Continues to return free heap pages to the system until `until_ns`. With `may_start`, a new round begins if memory
 * use has fallen well below its peak. Returns true if work remains. */
static bool return_pages(server *s, bool may_start, uint64_t until_ns)
{
    reclaimer *r = &s->reclaimer;
    uint64_t used = s->eviction.used;
    uint64_t now_ns = fc_monotonic_ns();
    if (!r->blocks_left) { /* No round is in progress. */
        bool has_shrunk = r->peak >= used + TRIM_BYTES_MIN && r->peak - used >= r->peak / 16;
        if (!may_start || !has_shrunk || now_ns < r->trim_at_ns)
            return false;
        /* The keys never used more than their peak, which therefore bounds the number of blocks in a round. */
        r->blocks_left = 1 + s->bytes_peak / BLOCK_BYTES;
        r->peak = used;
        /* Lua's garbage is scattered among the deleted keys, and would keep their pages from being returned. */
        s->interpreter->collect_garbage(s);
    }
    while (discard_block(r)) {
        r->blocks_left--;
        if (!r->blocks_left)
            break;
        if (fc_monotonic_ns() >= until_ns)
            return true;
    }
    /* The large free areas have been discarded. The longer malloc_trim takes for the rest, the later it runs again. */
    now_ns = fc_monotonic_ns();
    free_blocks(r);
    malloc_trim(0);
    uint64_t took_ns = fc_monotonic_ns() - now_ns;
    r->trim_at_ns = now_ns + TRIM_INTERVAL_NS + took_ns * TRIM_TIME_RATIO;
    return false;
}

void kvs_reclaim_purge(server *s)
{
    s->reclaimer.blocks_left = 1 + s->bytes_peak / BLOCK_BYTES;
    kvs_reclaim_step(s);
}

/* --- steps -------------------------------------------------------------------------------------------------------- */

/* Spends about a millisecond on sweeping and evicting keys, and on returning free pages. The shards take turns at being
 * first. Another step is scheduled if work remains. */
void kvs_reclaim_step(server *s)
{
    reclaimer *r = &s->reclaimer;
    uint64_t until_ns = fc_monotonic_ns() + STEP_NS;
    bool sweeping = false;
    bool evicting = false;
    bool may_evict = s->settings.eviction.policy != FC_NOEVICTION && !kvs_is_paused(s, /* writes */ true);
    kvs_measure_memory(s);
    uint32_t first = r->next_shard;
    for (uint32_t i = 0; i < s->shards_end; i++) {
        shard *sh = s->shards[(first + i) % s->shards_end];
        uint64_t now_ns = fc_monotonic_ns();
        if (!sh || sh == s->scripting)
            continue;
        if (now_ns < until_ns) {
            r->next_shard = sh->number + 1;
            fc_keyspace_sweep(sh->keyspace, sh->written_ms, until_ns - now_ns);
            if (may_evict)
                kvs_shard_evict(sh, /* background */ true);
        }
        sweeping |= fc_keyspace_needs_sweep(sh->keyspace);
        evicting |= may_evict && kvs_eviction_is_active(sh);
    }
    kvs_measure_memory(s);
    if (may_evict) /* Writes may have been waiting for the memory that this step has freed. */
        kvs_clients_release_held(s);
    bool returning_pages = return_pages(s, /* may_start */ !sweeping, until_ns);
    if (returning_pages || sweeping || evicting)
        kvs_reclaim_soon(s);
}

static void on_timer(fc_timer *timer, void *loop) { kvs_reclaim_step(FC_CONTAINER_OF(timer, server, reclaimer.timer)); }

void kvs_reclaim_soon(server *s)
{
    fc_timer *timer = &s->reclaimer.timer;
    if (fc_timer_armed(timer) || !s->loop || s->stopped)
        return;
    timer->fn = on_timer;
    fc_loop_timer(s->loop, timer, fc_loop_now_ms(s->loop) + PAUSE_MS);
}

void kvs_reclaim_stop(server *s)
{
    fc_loop_timer_cancel(s->loop, &s->reclaimer.timer);
    free_blocks(&s->reclaimer);
}
