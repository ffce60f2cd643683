/* Contract tests for the POSIX and simulated disks, and tests of the simulator's fault model. */
#include "fc/storage/disk.h"

#include <errno.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <stdio.h>

#include "fc/base/clock.h"
#include "fc/base/hash.h"
#include "fc/storage/disk_sim.h"
#include "test/support/check.h"

/* Shared contract */

static fc_file *create_open(fc_disk *d, const char *name, const char *text)
{
    fc_file *f = NULL;
    CHECK(fc_disk_file(d, name, FC_FILE_CREATE, &f) == 0);
    CHECK(fc_file_write(f, text, strlen(text), 0) == 0);
    return f;
}

static void create_file(fc_disk *d, const char *name, const char *text) { fc_file_close(create_open(d, name, text)); }

/* Return whether the file exists and contains exactly `text`. */
static bool has_contents(fc_disk *d, const char *name, const char *text)
{
    char got[256] = {0};
    fc_file *f;
    if (fc_disk_file(d, name, FC_FILE_READ, &f) != 0)
        return false;
    int64_t n = fc_file_size(f);
    bool same =
        n == (int64_t)strlen(text) && fc_file_read(f, got, (size_t)n, 0) == 0 && memcmp(got, text, (size_t)n) == 0;
    fc_file_close(f);
    return same;
}

static bool exists(fc_disk *d, const char *name)
{
    fc_file *f;
    int error = fc_disk_file(d, name, FC_FILE_READ, &f);
    if (error == 0)
        fc_file_close(f);
    return error == 0;
}

typedef struct names {
    unsigned n, stop_at;
    uint64_t hash; /* Order-independent hash of the names. */
} names;

static uint64_t hash_name(const char *name)
{
    uint64_t h = 1;
    for (; *name; name++)
        h = h * 31 + (uint8_t)*name;
    return fc_hash_next(&h);
}

static int count_name(void *ctx, const char *name)
{
    names *seen = ctx;
    seen->hash += hash_name(name);
    return ++seen->n == seen->stop_at ? 7 : 0;
}

static void test_file_read_write_and_resize_follow_posix(fc_disk *d)
{
    fc_file *f, *g;
    char got[64];
    CHECK(fc_disk_file(d, "a", FC_FILE_READ, &f) == -ENOENT);
    CHECK(fc_disk_file(d, "a", FC_FILE_WRITE, &f) == -ENOENT);
    CHECK(fc_disk_file(d, "none/a", FC_FILE_CREATE, &f) == -ENOENT);
    f = create_open(d, "a", "0123456789");
    CHECK(fc_disk_file(d, "a", FC_FILE_CREATE, &g) == -EEXIST);
    CHECK(fc_file_size(f) == 10);
    CHECK(fc_file_read(f, got, 4, 3) == 0 && memcmp(got, "3456", 4) == 0);
    memset(got, 'x', sizeof got);
    CHECK(fc_file_read(f, got, 4, 8) == FC_DISK_SHORT && memcmp(got, "89xx", 4) == 0);
    CHECK(fc_file_read(f, got, 1, 10) == FC_DISK_SHORT && fc_file_read(f, got, 1, 1000) == FC_DISK_SHORT);
    CHECK(fc_file_read(f, got, 0, 5) == 0);
    CHECK(fc_file_write(f, "ab", 2, 14) == 0 && fc_file_size(f) == 16);
    CHECK(fc_file_read(f, got, 16, 0) == 0 && memcmp(got, "0123456789\0\0\0\0ab", 16) == 0);
    CHECK(fc_file_write(f, "", 0, 100) == 0 && fc_file_size(f) == 16);
    CHECK(fc_file_write(f, "a", 1, UINT64_MAX) < 0 && fc_file_write(f, "ab", 2, INT64_MAX) < 0);
    CHECK(fc_file_truncate(f, 3) == 0 && fc_file_size(f) == 3);
    CHECK(fc_file_truncate(f, 5) == 0 && fc_file_read(f, got, 5, 0) == 0 && memcmp(got, "012\0\0", 5) == 0);
    CHECK(fc_file_allocate(f, 9000) == 0 && fc_file_size(f) == 9000);
    CHECK(fc_file_read(f, got, 5, 0) == 0 && memcmp(got, "012\0\0", 5) == 0);
    CHECK(fc_file_read(f, got, 8, 8990) == 0 && memcmp(got, "\0\0\0\0\0\0\0\0", 8) == 0);
    CHECK(fc_file_allocate(f, 100) == 0 && fc_file_size(f) == 9000);
    CHECK(fc_file_sync(f) == 0);
    CHECK(fc_disk_file(d, "a", FC_FILE_WRITE, &g) == 0);
    CHECK(fc_file_write(g, "Z", 1, 0) == 0 && fc_file_read(f, got, 1, 0) == 0 && got[0] == 'Z');
    fc_file_close(g);
    CHECK(fc_disk_remove(d, "a") == 0 && !exists(d, "a"));
    CHECK(fc_file_read(f, got, 1, 0) == 0 && got[0] == 'Z'); /* An unlinked file stays readable while open. */
    fc_file_close(f);
    CHECK(fc_disk_remove(d, "a") == -ENOENT);
    CHECK(fc_disk_free_bytes(d) > 0);
}

