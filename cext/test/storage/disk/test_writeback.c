/* Tests that table writes and segment allocation interfere as little as possible with WAL syncs. */
#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "fc/storage/disk_sim.h"
#include "fc/storage/ikey.h"
#include "fc/storage/table.h"
#include "fc/storage/wal.h"
#include "test/support/check.h"

static const fc_disk_ops *real_ops;
static fc_disk_ops spy_ops;

static fc_disk *watched_disk(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    spy_ops = *(real_ops = disk->ops);
    disk->ops = &spy_ops;
    return disk;
}

static void done(fc_disk *disk)
{
    disk->ops = real_ops;
    fc_disk_close(disk);
}

/* Tables */

static uint64_t begun, calls, longest;
static int injected_error;

static int spy_writeback(fc_file *f, uint64_t offset, uint64_t n)
{
    CHECK(offset == begun && offset + n <= (uint64_t)fc_file_size(f));
    begun += n;
    calls++;
    longest = n > longest ? n : longest;
    return injected_error;
}

static int write_table(fc_table_writer *w, unsigned n)
{
    static const char value[1000];
    fc_table_properties p;
    int error = 0;
    for (unsigned i = 0; i < n && error == 0; i++) {
        char key[] = {(char)(i >> 16), (char)(i >> 8), (char)i};
        error = fc_table_add(w, (fc_slice){key, 3}, fc_tag(i + 1, FC_KEY_VALUE), (fc_slice){value, sizeof value});
    }
    return error ? error : fc_table_finish(w, &p);
}

static void test_table_writer_starts_writeback_incrementally(void)
{
    fc_disk *disk = watched_disk();
    fc_table_writer *w;
    spy_ops.writeback = spy_writeback;
    CHECK(fc_table_writer_open(disk, "1.tbl", &FC_TABLE_OPTIONS, &w) == 0);
    CHECK(write_table(w, 10000) == 0);
    CHECK(calls >= 7 && longest < 2 * FC_DISK_WRITEBACK_BYTES && begun >= 9 * FC_DISK_WRITEBACK_BYTES);
    CHECK(fc_table_writer_sync(w) == 0);
    fc_table_writer_close(w);

    /* The kernel reports a writeback error only once, so the writer must remember it. */
    begun = 0;
    injected_error = -EIO;
    CHECK(fc_table_writer_open(disk, "2.tbl", &FC_TABLE_OPTIONS, &w) == 0);
    CHECK(write_table(w, 10000) == -EIO && fc_table_writer_sync(w) == -EIO);
    fc_table_writer_close(w);
    done(disk);
}

static void test_posix_writeback_preserves_data(void)
{
    char path[] = "/tmp/fc_write_out_XXXXXX", piece[4096];
    fc_disk *disk;
    fc_file *f;
    CHECK(mkdtemp(path) != NULL);
    CHECK(fc_disk_open(path, false, &disk) == 0);
    CHECK(fc_disk_file(disk, "f", FC_FILE_CREATE, &f) == 0);
    memset(piece, 7, sizeof piece);
    for (uint64_t i = 0; i < 2048; i++) { /* Exceed the writeback window. */
        CHECK(fc_file_write(f, piece, sizeof piece, i * sizeof piece) == 0);
        CHECK(fc_file_writeback(f, i * sizeof piece, sizeof piece) == 0);
    }
    CHECK(fc_file_sync(f) == 0 && fc_file_size(f) == 2048 * sizeof piece);
    CHECK(fc_file_read(f, piece, 1, 2048 * sizeof piece - 1) == 0 && piece[0] == 7);
    fc_file_close(f);
    CHECK(fc_disk_remove(disk, "f") == 0 && rmdir(path) == 0);
    fc_disk_close(disk);
}

/* WAL segments */

#define SEGMENT 4096u

static fc_wal_options small(bool threaded)
{
    fc_wal_options o = FC_WAL_OPTIONS;
    o.segment_bytes = SEGMENT;
    o.record_bytes_max = 1500;
    o.buffer_bytes_max = 2048;
    o.threaded = threaded;
    o.salt_seed = 1;
    return o;
}

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;
static unsigned allocated, in_flight, max_in_flight, stopped_at, stopped;

/* Count allocations, and block allocation number `stopped_at` until that variable is reset. */
static int spy_allocate(fc_file *f, uint64_t size)
{
    pthread_mutex_lock(&lock);
    allocated++;
    if (++in_flight > max_in_flight)
        max_in_flight = in_flight;
    if (allocated == stopped_at) {
        stopped = 1;
        pthread_cond_broadcast(&changed);
        while (stopped_at)
            pthread_cond_wait(&changed, &lock);
    }
    pthread_mutex_unlock(&lock);
    int error = real_ops->allocate(f, size);
    pthread_mutex_lock(&lock);
    in_flight--;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&lock);
    return error;
}

