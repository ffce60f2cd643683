/* The layout of the metrics section. fc/shm/metrics.h states its invariants. */
#pragma once

#include "fc/shm/metrics.h"
#include "fc/shm/pidlock.h"
#include "fc/shm/region.h"

typedef struct head {
    uint64_t magic; /* Written last, to mark the memory as initialized. */
    uint32_t version;
    fc_pidlock lock;
    fc_metrics_limits limits;
    char pad0[FC_CACHE_LINE - 36];
    uint32_t families, series; /* Numbers of metric families, and of series records including the free ones. */
    uint32_t changes;          /* Incremented after each addition or removal of a series. */
    uint32_t free_from;        /* No record before this one is free. */
    uint32_t reindex;          /* The hash index must be rebuilt. */
    uint32_t rows;             /* Number of per-process value rows that have ever been used. Readers skip the others. */
    char pad1[FC_CACHE_LINE - 24];
} head;

typedef struct slot {
    uint32_t pid, resigned;
    char pad[FC_CACHE_LINE - 8];
} slot;

typedef struct family {
    uint32_t text; /* Offset of the concatenated name, unit and help text. */
    uint16_t name_len, help_len;
    uint8_t unit_len, type;
    fc_hist_layout layout;
    uint32_t scale;
    /* Cell index of the {overflow="true"} series, which counts all label sets that no longer fit. */
    uint32_t overflow;
} family;

/* The low bits of a record's state. The others count its uses. A series is DOOMED while its holds are being checked. */
enum { FREE, LIVE, DOOMED, PHASE = 3 };

typedef struct series {
    uint32_t state, permanent;
    uint32_t hash, family, len;
    uint32_t text, text_max, cell, cells; /* These never change. */
} series;

_Static_assert(sizeof(head) == 2 * FC_CACHE_LINE && sizeof(slot) == FC_CACHE_LINE,
               "the header and slots must fill whole cache lines");

#define AT(m, field, type) ((type *)(void *)((m)->base + (m)->at.field))

static inline head *head_of(const fc_metrics *m) { return (head *)(void *)m->base; }

static inline uint64_t *row_of(const fc_metrics *m, uint32_t slot_no)
{
    return (uint64_t *)(void *)(m->base + m->at.rows + m->at.stride * slot_no);
}

/* Return a worker's number of holds on each series. They follow its cells. */
static inline uint32_t *holds_of(const fc_metrics *m, uint32_t slot_no)
{
    return (uint32_t *)(void *)(row_of(m, slot_no) + m->limits.cells);
}

static inline uint32_t load(const uint32_t *word) { return __atomic_load_n(word, __ATOMIC_SEQ_CST); }
static inline void store(uint32_t *word, uint32_t value) { __atomic_store_n(word, value, __ATOMIC_SEQ_CST); }

static inline uint32_t cells_of(const family *f)
{
    return f->type == FC_METRICS_HISTOGRAM ? fc_hist_cells(f->layout) : 1;
}

/* Compute how many value cells and text bytes are allocated. Both are allocated sequentially, so the newest family or
 * series marks the end of the used space. No running totals are kept, because a crash during registration could leave
 * them wrong. */
static inline void get_usage(const fc_metrics *m, uint32_t *cells, uint32_t *text)
{
    const head *h = head_of(m);
    *cells = *text = 0;
    if (h->families > 0) {
        const family *f = &AT(m, families, family)[h->families - 1];
        *cells = f->overflow + cells_of(f);
        *text = f->text + f->name_len + f->unit_len + f->help_len;
    }
    if (h->series > 0) {
        const series *s = &AT(m, series, series)[h->series - 1];
        uint32_t end = s->cell + s->cells;
        *cells = end > *cells ? end : *cells;
        *text = s->text + s->text_max > *text ? s->text + s->text_max : *text;
    }
}