/* A non-blocking read may return -EAGAIN unless `cached` is set. */
static void test_nonblocking_read_matches_blocking_read(fc_disk *d, bool cached)
{
    char got[16] = "";
    fc_file *f = create_open(d, "a", "0123456789");
    CHECK(fc_file_read(f, got, 10, 0) == 0);
    for (size_t from = 0; from < 12; from++)
        for (size_t n = 1; n < 12; n++) {
            int expected = fc_file_read(f, got, n, from);
            char now[16] = "xxxxxxxxxxxxxxx";
            int status = fc_file_read_nowait(f, now, n, from);
            CHECK(status == expected || (status == -EAGAIN && !cached));
            CHECK(status != 0 || memcmp(got, now, n) == 0);
        }
    fc_file_close(f);
    CHECK(fc_disk_remove(d, "a") == 0);
}

static void test_rename_link_and_list_follow_posix(fc_disk *d)
{
    create_file(d, "one", "1");
    create_file(d, "two", "2");
    CHECK(fc_disk_rename(d, "none", "x") == -ENOENT);
    CHECK(fc_disk_rename(d, "one", "none/x") == -ENOENT && has_contents(d, "one", "1"));
    CHECK(fc_disk_rename(d, "one", "two") == 0 && has_contents(d, "two", "1") && !exists(d, "one"));
    CHECK(fc_disk_rename(d, "two", "two") == 0 && has_contents(d, "two", "1"));
    CHECK(fc_disk_link(d, "two", "three") == 0 && has_contents(d, "three", "1"));
    CHECK(fc_disk_link(d, "two", "three") == -EEXIST && fc_disk_link(d, "none", "four") == -ENOENT);
    CHECK(fc_disk_rename(d, "two", "three") == 0 && has_contents(d, "two", "1") && has_contents(d, "three", "1"));
    CHECK(fc_disk_remove(d, "two") == 0 && has_contents(d, "three", "1"));

    CHECK(fc_disk_make_dir(d, "dir") == 0 && fc_disk_make_dir(d, "dir") == 0);
    CHECK(fc_disk_make_dir(d, "none/dir") == -ENOENT);
    create_file(d, "dir/inner", "i");
    CHECK(fc_disk_link(d, "three", "dir/three") == 0 && fc_disk_rename(d, "three", "dir/four") == 0);
    CHECK(fc_disk_rename(d, "dir/inner", "dir") < 0 && has_contents(d, "dir/inner", "i"));
    CHECK(fc_disk_remove(d, "dir") < 0 && has_contents(d, "dir/inner", "i"));
    fc_file *f;
    CHECK(fc_disk_file(d, "dir", FC_FILE_WRITE, &f) == -EISDIR);
    CHECK(fc_disk_file(d, "dir", FC_FILE_CREATE, &f) == -EEXIST);
    CHECK(fc_disk_lock(d, "dir", &f) == -EISDIR);
    names seen = {0};
    CHECK(fc_disk_list(d, "dir", count_name, &seen) == 0 && seen.n == 3);
    CHECK(seen.hash == hash_name("inner") + hash_name("three") + hash_name("four"));
    seen = (names){.stop_at = 2};
    CHECK(fc_disk_list(d, "dir", count_name, &seen) == 7 && seen.n == 2);
    seen = (names){0};
    CHECK(fc_disk_list(d, "", count_name, &seen) == 0 && seen.n == 1 && seen.hash == hash_name("dir"));
    CHECK(fc_disk_list(d, "none", count_name, &seen) == -ENOENT);
    CHECK(fc_disk_sync_dir(d, "") == 0 && fc_disk_sync_dir(d, "dir") == 0 && fc_disk_sync_dir(d, "none") == -ENOENT);
    char longer[400];
    memset(longer, 'n', sizeof longer);
    longer[sizeof longer - 1] = '\0';
    CHECK(fc_disk_file(d, longer, FC_FILE_CREATE, &f) == -ENAMETOOLONG);
    CHECK(fc_disk_file(d, "", FC_FILE_CREATE, &f) < 0);
    CHECK(fc_disk_remove(d, "dir/inner") == 0 && fc_disk_remove(d, "dir/three") == 0 &&
          fc_disk_remove(d, "dir/four") == 0);
}