static int count(void *ctx, const char *name)
{
    *(unsigned *)ctx += strstr(name, ".wal") != NULL && name[0] != 'w';
    return 0;
}

static unsigned segments(fc_disk *disk)
{
    unsigned n = 0;
    CHECK(fc_disk_list(disk, "", count, &n) == 0);
    return n;
}

static fc_wal_pos append(fc_wal *w)
{
    static const char zeros[1200];
    fc_wal_pos pos = 0;
    CHECK(fc_wal_append(w, 1, &(fc_slice){zeros, sizeof zeros}, 1, false, &pos) == 0);
    return pos;
}

static void test_regularly_truncated_wal_recycles_segments(void)
{
    fc_disk *disk = watched_disk();
    fc_wal_options options = small(false);
    fc_wal_pos pos = 0, before;
    fc_wal *w;
    spy_ops.allocate = spy_allocate;
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    unsigned settled = 0;
    for (int i = 0; i < 300; i++) {
        before = pos;
        pos = append(w);
        while (fc_wal_step(w) > 0)
            ;
        if (before > 2 * SEGMENT)
            fc_wal_truncate_before(w, before - 2 * SEGMENT); /* A store does this after each flush. */
        if (i == 20)
            settled = allocated;
    }
    while (fc_wal_step(w) > 0)
        ;
    CHECK(settled > 0 && allocated == settled); /* A hundred more segments needed no allocation. */
    CHECK(segments(disk) <= 5);
    fc_wal_truncate_before(w, pos); /* The active segment and one for recycling remain. */
    while (fc_wal_step(w) > 0)
        ;
    CHECK(segments(disk) == 2);
    CHECK(fc_wal_close(w) == 0);
    done(disk);
}

static void test_wal_waits_for_the_segment_being_preallocated_instead_of_allocating_another(void)
{
    fc_disk *disk = watched_disk();
    fc_wal_options options = small(true);
    fc_wal_pos pos;
    fc_wal *w;
    options.ballast = false;
    spy_ops.allocate = spy_allocate;
    allocated = max_in_flight = 0;
    stopped_at = 3; /* Block the allocation of the second spare. */
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    pthread_mutex_lock(&lock);
    while (allocated < 2 || in_flight)
        pthread_cond_wait(&changed, &lock);
    pthread_mutex_unlock(&lock);
    for (int i = 0; i < 5; i++) {
        pos = append(w);
        CHECK(fc_wal_wait(w, pos) == 0);
    }
    pthread_mutex_lock(&lock);
    while (!stopped)
        pthread_cond_wait(&changed, &lock);
    pthread_mutex_unlock(&lock);
    for (int i = 0; i < 4; i++)
        if (fc_wal_wait_for(w, pos = append(w), 50000000) < 0)
            break;
    CHECK(fc_wal_durable(w) < pos);
    pthread_mutex_lock(&lock);
    stopped_at = 0;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&lock);
    CHECK(fc_wal_wait(w, pos) == 0);
    CHECK(fc_wal_close(w) == 0);
    CHECK(max_in_flight == 1);
    done(disk);
}

/* Log thread */

static uint64_t slice_ns(void)
{
    uint64_t attributes[6] = {0}; /* struct sched_attr; index 3 is sched_runtime. */
    CHECK(syscall(SYS_sched_getattr, 0, attributes, sizeof attributes, 0) == 0);
    return attributes[3];
}

static void record_slice(void *ctx, fc_wal_pos pos, int error) { *(uint64_t *)ctx = slice_ns(); }

static void test_log_thread_requests_short_scheduler_time_slice(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_options options = small(true);
    uint64_t slice = 0;
    fc_wal *w;
    options.on_durable = record_slice;
    options.ctx = &slice;
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    append(w);
    CHECK(fc_wal_close(w) == 0);
    if (slice_ns() > 0) /* Older kernels do not report time slices. */
        CHECK(slice == 100000 && slice < slice_ns());
    fc_disk_close(disk);
}

int main(void)
{
    test_log_thread_requests_short_scheduler_time_slice();
    test_table_writer_starts_writeback_incrementally();
    test_posix_writeback_preserves_data();
    test_regularly_truncated_wal_recycles_segments();
    test_wal_waits_for_the_segment_being_preallocated_instead_of_allocating_another();
    return check_done("writeback");
}
