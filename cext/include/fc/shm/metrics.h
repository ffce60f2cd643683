/* Counters, gauges and histograms of all worker processes, in shared memory.
 *
 * The section holds a directory of families and series, and one row of 64-bit cells per worker. A counter or gauge uses
 * one cell, and a histogram fc_hist_cells(layout) consecutive cells. Each worker writes only its own row, and readers
 * sum the rows. This resembles prometheus_client's multiprocess mode, but rows are reused, so worker restarts do not
 * increase storage or scrape time.
 *
 * Each process calls fc_metrics_claim after fork, and then records with its row and the cell indexes of its series:
 *     fc_metrics_add(row, cell, 1);    fc_hist_record(layout, row + cell, microseconds);
 *
 * Capacity is fixed at creation. Exceeding it with a family is an error, so series leave some room for families. A
 * series that does not fit is counted in its family's {overflow="true"} series, because label values may come from
 * external input. A series that no live process holds can be removed, and a later one of the same size reuses its
 * record, text and cells.
 *
 * Invariants
 *   1. Only the process whose PID is in a slot writes that row. Cells are accessed with relaxed 64-bit atomics.
 *   2. Counters and histograms never decrease, because a reused slot keeps its values. Gauges are zeroed before reuse.
 *   3. Cells are allocated in ascending order, and stay with their record. They are zeroed when it is reused.
 *   4. Families and records are appended under a lock and published by a release store of their count. A series enters
 *      the hash index before it becomes live. Lookups verify what they find, and repeat a miss under the lock.
 *   5. Only defining or removing takes the lock. A lookup counts its hold and then reads the series' state, and removal
 *      writes the state and then reads the holds, so at least one of them sees the other.
 *
 * One thread per process may define metrics, claim a row and write to it. */
#pragma once

#include <stdbool.h>

#include "fc/base/base.h"
#include "fc/base/hist.h"

#define FC_METRICS_VERSION 2
/* Required alignment of the metrics' memory. Each worker's values start on a page boundary, so unused worker slots take
 * no physical memory. */
#define FC_METRICS_ALIGN 4096
#define FC_METRICS_NAME 128    /* Maximum length of a family name. */
#define FC_METRICS_UNIT 32     /* Maximum length of a metric's unit name, such as "seconds". */
#define FC_METRICS_HELP 1024   /* Maximum length of a help text. */
#define FC_METRICS_LABELS 4096 /* Maximum length of the labels of one series. */
#define FC_METRICS_OVERFLOW "overflow=\"true\""

enum {
    FC_METRICS_ESIZE = -1,    /* A limit is out of range, or the memory is too small. */
    FC_METRICS_EVERSION = -2, /* The memory has an incompatible layout version. */
    FC_METRICS_EBUSY = -3,    /* The lock was not released within FC_PIDLOCK_WAIT_NS. */
    FC_METRICS_ENAME = -4,    /* The name is invalid, too long, or has a reserved suffix. */
    FC_METRICS_EUNIT = -5,    /* The unit or scale is invalid, or the name does not end with the unit. */
    FC_METRICS_ETEXT = -6,    /* The help or label text is too long. */
    FC_METRICS_EKIND = -7,    /* The family exists with a different type, unit, scale or layout. */
    FC_METRICS_EFULL = -8,    /* There is no space for another family. */
    FC_METRICS_ESLOTS = -9,   /* All worker slots belong to live processes. */
    FC_METRICS_ELAYOUT = -10, /* The histogram layout is invalid. */
};

typedef enum fc_metrics_type { FC_METRICS_COUNTER = 1, FC_METRICS_GAUGE, FC_METRICS_HISTOGRAM } fc_metrics_type;

typedef struct fc_metrics_limits {
    uint32_t slots;    /* Concurrent workers, counting both old and new ones during a reload. */
    uint32_t families; /* Distinct metric names. */
    uint32_t series;   /* Distinct combinations of name and labels. */
    uint32_t cells;    /* Number of 64-bit values per worker. A counter or gauge needs one, and a histogram several. */
    uint32_t text;     /* Total bytes of names, help texts and labels. */
} fc_metrics_limits;

/* Estimate the capacity limits for `series` time series and `slots` workers. Assumes 128 bytes of labels per series,
 * and that one series in five is a latency histogram. */
fc_metrics_limits fc_metrics_limits_for(uint32_t series, uint32_t slots);

/* Byte offsets of the parts of the metrics' shared memory, computed from fc_metrics_limits. */
typedef struct fc_metrics_layout {
    uint64_t slots, families, series, index, text, rows, stride, size;
    uint32_t index_mask;
} fc_metrics_layout;

/* Process-local handle to the metrics section. */
typedef struct fc_metrics {
    char *base;
    fc_metrics_limits limits;
    fc_metrics_layout at;
    /* This process's array of metric values; NULL before fc_metrics_claim. A forked child must reset it to NULL. */
    uint64_t *row;
    int slot;
} fc_metrics;

/* Return the bytes of shared memory that the metrics need, or 0 if a limit is out of range. */
uint64_t fc_metrics_size(const fc_metrics_limits *limits);
/* Open the metrics storage at `base`, which must be aligned to FC_METRICS_ALIGN. Zeroed memory is initialized with
 * `limits`. Memory that is already initialized keeps its limits, and `limits` may then be NULL. Returns 0 or a negative
 * error code. */
int fc_metrics_open(fc_metrics *m, void *base, uint64_t size, const fc_metrics_limits *limits);