static void test_subdirectory_operations_follow_posix(fc_disk *d)
{
    fc_disk *inner;
    fc_file *f, *g;
    CHECK(fc_disk_make_dir(d, "old") == 0 && fc_disk_make_dir(d, "old/deep") == 0 && fc_disk_make_dir(d, "full") == 0);
    create_file(d, "old/one", "1");
    create_file(d, "old/deep/two", "2");
    create_file(d, "full/x", "x");
    create_file(d, "file", "f");
    CHECK(fc_disk_remove_dir(d, "old") == -ENOTEMPTY && fc_disk_remove_dir(d, "file") == -ENOTDIR);
    CHECK(fc_disk_remove_dir(d, "none") == -ENOENT);
    CHECK(fc_disk_rename(d, "old", "file") == -ENOTDIR && fc_disk_rename(d, "file", "old") == -EISDIR);
    CHECK(fc_disk_rename(d, "old", "full") == -ENOTEMPTY && fc_disk_rename(d, "old", "old/in") == -EINVAL);
    CHECK(fc_disk_link(d, "old", "link") == -EPERM);
    CHECK(fc_disk_rename(d, "old", "new") == 0 && has_contents(d, "new/one", "1") &&
          has_contents(d, "new/deep/two", "2"));
    CHECK(!exists(d, "old/one") && fc_disk_sync_dir(d, "old") == -ENOENT && fc_disk_sync_dir(d, "new/deep") == 0);
    CHECK(fc_disk_make_dir(d, "empty") == 0 && fc_disk_rename(d, "new", "empty") == 0 &&
          has_contents(d, "empty/one", "1"));

    CHECK(fc_disk_open_subdir(d, "none", &inner) == -ENOENT && fc_disk_open_subdir(d, "empty", &inner) == 0);
    names seen = {0};
    CHECK(has_contents(inner, "one", "1") && has_contents(inner, "deep/two", "2") && fc_disk_free_bytes(inner) > 0);
    CHECK(fc_disk_list(inner, "", count_name, &seen) == 0 && seen.hash == hash_name("one") + hash_name("deep"));
    create_file(inner, "three", "3");
    CHECK(fc_disk_link(inner, "three", "four") == 0 && fc_disk_rename(inner, "four", "five") == 0);
    CHECK(has_contents(d, "empty/five", "3") && fc_disk_sync_dir(inner, "") == 0 &&
          fc_disk_sync_dir(inner, "deep") == 0);
    CHECK(fc_disk_file(inner, "", FC_FILE_READ, &f) == -ENOENT &&
          fc_disk_file(inner, "x", FC_FILE_READ, &f) == -ENOENT);
    CHECK(fc_disk_lock(inner, "lock", &f) == 0 && fc_disk_lock(d, "empty/lock", &g) == -EAGAIN);
    fc_file_close(f);
    CHECK(fc_disk_make_dir(inner, "dir") == 0 && fc_disk_remove_dir(inner, "dir") == 0);
    CHECK(fc_disk_remove(inner, "deep/two") == 0 && fc_disk_remove_dir(inner, "deep") == 0);
    const char *const left[] = {"one", "three", "five", "lock"};
    for (size_t i = 0; i < FC_ARRAY_LEN(left); i++)
        CHECK(fc_disk_remove(inner, left[i]) == 0);
    fc_disk_close(inner);
    CHECK(fc_disk_remove(d, "full/x") == 0 && fc_disk_remove(d, "file") == 0);
    CHECK(fc_disk_remove_dir(d, "empty") == 0 && fc_disk_remove_dir(d, "full") == 0);
}

