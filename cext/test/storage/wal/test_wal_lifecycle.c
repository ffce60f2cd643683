/* Tests of WAL truncation, full disks, waiting, deferred commits and locking. */
#include "fc/storage/wal.h"

#include <dirent.h>
#include <errno.h>
#include <pthread.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include <stdio.h>

#include "fc/storage/disk_sim.h"
#include "storage/wal/wal_internal.h"
#include "test/support/check.h"

static fc_wal_options small(void)
{
    fc_wal_options o = FC_WAL_OPTIONS;
    o.segment_bytes = 4096;
    o.record_bytes_max = 1500;
    o.buffer_bytes_max = 2048;
    o.threaded = false;
    o.salt_seed = 1;
    return o;
}

static char zeros[1500];

static int append(fc_wal *w, size_t n, bool urgent, fc_wal_pos *pos)
{
    return fc_wal_append(w, 1, &(fc_slice){zeros, n}, 1, urgent, pos);
}

static void run_until_idle(fc_wal *w)
{
    while (fc_wal_step(w) > 0)
        ;
}

/* Create a log of about `n` segments. */
static fc_wal *create_log(fc_disk *disk, int n, fc_wal_pos *last)
{
    fc_wal_options options = small();
    fc_wal *w;
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    for (int i = 0; i < 3 * n; i++) {
        CHECK(append(w, 1200, false, last) == 0);
        run_until_idle(w);
    }
    return w;
}

static void test_reader_of_recycled_segment_reports_truncation_not_corruption(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_options options = small();
    fc_wal_pos last;
    fc_wal *w;
    fc_wal_reader *r, *fresh;
    fc_wal_record record;
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    CHECK(append(w, 1200, false, &last) == 0 && fc_wal_wait(w, last) == 0);
    CHECK(fc_wal_reader_open(w, 0, &r) == 0);
    CHECK(fc_wal_reader_next(r, &record) == 1); /* The next read will hit the file after it is recycled. */
    for (int i = 0; i < 30; i++) {
        fc_wal_pos pos;
        CHECK(append(w, 1200, false, &pos) == 0);
        fc_wal_truncate_before(w, pos); /* Truncate before a new spare is allocated, to force recycling. */
        run_until_idle(w);
    }
    int status;
    while ((status = fc_wal_reader_next(r, &record)) == 1)
        ;
    CHECK(status == FC_WAL_ETRUNCATED);
    CHECK(fc_wal_reader_next(r, &record) == FC_WAL_ETRUNCATED);
    fc_wal_report report;
    fc_wal_get_report(w, &report);
    CHECK(report.corrupt_name[0] == '\0');
    CHECK(fc_wal_reader_open(w, last, &fresh) == FC_WAL_ETRUNCATED);
    CHECK(fc_wal_reader_open(w, 0, &fresh) == 0);
    CHECK(fc_wal_reader_next(fresh, &record) == 1);
    fc_wal_reader_close(fresh);
    fc_wal_reader_close(r);
    fc_wal_close(w);
    fc_disk_close(disk);
}

static const fc_disk_ops *real_ops;
static unsigned refusals;

static int refuse_remove(fc_disk *d, const char *name)
{
    return refusals > 0 && refusals-- ? -EPERM : real_ops->remove(d, name);
}

/* Newer segments must be kept until the oldest one can be removed. */
static void test_wal_can_be_reopened_after_truncation_fails_to_remove_a_segment(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_pos last;
    fc_wal *w = create_log(disk, 5, &last);
    fc_disk_ops refusing = *(real_ops = disk->ops);
    refusing.remove = refuse_remove;
    disk->ops = &refusing;
    refusals = 1;
    fc_wal_truncate_before(w, last - 4096);
    fc_wal_step(w); /* This removal fails. */
    fc_wal_step(w);
    CHECK(refusals == 0 && fc_wal_error(w) == 0);
    disk->ops = real_ops;
    CHECK(fc_wal_close(w) == 0);
    fc_wal_options options = small();
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    fc_wal_close(w);
    fc_disk_close(disk);
}

