/* Tests for buffered log output: ordering, dropped lines, rotation and write errors. */
#include <errno.h>
#include <fcntl.h>
#include <pthread.h> /* This include makes the Makefile run the test under ThreadSanitizer. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "fc/base/logfile.h"
#include "test/support/check.h"

static char dir[] = "/tmp/fc_logfile_XXXXXX";
static char path[64], moved[64];

static size_t count_lines(const char *name, const char *form, int first)
{
    FILE *f = fopen(name, "r");
    char line[128], want[128];
    size_t n = 0;
    while (f && fgets(line, sizeof line, f)) {
        snprintf(want, sizeof want, form, first + (int)n);
        CHECK(strcmp(line, want) == 0);
        n++;
    }
    if (f)
        fclose(f);
    return n;
}

static void test_accepted_lines_are_written_in_order(void)
{
    fc_logfile *log = fc_logfile_open(path, 1 << 16);
    CHECK(log);
    char line[64];
    int put = 0;
    for (int i = 0; i < 20000; i++) {
        int n = snprintf(line, sizeof line, "line %d\n", put);
        put += fc_logfile_put(log, line, (size_t)n);
    }
    fc_logfile_stats stats = fc_logfile_get_stats(log);
    CHECK(stats.lines == (uint64_t)put && stats.dropped_full == 20000u - (unsigned)put);
    CHECK(stats.dropped_error == 0 && stats.last_errno == 0);
    fc_logfile_close(log);
    CHECK(count_lines(path, "line %d\n", 0) == (size_t)put);
    unlink(path);
}

static void test_lines_that_do_not_fit_the_buffer_are_dropped(void)
{
    int fifo_reader;
    CHECK(mkfifo(path, 0600) == 0);
    fifo_reader = open(path, O_RDONLY | O_NONBLOCK);
    /* The buffer exceeds the pipe's capacity, so the writer stalls. */
    fc_logfile *log = fc_logfile_open(path, 1 << 17);
    CHECK(log);
    static char block[1 << 16];
    memset(block, 'x', sizeof block);
    block[sizeof block - 1] = '\n';
    CHECK(!fc_logfile_put(log, block, (1 << 17) + 1));
    unsigned kept = 0;
    while (fc_logfile_get_stats(log).dropped_full < 3)
        kept += fc_logfile_put(log, block, sizeof block);
    CHECK(kept >= 2);
    /* Once the reader resumes, it receives all accepted lines. */
    fcntl(fifo_reader, F_SETFL, 0);
    size_t got = 0;
    while (got < (size_t)kept * sizeof block) {
        ssize_t n = read(fifo_reader, block, sizeof block);
        if (n <= 0)
            break;
        got += (size_t)n;
    }
    CHECK(got == (size_t)kept * sizeof block);
    fc_logfile_close(log);
    close(fifo_reader);
    unlink(path);
}

static void test_reopen_writes_to_new_file_after_rotation(void)
{
    fc_logfile *log = fc_logfile_open(path, 4096);
    CHECK(log && fc_logfile_put(log, "line 0\n", 7));
    /* Wait until the line is written, then rotate the file. */
    struct stat st = {0};
    while (stat(path, &st) == 0 && st.st_size == 0)
        usleep(1000);
    CHECK(rename(path, moved) == 0);
    CHECK(fc_logfile_reopen(log) == 0);
    CHECK(fc_logfile_put(log, "line 1\n", 7));
    fc_logfile_close(log);
    CHECK(count_lines(moved, "line %d\n", 0) == 1);
    CHECK(count_lines(path, "line %d\n", 1) == 1);
    unlink(path);
    unlink(moved);
}

static void test_failed_reopen_keeps_old_file(void)
{
    char sub[80], file[96];
    snprintf(sub, sizeof sub, "%s/sub", dir);
    snprintf(file, sizeof file, "%s/log", sub);
    CHECK(mkdir(sub, 0700) == 0);
    fc_logfile *log = fc_logfile_open(file, 4096);
    CHECK(log);
    unlink(file);
    rmdir(sub);
    CHECK(fc_logfile_reopen(log) == -ENOENT);
    CHECK(fc_logfile_put(log, "still here\n", 11));
    fc_logfile_close(log);
    CHECK(!fc_logfile_open(file, 4096) && errno == ENOENT);
}

static void test_log_on_a_full_disk_keeps_accepting_lines_and_counts_them_as_dropped(void)
{
    fc_logfile *log = fc_logfile_open("/dev/full", 4096);
    CHECK(log && fc_logfile_put(log, "lost\n", 5) && fc_logfile_put(log, "lost\n", 5));
    fc_logfile_stats stats;
    while ((stats = fc_logfile_get_stats(log)).dropped_error < 2)
        usleep(1000);
    CHECK(stats.lines == 2 && stats.dropped_error == 2 && stats.last_errno == ENOSPC);
    CHECK(fc_logfile_put(log, "lost\n", 5));
    fc_logfile_close(log);
}

static void test_logs_sharing_pipe_do_not_interleave_lines(void)
{
    enum { WRITERS = 2, LINES = 4000, LENGTH = 100 };
    int fds[2];
    char name[64], line[LENGTH + 1], letters[WRITERS] = {'a', 'b'};
    fc_logfile *logs[WRITERS];
    CHECK(pipe(fds) == 0);
    snprintf(name, sizeof name, "/proc/self/fd/%d", fds[1]);
    for (int i = 0; i < WRITERS; i++) {
        CHECK((logs[i] = fc_logfile_open(name, LINES * LENGTH)) != NULL);
        memset(line, letters[i], LENGTH);
        line[LENGTH - 1] = '\n';
        for (int k = 0; k < LINES; k++)
            CHECK(fc_logfile_put(logs[i], line, LENGTH));
    }
    close(fds[1]);
    FILE *f = fdopen(fds[0], "r");
    size_t n = 0, torn = 0;
    while (n < WRITERS * LINES && fgets(line, sizeof line, f)) {
        torn += strspn(line, (char[]){line[0], 0}) != LENGTH - 1;
        n++;
    }
    CHECK(n == WRITERS * LINES && torn == 0);
    for (int i = 0; i < WRITERS; i++)
        fc_logfile_close(logs[i]);
    fclose(f);
}

int main(void)
{
    CHECK(mkdtemp(dir) != NULL);
    snprintf(path, sizeof path, "%s/log", dir);
    snprintf(moved, sizeof moved, "%s/log.1", dir);
    test_accepted_lines_are_written_in_order();
    test_lines_that_do_not_fit_the_buffer_are_dropped();
    test_reopen_writes_to_new_file_after_rotation();
    test_failed_reopen_keeps_old_file();
    test_log_on_a_full_disk_keeps_accepting_lines_and_counts_them_as_dropped();
    rmdir(dir);
    test_logs_sharing_pipe_do_not_interleave_lines();
    return check_done("test_logfile");
}