static void test_file_lock_is_exclusive_until_closed(fc_disk *d)
{
    fc_file *f, *g;
    CHECK(fc_disk_lock(d, "lock", &f) == 0);
    CHECK(fc_disk_lock(d, "lock", &g) == -EAGAIN);
    fc_file_close(f);
    CHECK(fc_disk_lock(d, "lock", &g) == 0);
    fc_file_close(g);
    CHECK(fc_disk_remove(d, "lock") == 0);
}

/* State of a thread that reads concurrently with a writer. */
typedef struct reader {
    fc_file *file;
    bool ok;
} reader;

static void *read_always(void *ctx)
{
    reader *r = ctx;
    r->ok = true;
    for (int i = 0; i < 300; i++) {
        char got[64];
        r->ok &= fc_file_read(r->file, got, sizeof got, 64) == 0;
        for (size_t k = 0; k < sizeof got; k++)
            r->ok &= got[k] == 'r';
    }
    return NULL;
}

static void test_reads_are_correct_during_concurrent_writes(fc_disk *d)
{
    char text[193] = {0};
    pthread_t threads[3];
    reader readers[3];
    memset(text, 'r', sizeof text - 1);
    fc_file *f = create_open(d, "shared", text);
    for (int i = 0; i < 3; i++) {
        readers[i] = (reader){f, false};
        pthread_create(&threads[i], NULL, read_always, &readers[i]);
    }
    for (int i = 0; i < 300; i++)
        CHECK(fc_file_write(f, "www", 3, 1000 + 3 * (uint64_t)i) == 0);
    for (int i = 0; i < 3; i++) {
        pthread_join(threads[i], NULL);
        CHECK(readers[i].ok);
    }
    fc_file_close(f);
    CHECK(fc_disk_remove(d, "shared") == 0);
}

static void check_contract(fc_disk *d)
{
    test_file_read_write_and_resize_follow_posix(d);
    test_nonblocking_read_matches_blocking_read(d, false);
    test_rename_link_and_list_follow_posix(d);
    test_subdirectory_operations_follow_posix(d);
    test_file_lock_is_exclusive_until_closed(d);
    test_reads_are_correct_during_concurrent_writes(d);
}

static void test_posix_disk_backend_passes_the_shared_disk_interface_checks(void)
{
    char path[] = "/tmp/fc-disk-XXXXXX", inner[64], command[64];
    fc_disk *d;
    if (mkdtemp(path) == NULL) {
        CHECK(!"cannot create a temporary directory");
        return;
    }
    snprintf(inner, sizeof inner, "%s/made", path);
    CHECK(fc_disk_open(inner, false, &d) == -ENOENT);
    CHECK(fc_disk_open(inner, true, &d) == 0);
    check_contract(d);
    fc_disk_close(d);
    CHECK(fc_disk_open(inner, true, &d) == 0); /* An existing directory is reused. */
    create_file(d, "file", "text");
    fc_disk_close(d);
    snprintf(inner, sizeof inner, "%s/made/file", path);
    CHECK(fc_disk_open(inner, false, &d) == -ENOTDIR && fc_disk_open(inner, true, &d) == -ENOTDIR);
    snprintf(command, sizeof command, "rm -r %s", path);
    CHECK(system(command) == 0);
}

/* Simulated faults */

#define RUNS 300

static fc_disk *sim(uint64_t seed) { return fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed}); }

/* Create a durable 16 KiB file filled with 'o'. */
static fc_file *create_durable_file(fc_disk *d)
{
    static char old[16384];
    fc_file *f;
    memset(old, 'o', sizeof old);
    CHECK(fc_disk_file(d, "f", FC_FILE_CREATE, &f) == 0);
    CHECK(fc_file_write(f, old, sizeof old, 0) == 0 && fc_file_sync(f) == 0 && fc_disk_sync_dir(d, "") == 0);
    return f;
}

static void test_synced_data_survives_crash(void)
{
    for (uint64_t seed = 1; seed <= RUNS; seed++) {
        fc_disk *d = sim(seed);
        char got[16384];
        fc_file *f = create_durable_file(d);
        CHECK(fc_file_write(f, "new", 3, 5000) == 0 && fc_file_sync(f) == 0);
        CHECK(fc_disk_sim_crash(d) == 0);
        CHECK(fc_file_read(f, got, 1, 0) == -EIO && fc_file_write(f, "x", 1, 0) == -EIO && fc_file_size(f) == -EIO);
        fc_file_close(f);
        CHECK(fc_disk_file(d, "f", FC_FILE_READ, &f) == 0 && fc_file_size(f) == sizeof got);
        CHECK(fc_file_read(f, got, sizeof got, 0) == 0 && memcmp(got + 5000, "new", 3) == 0);
        bool others = true;
        for (size_t i = 0; i < sizeof got; i++)
            others &= got[i] == 'o' || (i >= 5000 && i < 5003);
        CHECK(others);
        fc_file_close(f);
        fc_disk_close(d);
    }
}