typedef struct fc_metrics_family_def {
    fc_metrics_type type;
    fc_slice name;       /* Metric name without the _total suffix. */
    fc_slice help, unit; /* Help text and unit. Either may be empty. */
    /* Exported values are divided by this, for example by 10^6 to turn microseconds into seconds. Must be 1, or for
     * histograms also 10^3, 10^6 or 10^9. */
    uint32_t scale;
    fc_hist_layout layout; /* Used only by histograms. */
} fc_metrics_family_def;

/* Get or create a family, and return its index or a negative error code. An existing family keeps its help text. */
int fc_metrics_family(fc_metrics *m, const fc_metrics_family_def *def);
/* Get or create a series, and return the index of its first value (cell) or a negative error code. `labels` must be
 * sorted and in the Prometheus text format: a="x",b="y". If there is no space for a new series, returns the index of
 * the family's {overflow="true"} series instead. */
int64_t fc_metrics_series(fc_metrics *m, int family, fc_slice labels);
/* Like fc_metrics_series, which makes a series permanent, but keep it only until fc_metrics_drop(m, *hold) or the end
 * of the process. Without a slot or a series of its own, the caller gets the `hold` 0, which need not be dropped. */
int64_t fc_metrics_hold(fc_metrics *m, int family, fc_slice labels, uint32_t *hold);
void fc_metrics_drop(fc_metrics *m, uint32_t hold);
/* Remove those of `n` series, given by their fc_metrics_series_info.id, that no process holds. Returns how many remain
 * because they are held, or FC_METRICS_EBUSY. */
int64_t fc_metrics_remove(fc_metrics *m, const uint64_t *ids, size_t n);
/* Return the cell index of the family's {overflow="true"} series. It receives the values of all label combinations for
 * which there was no space. */
uint32_t fc_metrics_overflow(const fc_metrics *m, int family);

/* Assign this process a worker slot in which to record its metric values, unless it has one. The slots of dead
 * processes are freed first. Returns the slot's index, or FC_METRICS_ESLOTS if all are in use. */
int fc_metrics_claim(fc_metrics *m);
/* Free the worker slot of the dead process `pid`, and release the lock if that process held it. Its counter values stay
 * in the totals. The parent process calls this after reaping the worker. */
void fc_metrics_release(fc_metrics *m, uint32_t pid);
/* Return whether this process is the live worker with the lowest slot index, preferring those that have not resigned.
 * Use it to pick one worker for a shared task. */
bool fc_metrics_is_leader(const fc_metrics *m);
void fc_metrics_resign(fc_metrics *m);
/* Return the PID that owns the slot, or 0 if the slot is free. */
uint32_t fc_metrics_slot_pid(const fc_metrics *m, uint32_t slot);

static inline void fc_metrics_add(uint64_t *row, uint32_t cell, uint64_t n)
{
    __atomic_store_n(&row[cell], __atomic_load_n(&row[cell], __ATOMIC_RELAXED) + n, __ATOMIC_RELAXED);
}

/* Set this worker's share of a gauge. A share may be negative; only the sum over all workers is meaningful. */
static inline void fc_metrics_set(uint64_t *row, uint32_t cell, int64_t value)
{
    __atomic_store_n(&row[cell], (uint64_t)value, __ATOMIC_RELAXED);
}

/* Return the sum of one cell over all workers. */
uint64_t fc_metrics_sum(const fc_metrics *m, uint32_t cell);
/* Sum each of `n` consecutive cells over all workers, into sums[0..n). */
void fc_metrics_sum_range(const fc_metrics *m, uint32_t cell, uint32_t n, uint64_t *sums);

typedef struct fc_metrics_family_info {
    fc_metrics_type type;
    fc_slice name, help, unit;
    uint32_t scale;
    fc_hist_layout layout;
    uint32_t overflow; /* Cell index of the {overflow="true"} series, which stands in for series that did not fit. */
    uint32_t cells;    /* Number of 64-bit values that each series occupies. */
} fc_metrics_family_info;

typedef struct fc_metrics_series_info {
    uint64_t id;     /* Identifies this use of the record. Set it to 0 to begin an iteration. */
    fc_slice labels; /* Points into `text`. */
    uint32_t cell;
    char text[FC_METRICS_LABELS];
} fc_metrics_series_info;

uint32_t fc_metrics_family_count(const fc_metrics *m);
uint32_t fc_metrics_series_count(const fc_metrics *m);
/* Return a number that changes whenever a series is added or removed. */
uint32_t fc_metrics_changes(const fc_metrics *m);
/* Return the fraction in use of the series, cells or text, whichever is highest. */
double fc_metrics_usage(const fc_metrics *m);
void fc_metrics_family_get(const fc_metrics *m, uint32_t family, fc_metrics_family_info *info);
/* Advance `info` to the family's next series. Returns false if there is none. */
bool fc_metrics_series_next(const fc_metrics *m, uint32_t family, fc_metrics_series_info *info);

/* Exposition format: OpenMetrics 1.0 or Prometheus text 0.0.4. */
typedef enum fc_metrics_format { FC_METRICS_OPENMETRICS, FC_METRICS_PROMETHEUS } fc_metrics_format;

typedef struct fc_metrics_scrape {
    uint32_t families;
    size_t bound;
} fc_metrics_scrape;

/* Begin a scrape and set scrape->bound to the required buffer size. Series defined later may be omitted. */
void fc_metrics_scrape_begin(const fc_metrics *m, fc_metrics_scrape *scrape);
/* Write all metrics to `out` in the Prometheus or OpenMetrics text format, and return the length. `out` must hold
 * scrape->bound bytes. Histograms get one bucket per power of two. A histogram's _count always matches its buckets, but
 * its _sum may miss concurrent observations. */
size_t fc_metrics_scrape_write(const fc_metrics *m, const fc_metrics_scrape *scrape, fc_metrics_format format,
                               char *out);

const char *fc_metrics_strerror(int64_t error);