static void test_report_predicts_the_space_that_truncation_frees(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .capacity = 1 << 20});
    fc_wal_pos last;
    fc_wal *w = create_log(disk, 8, &last);
    fc_wal_report report;
    fc_wal_get_report(w, &report);
    CHECK(report.releasing_bytes == 0);

    fc_wal_truncate_before(w, last);
    fc_wal_get_report(w, &report);
    CHECK(report.releasing_bytes > 0);
    int64_t predicted = fc_disk_free_bytes(disk) + (int64_t)report.releasing_bytes;
    run_until_idle(w);
    CHECK(fc_disk_free_bytes(disk) == predicted);
    fc_wal_get_report(w, &report);
    CHECK(report.releasing_bytes == 0);
    CHECK(fc_wal_close(w) == 0);
    fc_disk_close(disk);
}

/* After a failed directory sync, it is unknown which entries are durable. */
static void test_failed_directory_sync_puts_the_log_in_failed_state(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_pos last;
    fc_wal *w = create_log(disk, 5, &last);
    fc_wal_truncate_before(w, last);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1, .sync_fail_ppm = 1000000});
    run_until_idle(w);
    CHECK(fc_wal_error(w) == -EIO);
    CHECK(append(w, 1, true, &last) == -EIO);
    CHECK(fc_wal_close(w) == -EIO);
    fc_disk_close(disk);
}

static void test_stale_handle_cannot_modify_log_after_simulated_crash(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_options options = small();
    fc_wal *old, *w;
    fc_wal_pos pos;
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    CHECK(append(w, 10, false, &pos) == 0 && fc_wal_close(w) == 0);
    CHECK(fc_wal_open(disk, &options, &old) == 0);
    CHECK(append(old, 100, false, &pos) == 0);
    CHECK(fc_disk_sim_crash(disk) == 0);
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    fc_wal_truncate_before(old, pos);
    CHECK(fc_wal_close(old) == -EIO);
    CHECK(fc_wal_close(w) == 0);
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    fc_wal_report report;
    fc_wal_get_report(w, &report);
    CHECK(report.records == 1);
    fc_wal_close(w);
    fc_disk_close(disk);
}

/* Full disks */

static fc_wal *fill_disk(fc_disk *disk)
{
    fc_wal_options options = small();
    fc_wal *w;
    fc_wal_pos pos;
    int error = fc_wal_open(disk, &options, &w);
    CHECK(error == 0);
    for (int i = 0; i < 100 && error == 0; i++) {
        error = append(w, 1000, false, &pos);
        run_until_idle(w);
    }
    CHECK(error == -ENOSPC);
    return w;
}

static void test_appends_resume_after_space_is_freed_externally(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .capacity = 6 * 4096});
    fc_wal_pos pos;
    fc_wal *w = fill_disk(disk);
    for (int i = 0; i < 10; i++)
        CHECK(append(w, 1000, false, &pos) == -ENOSPC);
    CHECK(append(w, 10, true, &pos) == 0);
    run_until_idle(w);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1});
    append(w, 1000, false, &pos);
    run_until_idle(w);
    CHECK(append(w, 1000, false, &pos) == 0);
    CHECK(fc_wal_close(w) == 0);
    fc_disk_close(disk);
}

static bool has_ballast(fc_wal *w)
{
    pthread_mutex_lock(&w->lock);
    bool present = w->ballast;
    pthread_mutex_unlock(&w->lock);
    return present;
}

static void test_append_rejected_with_enospc_makes_the_wal_check_for_free_space_again(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .capacity = 3 * 4096});
    fc_wal_options options = small();
    options.threaded = true;
    options.ballast = true; /* The ballast covers appends accepted before the disk is known to be full. */
    fc_wal *w;
    fc_wal_pos pos;
    int error = 0;
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    while (!has_ballast(w))
        usleep(100);
    for (int i = 0; i < 1000 && (error == 0 || error == FC_WAL_EFULL); i++) {
        error = append(w, 1000, false, &pos);
        fc_wal_wait(w, fc_wal_end(w));
    }
    CHECK(error == -ENOSPC && fc_wal_error(w) == 0);
    usleep(50000); /* Let the maintenance thread go idle, which cannot be observed. */
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1});
    for (int i = 0; i < 5000 && (error = append(w, 1000, false, &pos)) == -ENOSPC; i++)
        usleep(1000);
    CHECK(error == 0);
    CHECK(fc_wal_close(w) == 0);
    fc_disk_close(disk);
}