/* Each sector must hold one complete version, and all tearing patterns must occur across seeds. */
static void test_crash_tears_unsynced_writes_at_sector_boundaries(void)
{
    unsigned all = 0, none = 0, sectors = 0, pages = 0, middle = 0;
    for (uint64_t seed = 1; seed <= RUNS; seed++) {
        fc_disk *d = sim(seed);
        static char change[16384], got[16384];
        fc_file *f = create_durable_file(d);
        for (char version = 'a'; version <= 'b'; version++) {
            memset(change, version, sizeof change);
            CHECK(fc_file_write(f, change, sizeof change, 0) == 0);
        }
        CHECK(fc_file_read(f, got, sizeof got, 0) == 0 && got[0] == 'b'); /* Reads see the page cache. */
        fc_file_close(f);
        CHECK(fc_disk_sim_crash(d) == 0);
        CHECK(fc_disk_file(d, "f", FC_FILE_READ, &f) == 0 && fc_file_read(f, got, sizeof got, 0) == 0);
        unsigned last = 0, old = 0;
        bool whole = true, by_page = true;
        for (size_t i = 0; i < sizeof got; i++) {
            whole &= got[i] == got[i / 512 * 512] && (got[i] == 'o' || got[i] == 'a' || got[i] == 'b');
            by_page &= got[i] == got[i / 4096 * 4096];
            last += got[i] == 'b';
            old += got[i] == 'o';
            middle += got[i] == 'a';
        }
        CHECK(whole);
        all += last == sizeof got;
        none += old == sizeof got;
        pages += by_page && last > 0 && last < sizeof got;
        sectors += !by_page;
        fc_file_close(f);
        fc_disk_close(d);
    }
    CHECK(all > RUNS / 20 && none > RUNS / 50 && pages > RUNS / 50 && sectors > RUNS / 10 && middle > 0);
}

static void test_crash_may_lose_only_unsynced_directory_changes(void)
{
    unsigned created = 0, renamed = 0, both = 0, removed = 0, directory = 0;
    for (uint64_t seed = 1; seed <= RUNS; seed++) {
        fc_disk *d = sim(seed);
        create_file(d, "kept", "");
        create_file(d, "from", "");
        create_file(d, "gone", "");
        create_file(d, "linked", "");
        CHECK(fc_disk_make_dir(d, "old") == 0);
        CHECK(fc_disk_sync_dir(d, "") == 0);
        create_file(d, "made", "");
        CHECK(fc_disk_rename(d, "from", "to") == 0 && fc_disk_remove(d, "gone") == 0);
        CHECK(fc_disk_link(d, "linked", "link") == 0 && fc_disk_make_dir(d, "new") == 0);
        create_file(d, "old/x", "");
        create_file(d, "new/x", "");
        CHECK(fc_disk_sync_dir(d, "new") == 0 && fc_disk_sync_dir(d, "old") == 0);
        CHECK(fc_disk_sim_crash(d) == 0);
        CHECK(exists(d, "kept") && exists(d, "linked") && exists(d, "old/x"));
        CHECK(exists(d, "from") != exists(d, "to")); /* Renames are atomic. */
        names seen = {0};
        int listed = fc_disk_list(d, "new", count_name, &seen);
        CHECK((listed == 0) == exists(d, "new/x")); /* A lost directory loses its files. */
        created += exists(d, "made");
        renamed += exists(d, "to");
        removed += !exists(d, "gone");
        both += exists(d, "link");
        directory += listed == 0;
        fc_disk_close(d);
    }
    const unsigned counts[] = {created, renamed, removed, both, directory};
    for (size_t i = 0; i < FC_ARRAY_LEN(counts); i++)
        CHECK(counts[i] > RUNS / 4 && counts[i] < RUNS * 3 / 4);
}