static void test_urgent_appends_fail_cleanly_when_reserved_disk_space_is_exhausted(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .capacity = 6 * 4096});
    fc_wal_pos pos, last = 0;
    fc_wal *w = fill_disk(disk);
    int error = 0, taken = 0;
    for (int i = 0; i < 1000 && error == 0; i++) {
        error = append(w, 100, true, &pos);
        if (error == 0) {
            last = pos;
            taken++;
        }
        if (i % 8 == 0)
            run_until_idle(w);
    }
    CHECK(error == -ENOSPC && taken >= 2000 / 116);
    CHECK(fc_wal_wait(w, last) == 0 && fc_wal_error(w) == 0);
    fc_wal_truncate_before(w, last);
    run_until_idle(w);
    CHECK(append(w, 100, true, &pos) == 0);
    CHECK(fc_wal_close(w) == 0);
    fc_wal_options options = small();
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    fc_wal_close(w);
    fc_disk_close(disk);
}

static void test_open_returns_enospc_if_first_segment_does_not_fit(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .capacity = 4000});
    fc_wal_options options = small();
    fc_wal *w;
    CHECK(fc_wal_open(disk, &options, &w) == -ENOSPC);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1});
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    fc_wal_close(w);
    fc_disk_close(disk);
}

/* Waiting */

static void test_commit_wakes_only_the_watchers_whose_awaited_record_is_now_durable(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_options options = small();
    fc_wal *w;
    fc_wal_pos one, two;
    uint64_t count;
    fc_wal_watch early = {.event_fd = eventfd(0, EFD_NONBLOCK)}, late = {.event_fd = eventfd(0, EFD_NONBLOCK)},
                 idle = {.event_fd = eventfd(0, EFD_NONBLOCK)};
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    fc_wal_watch_add(w, &early);
    fc_wal_watch_add(w, &late);
    fc_wal_watch_add(w, &idle);
    CHECK(append(w, 10, false, &one) == 0);
    CHECK(fc_wal_state(w, one) == -EAGAIN && fc_wal_state(w, one + 1) == -EINVAL);
    CHECK(fc_wal_watch_for(w, &early, one));
    CHECK(!fc_wal_watch_for(w, &late, one + 1)); /* This position is past the end of the log. */
    run_until_idle(w);
    CHECK(read(early.event_fd, &count, sizeof count) == sizeof count && count == 1);
    CHECK(read(late.event_fd, &count, sizeof count) < 0);
    CHECK(fc_wal_state(w, one) == 0 && !fc_wal_watch_for(w, &early, one));
    CHECK(append(w, 10, false, &two) == 0);
    CHECK(fc_wal_watch_for(w, &late, two));
    run_until_idle(w);
    CHECK(read(early.event_fd, &count, sizeof count) < 0); /* This watch is no longer armed. */
    CHECK(read(late.event_fd, &count, sizeof count) == sizeof count);
    CHECK(append(w, 10, false, &two) == 0);
    CHECK(fc_wal_watch_for(w, &early, two) && fc_wal_watch_for(w, &late, two));
    fc_wal_watch_remove(w, &early);
    fc_disk_sim_set(disk, &(fc_disk_sim_options){.seed = 1, .write_fail_ppm = 1000000});
    fc_wal_step(w);
    CHECK(read(early.event_fd, &count, sizeof count) < 0);
    CHECK(read(late.event_fd, &count, sizeof count) == sizeof count && fc_wal_state(w, two) == -EIO);
    CHECK(read(idle.event_fd, &count, sizeof count) < 0);
    fc_wal_watch_remove(w, &late);
    fc_wal_watch_remove(w, &idle);
    fc_wal_close(w);
    close(idle.event_fd);
    close(early.event_fd);
    close(late.event_fd);
    fc_disk_close(disk);
}

typedef struct waiter {
    fc_wal *log;
    fc_wal_pos pos;
    int status;
} waiter;

static void *wait_for(void *ctx)
{
    waiter *one = ctx;
    one->status = fc_wal_wait(one->log, one->pos);
    return NULL;
}

static void *stop_too(void *ctx) { return fc_wal_stop(ctx) == 0 ? NULL : ctx; }