static void test_renamed_directory_keeps_contents_after_crash(void)
{
    unsigned new = 0;
    for (uint64_t seed = 1; seed <= RUNS; seed++) {
        fc_disk *d = sim(seed);
        CHECK(fc_disk_make_dir(d, "a") == 0);
        fc_file *f = create_open(d, "a/x", "text");
        CHECK(fc_file_sync(f) == 0 && fc_disk_sync_dir(d, "a") == 0 && fc_disk_sync_dir(d, "") == 0);
        fc_file_close(f);
        CHECK(fc_disk_rename(d, "a", "b") == 0 && has_contents(d, "b/x", "text"));
        if (seed % 3 == 0)
            CHECK(fc_disk_sync_dir(d, "") == 0);
        CHECK(fc_disk_sim_crash(d) == 0);
        CHECK(has_contents(d, "a/x", "text") != has_contents(d, "b/x", "text"));
        CHECK(seed % 3 != 0 || has_contents(d, "b/x", "text"));
        new += seed % 3 != 0 && has_contents(d, "b/x", "text");
        fc_disk_close(d);
    }
    CHECK(new > RUNS / 6 && new < RUNS / 2);
}

/* This is how CURRENT is replaced. */
static void test_replacement_by_rename_is_atomic_across_crash(void)
{
    unsigned new = 0;
    for (uint64_t seed = 1; seed <= RUNS; seed++) {
        fc_disk *d = sim(seed);
        fc_file *f = create_open(d, "current", "old");
        CHECK(fc_file_sync(f) == 0 && fc_disk_sync_dir(d, "") == 0);
        fc_file_close(f);
        f = create_open(d, "temp", "new!");
        CHECK(fc_file_sync(f) == 0 && fc_disk_rename(d, "temp", "current") == 0);
        fc_file_close(f);
        CHECK(fc_disk_sim_crash(d) == 0);
        CHECK(has_contents(d, "current", "old") || has_contents(d, "current", "new!"));
        new += has_contents(d, "current", "new!");
        fc_disk_close(d);
    }
    CHECK(new > RUNS / 4 && new < RUNS * 3 / 4);
}

/* After a failed sync the pages stay readable, but a crash loses them. */
static void test_write_whose_sync_failed_is_lost_in_a_crash_even_if_a_later_sync_succeeded(void)
{
    for (uint64_t seed = 1; seed <= 50; seed++) {
        fc_disk *d = sim(seed);
        char got[3];
        fc_file *f = create_durable_file(d);
        CHECK(fc_file_write(f, "new", 3, 0) == 0);
        create_file(d, "name", "");
        fc_disk_sim_set(d, &(fc_disk_sim_options){.seed = seed, .sync_fail_ppm = 1000000});
        CHECK(fc_file_sync(f) == -EIO && fc_disk_sync_dir(d, "") == -EIO);
        fc_disk_sim_set(d, &(fc_disk_sim_options){.seed = seed});
        CHECK(fc_file_sync(f) == 0 && fc_disk_sync_dir(d, "") == 0);
        CHECK(fc_file_read(f, got, 3, 0) == 0 && memcmp(got, "new", 3) == 0 && exists(d, "name"));
        fc_file_close(f);
        CHECK(fc_disk_sim_crash(d) == 0);
        CHECK(fc_disk_file(d, "f", FC_FILE_READ, &f) == 0);
        CHECK(fc_file_read(f, got, 3, 0) == 0 && memcmp(got, "ooo", 3) == 0 && !exists(d, "name"));
        fc_file_close(f);
        fc_disk_sim_stats stats;
        fc_disk_sim_get_stats(d, &stats);
        CHECK(stats.faults == 2);
        fc_disk_close(d);
    }
}

static void test_failed_write_may_be_partial(void)
{
    unsigned partly = 0;
    for (uint64_t seed = 1; seed <= 50; seed++) {
        fc_disk *d = sim(seed);
        char got[8];
        fc_file *f = create_durable_file(d);
        fc_disk_sim_set(d, &(fc_disk_sim_options){.seed = seed, .write_fail_ppm = 1000000});
        CHECK(fc_file_write(f, "nnnnnnnn", 8, 0) == -EIO);
        CHECK(fc_file_read(f, got, 8, 0) == 0);
        size_t n = 0;
        while (n < 8 && got[n] == 'n')
            n++;
        partly += n > 0 && n < 8;
        for (; n < 8; n++)
            CHECK(got[n] == 'o');
        fc_file_close(f);
        fc_disk_close(d);
    }
    CHECK(partly > 20);
}

static void test_growth_beyond_capacity_returns_enospc(void)
{
    fc_disk *d = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .capacity = 1000});
    char bytes[600] = {0};
    fc_file *f = NULL, *g = NULL;
    CHECK(fc_disk_file(d, "f", FC_FILE_CREATE, &f) == 0 && fc_disk_file(d, "g", FC_FILE_CREATE, &g) == 0);
    CHECK(fc_file_write(f, bytes, 600, 0) == 0 && fc_disk_free_bytes(d) == 400);
    CHECK(fc_file_write(g, bytes, 600, 0) == -ENOSPC && fc_file_size(g) == 0);
    CHECK(fc_file_allocate(g, 401) == -ENOSPC && fc_file_truncate(g, 401) == -ENOSPC && fc_file_size(g) == 0);
    CHECK(fc_file_write(f, bytes, 600, 0) == 0); /* Overwriting needs no new space. */
    CHECK(fc_file_allocate(g, 400) == 0 && fc_disk_free_bytes(d) == 0);
    CHECK(fc_disk_remove(d, "f") == 0 &&
          fc_disk_free_bytes(d) == 0); /* The file is still open, and its removal is not yet durable. */
    fc_file_close(f);
    CHECK(fc_disk_sync_dir(d, "") == 0 && fc_disk_free_bytes(d) == 600);
    fc_file_close(g);
    fc_disk_close(d);
}

static void test_all_operations_fail_after_power_loss(void)
{
    for (uint64_t at = 1; at <= 5; at++) {
        fc_disk *d = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .crash_at = at});
        fc_file *f = NULL, *g;
        int results[5];
        results[0] = fc_disk_file(d, "f", FC_FILE_CREATE, &f);
        results[1] = f == NULL ? -EIO : fc_file_write(f, "x", 1, 0);
        results[2] = f == NULL ? -EIO : fc_file_sync(f);
        results[3] = fc_disk_sync_dir(d, "");
        results[4] = fc_disk_rename(d, "f", "g");
        bool expected = true;
        for (uint64_t i = 0; i < 5; i++)
            expected &= results[i] == (i + 1 < at ? 0 : -EIO);
        CHECK(expected && fc_disk_sim_off(d));
        CHECK(fc_disk_file(d, "h", FC_FILE_CREATE, &g) == -EIO && fc_disk_sim_off(d));
        CHECK(fc_disk_sim_crash(d) == 0 && !fc_disk_sim_off(d));
        CHECK(fc_disk_file(d, "h", FC_FILE_CREATE, &g) == 0);
        fc_file_close(g);
        if (f != NULL)
            fc_file_close(f);
        fc_disk_close(d);
    }
}

static void test_crash_releases_file_locks(void)
{
    fc_disk *d = sim(1);
    fc_file *f = NULL, *g = NULL;
    CHECK(fc_disk_lock(d, "lock", &f) == 0 && fc_disk_sim_crash(d) == 0);
    CHECK(fc_disk_lock(d, "lock", &g) == 0);
    fc_file_close(f); /* Closing a pre-crash handle must not release the new lock. */
    CHECK(fc_disk_lock(d, "lock", &f) == -EAGAIN);
    fc_file_close(g);
    fc_disk_close(d);
}

static void test_bit_flip_changes_cached_and_durable_data(void)
{
    fc_disk *d = sim(1);
    create_file(d, "f", "abc");
    CHECK(fc_disk_sim_flip(d, "f", 8 + 1) == 0 && has_contents(d, "f", "a`c"));
    CHECK(fc_disk_sim_flip(d, "f", 24) == -EINVAL && fc_disk_sim_flip(d, "none", 0) == -ENOENT);
    fc_file *f;
    CHECK(fc_disk_file(d, "f", FC_FILE_WRITE, &f) == 0 && fc_file_sync(f) == 0 && fc_disk_sync_dir(d, "") == 0);
    fc_file_close(f);
    CHECK(fc_disk_sim_flip(d, "f", 0) == 0 && fc_disk_sim_crash(d) == 0);
    CHECK(!has_contents(d, "f", "abc") && exists(d, "f")); /* The flip survives the crash. */
    fc_disk_close(d);
}

static void *sync_once(void *ctx) { return fc_file_sync(ctx) == 0 ? NULL : ctx; }