static void test_stop_syncs_pending_records_and_wakes_waiters(void)
{
    enum { WAITERS = 8 };
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .sync_stall_ms = 20});
    fc_wal_options options = small();
    options.threaded = true;
    fc_wal *w;
    waiter waiters[WAITERS];
    pthread_t threads[WAITERS];
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    for (int i = 0; i < WAITERS; i++) {
        waiters[i] = (waiter){w, 0, 1};
        CHECK(append(w, 10, false, &waiters[i].pos) == 0);
        pthread_create(&threads[i], NULL, wait_for, &waiters[i]);
    }
    fc_wal_pos pos = 0;
    int error = 0;
    for (int i = 0; i < 20 && error == 0; i++) { /* Retry until a sync is in progress. */
        CHECK(append(w, 10, false, &pos) == 0);
        error = fc_wal_wait_for(w, pos, 1);
    }
    CHECK(error == -ETIMEDOUT);
    pthread_t other;
    pthread_create(&other, NULL, stop_too, w);
    CHECK(fc_wal_stop(w) == 0);
    void *failed;
    pthread_join(other, &failed);
    CHECK(failed == NULL);
    for (int i = 0; i < WAITERS; i++) {
        pthread_join(threads[i], NULL);
        CHECK(waiters[i].status == 0);
    }
    CHECK(append(w, 10, true, &pos) == FC_WAL_ECLOSED);
    CHECK(fc_wal_wait(w, pos) == 0 && fc_wal_wait(w, pos + 1) == -EINVAL);
    CHECK(fc_wal_stop(w) == 0);
    CHECK(fc_wal_close(w) == 0);
    fc_disk_close(disk);
}

/* Deferred commits */

static uint64_t batches(fc_wal *w)
{
    fc_wal_report report;
    fc_wal_get_report(w, &report);
    return report.batches;
}

static void test_appends_made_while_group_commit_is_paused_form_one_batch(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_options options = small();
    fc_wal *w;
    fc_wal_pos pos;
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    run_until_idle(w);
    fc_wal_hold(w);
    fc_wal_release(w); /* The buffer is empty. */
    fc_wal_release(w);
    CHECK(fc_wal_step(w) == 0);
    fc_wal_hold(w);
    CHECK(append(w, 10, false, &pos) == 0 && fc_wal_step(w) == 0);
    fc_wal_hold(w);
    CHECK(append(w, 10, false, &pos) == 0);
    fc_wal_release(w);
    CHECK(fc_wal_step(w) == 0 && fc_wal_state(w, pos) == -EAGAIN);
    fc_wal_release(w);
    CHECK(fc_wal_step(w) == 1 && fc_wal_state(w, pos) == 0);
    CHECK(batches(w) == 1);
    fc_wal_close(w);
    fc_disk_close(disk);
}

static void test_waiting_for_a_record_commits_it_even_while_group_commit_is_paused(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_options options = small();
    options.threaded = true;
    fc_wal *w;
    fc_wal_pos pos;
    uint64_t count;
    fc_wal_watch watch = {.event_fd = eventfd(0, 0)}; /* Reads from this eventfd block. */
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    fc_wal_watch_add(w, &watch);
    fc_wal_hold(w);
    CHECK(append(w, 10, false, &pos) == 0 && fc_wal_wait(w, pos) == 0);
    CHECK(append(w, 10, false, &pos) == 0 && fc_wal_watch_for(w, &watch, pos));
    CHECK(read(watch.event_fd, &count, sizeof count) == sizeof count && fc_wal_state(w, pos) == 0);
    for (int i = 0; i < 100; i++) {
        CHECK(append(w, 10, false, &pos) == 0 && append(w, 10, false, &pos) == 0);
        fc_wal_release(w);
        CHECK(fc_wal_wait(w, pos) == 0);
        fc_wal_hold(w);
    }
    CHECK(batches(w) == 102);
    CHECK(append(w, 10, false, &pos) == 0 && fc_wal_stop(w) == 0 && fc_wal_state(w, pos) == 0);
    fc_wal_close(w);
    close(watch.event_fd);
    fc_disk_close(disk);
}

/* Locking, corruption and resources */

static void test_second_open_fails_until_log_is_stopped(void)
{
    fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
    fc_wal_options options = small();
    fc_wal *w, *second;
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    CHECK(fc_wal_open(disk, &options, &second) == FC_WAL_ELOCKED);
    CHECK(fc_wal_stop(w) == 0);
    CHECK(fc_wal_open(disk, &options, &second) == 0);
    fc_wal_close(second);
    fc_wal_close(w);
    fc_disk_close(disk);
}