static void test_stalled_sync_does_not_block_readers(void)
{
    fc_disk *d = fc_disk_sim_new(&(fc_disk_sim_options){.seed = 1, .sync_stall_ms = 2000});
    pthread_t thread;
    char got[1];
    fc_file *f = create_open(d, "f", "x");
    uint64_t began = fc_monotonic_ns();
    pthread_create(&thread, NULL, sync_once, f);
    fc_disk_sim_stats stats = {0};
    while (stats.syncs == 0)
        fc_disk_sim_get_stats(d, &stats);
    for (int i = 0; i < 100; i++)
        CHECK(fc_file_read(f, got, 1, 0) == 0);
    fc_disk_sim_set(d, &(fc_disk_sim_options){.seed = 1});  /* The running sync stays stalled. */
    CHECK(fc_monotonic_ns() - began < 2000 * FC_NS_PER_MS); /* The reads finished before the sync could. */
    void *failed;
    pthread_join(thread, &failed);
    CHECK(failed == NULL && fc_monotonic_ns() - began >= 2000 * FC_NS_PER_MS);
    fc_file_close(f);
    fc_disk_close(d);
}

/* Run a seeded workload with faults, and return a hash of its results and final state. */
static uint64_t history(uint64_t seed)
{
    fc_disk *d = fc_disk_sim_new(&(fc_disk_sim_options){.seed = seed, .write_fail_ppm = 20000, .sync_fail_ppm = 20000});
    uint64_t rng = seed, hash = 0;
    char name[8], other[8], bytes[2048];
    for (int i = 0; i < 400; i++) {
        uint64_t draw = fc_hash_next(&rng);
        fc_file *f;
        snprintf(name, sizeof name, "%u", (unsigned)(draw % 7));
        snprintf(other, sizeof other, "%u", (unsigned)(draw >> 8) % 7);
        memset(bytes, (int)i, sizeof bytes);
        if (fc_disk_file(d, name, exists(d, name) ? FC_FILE_WRITE : FC_FILE_CREATE, &f) == 0) {
            hash = hash * 31 + (uint64_t)fc_file_write(f, bytes, draw >> 16 & 2047, draw >> 32 & 4095);
            if (draw >> 50 & 1)
                hash = hash * 31 + (uint64_t)fc_file_sync(f);
            fc_file_close(f);
        }
        if (draw >> 51 & 1)
            hash = hash * 31 + (uint64_t)fc_disk_rename(d, name, other);
        if (draw >> 52 & 1)
            fc_disk_sync_dir(d, "");
        if (i % 50 == 49)
            CHECK(fc_disk_sim_crash(d) == 0);
    }
    for (unsigned i = 0; i < 7; i++) {
        fc_file *f;
        snprintf(name, sizeof name, "%u", i);
        if (fc_disk_file(d, name, FC_FILE_READ, &f) != 0)
            continue;
        int64_t n = fc_file_size(f);
        static char all[8192];
        CHECK(n <= (int64_t)sizeof all && fc_file_read(f, all, (size_t)n, 0) == 0);
        for (int64_t k = 0; k < n; k++)
            hash = hash * 31 + (uint8_t)all[k];
        fc_file_close(f);
    }
    fc_disk_close(d);
    return hash;
}

static void test_simulation_is_deterministic_per_seed(void)
{
    for (uint64_t seed = 1; seed <= 20; seed++) {
        CHECK(history(seed) == history(seed));
        CHECK(history(seed) != history(seed + 100));
    }
}

int main(void)
{
    test_posix_disk_backend_passes_the_shared_disk_interface_checks();
    fc_disk *d = sim(1);
    check_contract(d);
    fc_disk_sim_set(d, &(fc_disk_sim_options){.cached_ppm = 1000000});
    test_nonblocking_read_matches_blocking_read(d, true);
    fc_disk_close(d);
    test_synced_data_survives_crash();
    test_crash_tears_unsynced_writes_at_sector_boundaries();
    test_crash_may_lose_only_unsynced_directory_changes();
    test_renamed_directory_keeps_contents_after_crash();
    test_replacement_by_rename_is_atomic_across_crash();
    test_write_whose_sync_failed_is_lost_in_a_crash_even_if_a_later_sync_succeeded();
    test_failed_write_may_be_partial();
    test_growth_beyond_capacity_returns_enospc();
    test_all_operations_fail_after_power_loss();
    test_crash_releases_file_locks();
    test_bit_flip_changes_cached_and_durable_data();
    test_stalled_sync_does_not_block_readers();
    test_simulation_is_deterministic_per_seed();
    return check_done("test_disk");
}