static void test_corrupt_log_is_readable_only_up_to_corruption(void)
{
    for (int header = 0; header < 2; header++) {
        fc_disk *disk = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1});
        fc_wal_pos last;
        fc_wal *w = create_log(disk, 3, &last);
        fc_wal_close(w);
        CHECK(fc_disk_sim_flip(disk, "0000000000001000.wal", header ? 80 : (32 + 1216 + 100) * 8) == 0);
        fc_wal_options options = small();
        CHECK(fc_wal_open(disk, &options, &w) == FC_WAL_ECORRUPT);
        fc_wal_reader *r;
        fc_wal_record record;
        int n = 0, status;
        CHECK(fc_wal_reader_open(w, 0, &r) == 0);
        while ((status = fc_wal_reader_next(r, &record)) == 1)
            n++;
        CHECK(status == FC_WAL_ECORRUPT && n == (header ? 3 : 4));
        CHECK(append(w, 1, true, &last) == FC_WAL_ECORRUPT);
        fc_wal_report report;
        fc_wal_get_report(w, &report);
        CHECK(strcmp(report.corrupt_name, "0000000000001000.wal") == 0);
        CHECK(report.corrupt_offset == (header ? 0 : 32 + 1216));
        fc_wal_reader_close(r);
        CHECK(fc_wal_close(w) == FC_WAL_ECORRUPT);
        fc_disk_close(disk);
    }
}

static unsigned open_descriptors(void)
{
    unsigned n = 0;
    DIR *dir = opendir("/proc/self/fd");
    while (dir != NULL && readdir(dir) != NULL)
        n++;
    closedir(dir);
    return n;
}

static volatile sig_atomic_t caught;

static void catch(int number) { caught = number; }

static void test_wal_leaks_no_file_descriptors_and_its_background_threads_receive_no_signals(void)
{
    char path[] = "/tmp/fc-wal-XXXXXX", command[64];
    fc_disk *disk;
    fc_wal_options options = small();
    options.threaded = true;
    fc_wal *w;
    if (mkdtemp(path) == NULL || fc_disk_open(path, false, &disk) != 0) {
        CHECK(!"cannot create a temporary directory");
        return;
    }
    unsigned before = open_descriptors();
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    fc_wal_pos pos;
    for (int i = 0; i < 60; i++)
        CHECK(append(w, 1400, false, &pos) == 0 && fc_wal_wait(w, pos) == 0);
    CHECK(open_descriptors() <= before + 5);

    sigset_t usr1, pending, old;
    sigemptyset(&usr1);
    sigaddset(&usr1, SIGUSR1);
    signal(SIGUSR1, catch);
    pthread_sigmask(SIG_BLOCK, &usr1, &old);
    kill(getpid(), SIGUSR1);
    CHECK(append(w, 10, false, &pos) == 0 && fc_wal_wait(w, pos) == 0);
    sigpending(&pending);
    CHECK(sigismember(&pending, SIGUSR1) && caught == 0);
    pthread_sigmask(SIG_SETMASK, &old, NULL);

    CHECK(fc_wal_stop(w) == 0);
    CHECK(open_descriptors() == before);
    fc_wal_close(w);
    CHECK(fc_wal_open(disk, &options, &w) == 0);
    fc_wal_report report;
    fc_wal_get_report(w, &report);
    CHECK(report.records == 61 && report.torn_bytes == 0);
    fc_wal_close(w);
    fc_disk_close(disk);
    snprintf(command, sizeof command, "rm -r %s", path);
    CHECK(system(command) == 0);
}

int main(void)
{
    test_reader_of_recycled_segment_reports_truncation_not_corruption();
    test_wal_can_be_reopened_after_truncation_fails_to_remove_a_segment();
    test_report_predicts_the_space_that_truncation_frees();
    test_failed_directory_sync_puts_the_log_in_failed_state();
    test_stale_handle_cannot_modify_log_after_simulated_crash();
    test_appends_resume_after_space_is_freed_externally();
    test_append_rejected_with_enospc_makes_the_wal_check_for_free_space_again();
    test_urgent_appends_fail_cleanly_when_reserved_disk_space_is_exhausted();
    test_open_returns_enospc_if_first_segment_does_not_fit();
    test_commit_wakes_only_the_watchers_whose_awaited_record_is_now_durable();
    test_stop_syncs_pending_records_and_wakes_waiters();
    test_appends_made_while_group_commit_is_paused_form_one_batch();
    test_waiting_for_a_record_commits_it_even_while_group_commit_is_paused();
    test_second_open_fails_until_log_is_stopped();
    test_corrupt_log_is_readable_only_up_to_corruption();
    test_wal_leaks_no_file_descriptors_and_its_background_threads_receive_no_signals();
    return check_done("test_wal_lifecycle");
}
