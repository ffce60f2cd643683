/* Skip list tests with concurrent readers and crashing writers. */
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "fc/ds/skiplist.h"
#include "skiplist_check.h"
#include "test/support/check.h"
#include "test/support/single_step.h"

enum { SIZE = 4 << 20, KEYS = 600 };

/* Single-stepping is skipped under ThreadSanitizer, where it takes a minute and involves only one thread. */
#ifdef __SANITIZE_THREAD__
#define UNDER_TSAN true
#else
#define UNDER_TSAN false
#endif

/* Even keys are always present, and odd keys are inserted and removed. A value repeats its key and round, which reveals
 * torn reads. */
typedef struct value {
    uint64_t number, round, repeats[6];
} value;

static size_t make_key(char *buf, uint64_t number, bool long_keys)
{
    return (size_t)sprintf(buf, long_keys ? "a common beginning:%06lu" : "%06lu", number);
}

static int put(fc_skiplist *l, uint64_t number, uint64_t round, bool long_keys)
{
    char buf[48];
    value v = {number, round, {number, round, number, round, number, round}};
    fc_slice key = {buf, make_key(buf, number, long_keys)};
    return fc_skiplist_put(l, key, (fc_slice){(char *)&v, 16 + round % 4 * 16});
}

static int drop(fc_skiplist *l, uint64_t number, bool long_keys)
{
    char buf[48];
    return fc_skiplist_remove(l, (fc_slice){buf, make_key(buf, number, long_keys)}, NULL);
}

/* Return the item's key number, or UINT64_MAX if the value does not match the key. */
static uint64_t number_of(const fc_skiplist_item *item, bool long_keys)
{
    char buf[48];
    value v = {0};
    if (item->value.n < 16 || item->value.n > sizeof v)
        return UINT64_MAX;
    memcpy(&v, item->value.p, item->value.n);
    for (size_t i = 0; i < (item->value.n - 16) / 16; i++)
        if (v.repeats[2 * i] != v.number || v.repeats[2 * i + 1] != v.round)
            return UINT64_MAX;
    size_t n = make_key(buf, v.number % 1000000, long_keys);
    return n == item->key.n && memcmp(buf, item->key.p, n) == 0 ? v.number : UINT64_MAX;
}

typedef struct shared {
    fc_skiplist l;
    bool long_keys, stop;
    unsigned long reads, errors;
} shared;

static bool stopped(shared *s) { return __atomic_load_n(&s->stop, __ATOMIC_ACQUIRE); }

/* Scan the list and return the number of errors. Every even key must appear exactly once, in order. */
static unsigned long scan(const fc_skiplist *l, bool long_keys, bool backwards)
{
    char buf[512];
    fc_skiplist_cursor c;
    unsigned long errors = 0;
    uint64_t expected = backwards ? KEYS - 2 : 0;
    fc_skiplist_op op = backwards ? FC_SKIPLIST_LAST : FC_SKIPLIST_FIRST;
    int found = fc_skiplist_read(l, (fc_slice){0}, op, &c, buf, sizeof buf);
    for (; found == 1; found = fc_skiplist_read_next(l, &c, backwards, buf, sizeof buf)) {
        uint64_t number = number_of(&c.item, long_keys);
        errors += number >= KEYS;
        errors += number % 2 == 0 ? number != expected : number + 1 - expected != (backwards ? 2 : 0);
        if (number % 2 == 0)
            expected = backwards ? number - 2 : number + 2;
    }
    return errors + (found != 0) + (expected != (backwards ? -2ull : KEYS));
}

static unsigned long check_lookups(const fc_skiplist *l, bool long_keys, uint64_t number)
{
    char key[48], buf[256];
    fc_skiplist_cursor c;
    fc_slice k = {key, make_key(key, number, long_keys)};
    int found = fc_skiplist_read(l, k, FC_SKIPLIST_EQ, &c, buf, sizeof buf);
    unsigned long errors = number % 2 == 0 ? found != 1 : found < 0;
    errors += found == 1 && number_of(&c.item, long_keys) != number;
    found = fc_skiplist_read(l, k, FC_SKIPLIST_LE, &c, buf, sizeof buf);
    errors += found != 1 || number - number_of(&c.item, long_keys) > number % 2;
    found = fc_skiplist_read(l, k, FC_SKIPLIST_GE, &c, buf, sizeof buf);
    errors += number < KEYS - 1 && (found != 1 || number_of(&c.item, long_keys) - number > number % 2);
    return errors;
}

static void *run_reader(void *arg)
{
    shared *s = arg;
    unsigned long errors = 0, reads = 0;
    uint64_t number = 7;
    while (!stopped(s) || reads < 500) {
        number = (number * 31 + 17) % KEYS;
        errors += check_lookups(&s->l, s->long_keys, number);
        if (reads % 100 == 0)
            errors += scan(&s->l, s->long_keys, reads / 100 % 2);
        reads++;
    }
    __atomic_fetch_add(&s->errors, errors, __ATOMIC_RELAXED);
    __atomic_fetch_add(&s->reads, reads, __ATOMIC_RELAXED);
    return NULL;
}

/* Insert and remove ranges of odd keys to force splits and merges. Every second round also replaces the even keys. */
static void churn(fc_skiplist *l, bool long_keys, uint64_t rounds)
{
    for (uint64_t round = 0; round < rounds; round++)
        for (uint64_t i = 0; i < KEYS; i++) {
            uint64_t number = (i * 7 + round) % KEYS;
            if (number % 2 == 0) {
                if (round % 2 == 0)
                    put(l, number, round + i, long_keys);
            } else if (i / 200 % 2 == round / 2 % 2)
                put(l, number, round, long_keys);
            else
                drop(l, number, long_keys);
        }
}

static void *make_memory(void)
{
    void *p = mmap(NULL, SIZE, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    return p == MAP_FAILED ? NULL : p;
}

static void fill(fc_skiplist *l, bool long_keys)
{
    for (uint64_t number = 0; number < KEYS; number += 2)
        CHECK(put(l, number, 0, long_keys) == 1);
}

static void test_reader_threads_see_consistent_data_during_writes(bool long_keys)
{
    shared s = {.long_keys = long_keys};
    void *memory = make_memory();
    CHECK(fc_skiplist_share(&s.l, memory, SIZE, 1) == 0);
    fill(&s.l, long_keys);
    pthread_t threads[2];
    for (int i = 0; i < 2; i++)
        CHECK(pthread_create(&threads[i], NULL, run_reader, &s) == 0);
    churn(&s.l, long_keys, 60);
    for (uint64_t number = 1; number < KEYS; number += 2) /* Make the list sparse before refilling it. */
        drop(&s.l, number, long_keys);
    churn(&s.l, long_keys, 10);
    __atomic_store_n(&s.stop, true, __ATOMIC_RELEASE);
    for (int i = 0; i < 2; i++)
        pthread_join(threads[i], NULL);
    CHECK(s.errors == 0 && s.reads >= 1000);
    CHECK(skiplist_check(&s.l) == NULL);
    munmap(memory, SIZE);
}

/* Scan an insert-only list without copying, as memtable readers do. */
static void *read_in_place(void *arg)
{
    shared *s = arg;
    unsigned long errors = 0, reads = 0;
    while (!stopped(s) || reads < 20) {
        fc_skiplist_cursor c;
        uint64_t last = 0, seen = 0, at_least = fc_skiplist_count(&s->l);
        bool valid = fc_skiplist_seek(&s->l, (fc_slice){0}, FC_SKIPLIST_FIRST, &c);
        for (; valid; valid = fc_skiplist_next(&s->l, &c)) {
            uint64_t word;
            memcpy(&word, c.item.key.p, 8);
            word = __builtin_bswap64(word);
            errors += (seen++ && word <= last) || memcmp(c.item.key.p, c.item.value.p, 8) != 0;
            last = word;
        }
        errors += seen < at_least;
        reads++;
    }
    __atomic_fetch_add(&s->errors, errors, __ATOMIC_RELAXED);
    return NULL;
}

static void test_zero_copy_scans_are_consistent_during_inserts(void)
{
    shared s = {0};
    CHECK(fc_skiplist_open(&s.l, SIZE, SIZE) == 0);
    pthread_t threads[2];
    for (int i = 0; i < 2; i++)
        CHECK(pthread_create(&threads[i], NULL, read_in_place, &s) == 0);
    for (uint64_t i = 0; i < 20000; i++) {
        uint64_t word = i * 0x9e3779b97f4a7c15ull;
        CHECK(fc_skiplist_put(&s.l, (fc_slice){(char *)&word, 8}, (fc_slice){(char *)&word, 8}) == 1);
    }
    __atomic_store_n(&s.stop, true, __ATOMIC_RELEASE);
    for (int i = 0; i < 2; i++)
        pthread_join(threads[i], NULL);
    CHECK(s.errors == 0);
    fc_skiplist_close(&s.l);
}

static void test_shared_skiplist_rejects_a_format_mismatch_a_second_writer_and_a_short_read_buffer(void)
{
    void *memory = make_memory();
    fc_skiplist a, b;
    CHECK(fc_skiplist_share(&a, memory, 100, 1) == FC_SKIPLIST_ESIZE);
    CHECK(fc_skiplist_share(&a, (char *)memory + 4, SIZE - 8, 1) == FC_SKIPLIST_ESIZE);
    CHECK(fc_skiplist_share(&a, memory, SIZE, 1) == 0);
    CHECK(fc_skiplist_share(&b, memory, SIZE, 2) == FC_SKIPLIST_EFORMAT);
    CHECK(fc_skiplist_share(&b, memory, SIZE - 64, 1) == FC_SKIPLIST_EFORMAT);
    CHECK(fc_skiplist_share(&b, memory, SIZE, 1) == 0);
    CHECK(fc_skiplist_writer(&b) == 0 && fc_skiplist_lock(&a, 0) == 0 && fc_skiplist_writer(&b) == (uint32_t)getpid());
    CHECK(put(&a, 4, 0, false) == 1 && put(&a, 2, 3, false) == 1);
    pid_t child = fork();
    if (child == 0)
        _exit(fc_skiplist_lock(&b, 1000000) == FC_SKIPLIST_EBUSY ? 0 : 1);
    int status;
    CHECK(waitpid(child, &status, 0) == child && status == 0);
    fc_skiplist_unlock(&a);
    CHECK(fc_skiplist_writer(&b) == 0);

    char buf[256];
    fc_skiplist_cursor c;
    fc_slice any = {0};
    CHECK(fc_skiplist_read(&b, any, FC_SKIPLIST_FIRST, &c, buf, 10) == FC_SKIPLIST_ESPACE && c.need == 6 + 64);
    CHECK(fc_skiplist_read(&b, any, FC_SKIPLIST_FIRST, &c, buf, c.need) == 1 && number_of(&c.item, false) == 2);
    CHECK(fc_skiplist_read_next(&b, &c, false, buf, 20) == FC_SKIPLIST_ESPACE && c.need == 6 + 6 + 16);
    CHECK(fc_skiplist_read_next(&b, &c, false, buf, c.need) == 1 && number_of(&c.item, false) == 4);
    CHECK(fc_skiplist_read_next(&b, &c, false, buf, sizeof buf) == 0);
    CHECK(fc_skiplist_read_next(&b, &c, true, buf, sizeof buf) == 1 && number_of(&c.item, false) == 2);
    memset(memory, 7, 64);
    CHECK(fc_skiplist_share(&b, memory, SIZE, 1) == FC_SKIPLIST_EFORMAT);
    munmap(memory, SIZE);
}

/* The operation that the single-stepped child performs. */
typedef struct victim {
    fc_skiplist *l;
    int operation;
} victim;

enum { PUT_SPLIT, PUT_REPLACE, REMOVE_MERGE, REMOVE_LAST_OF_BLOCK, CLEAR, OPERATION_COUNT };

static void run_operation(void *arg)
{
    const victim *v = arg;
    switch (v->operation) {
    case PUT_SPLIT:
        put(v->l, 101, 9, true);
        break;
    case PUT_REPLACE:
        put(v->l, 100, 9, true);
        break;
    case REMOVE_MERGE:
    case REMOVE_LAST_OF_BLOCK:
        drop(v->l, 1, true);
        break;
    default:
        fc_skiplist_clear(v->l);
    }
}

static bool touches(int operation, uint64_t number)
{
    return operation == PUT_SPLIT     ? number == 101
           : operation == PUT_REPLACE ? number == 100
                                      : operation == CLEAR || number == 1;
}

/* Build a small list in which the operation triggers its intended split or merge. A large list would be too slow to
 * single-step. */
static void prepare(fc_skiplist *l, int operation)
{
    fc_skiplist_clear(l);
    if (operation == REMOVE_MERGE || operation == REMOVE_LAST_OF_BLOCK) {
        for (uint64_t n = 0; n < 14 * 16; n++)
            CHECK(put(l, n + 1, 0, true) == 1);
        /* Thin out the first blocks, so that removing key 1 merges or empties one. */
        for (uint64_t n = 2; n <= 28; n++)
            if (operation == REMOVE_LAST_OF_BLOCK ? n <= 14 : n > 4 && n != 15 && n != 20)
                CHECK(drop(l, n, true) == 1);
    } else {
        for (uint64_t n = 0; n < 14 * 15; n++)
            CHECK(put(l, n * 2, 0, true) == 1);
    }
}

/* Check that readers still find the keys that the interrupted operation does not affect. */
static void check_readers(const fc_skiplist *l, const bool *present, int operation)
{
    char key[48], buf[256];
    fc_skiplist_cursor c;
    for (uint64_t n = 0; n < 500; n += n < 30 || (n > 95 && n < 110) ? 1 : 13) {
        fc_slice k = {key, make_key(key, n, true)};
        int found = fc_skiplist_read(l, k, FC_SKIPLIST_EQ, &c, buf, sizeof buf);
        CHECK(found == present[n] || (touches(operation, n) && found >= 0));
        CHECK(found != 1 || number_of(&c.item, true) == n);
    }
}

static unsigned long scan_count(const fc_skiplist *l, bool backwards)
{
    char buf[512];
    fc_skiplist_cursor c;
    unsigned long n = 0;
    fc_skiplist_op op = backwards ? FC_SKIPLIST_LAST : FC_SKIPLIST_FIRST;
    int found = fc_skiplist_read(l, (fc_slice){0}, op, &c, buf, sizeof buf);
    for (; found == 1; found = fc_skiplist_read_next(l, &c, backwards, buf, sizeof buf))
        n++;
    return n;
}

static void test_list_recovers_from_crash_at_any_instruction(void)
{
    void *memory = make_memory(), *copy = make_memory();
    char *before = malloc(SIZE);
    fc_skiplist l, snapshot;
    CHECK(fc_skiplist_share(&l, memory, SIZE, 1) == 0);
    for (int operation = 0; operation < OPERATION_COUNT; operation++) {
        bool present[512] = {false};
        prepare(&l, operation);
        CHECK(skiplist_check(&l) == NULL);
        for (uint64_t n = 0; n < 500; n++) {
            char key[48];
            fc_skiplist_cursor c;
            present[n] = fc_skiplist_seek(&l, (fc_slice){key, make_key(key, n, true)}, FC_SKIPLIST_EQ, &c);
        }
        unsigned long count = fc_skiplist_count(&l), steps = 0, different = 0;
        uint64_t bytes = fc_skiplist_bytes(&l);
        CHECK(fc_skiplist_lock(&l, 0) == 0);
        victim v = {&l, operation};
        pid_t child = step_start(run_operation, &v);
        if (child < 0) {
            puts("test_skiplist_shared: ptrace is not permitted; skipping single-step tests");
            break;
        }
        memcpy(before, memory, bytes + 4096);
        for (; step_once(child); steps++) {
            if (memcmp(before, memory, bytes + 4096) == 0)
                continue;
            different++;
            memcpy(before, memory, bytes + 4096);
            memcpy(copy, memory, bytes + 4096);
            CHECK(fc_skiplist_share(&snapshot, copy, SIZE, 1) == 0);
            check_readers(&snapshot, present, operation);
            unsigned long forward = scan_count(&snapshot, false);
            CHECK(operation == CLEAR || (forward + 1 >= count && forward <= count + 1));
            CHECK(forward == scan_count(&snapshot, true));
            CHECK(fc_skiplist_lock(&snapshot, 0) == 0);
            const char *error = skiplist_check(&snapshot);
            if (error)
                fprintf(stderr, "victim %d, step %lu: %s\n", operation, steps, error);
            CHECK(error == NULL);
            check_readers(&snapshot, present, operation);
            CHECK(fc_skiplist_count(&snapshot) == scan_count(&snapshot, false));
            CHECK(put(&snapshot, 701, 1, true) == 1 && put(&snapshot, 2, 1, true) >= 0 &&
                  drop(&snapshot, 701, true) == 1);
        }
        CHECK(different > 3);
        fc_skiplist_unlock(&l);
    }
    free(before);
    munmap(memory, SIZE);
    munmap(copy, SIZE);
}

static void test_reader_sees_consistent_data_while_writers_are_killed(void)
{
    shared *s = make_memory();
    void *memory = make_memory();
    *s = (shared){.long_keys = true};
    CHECK(fc_skiplist_share(&s->l, memory, SIZE, 1) == 0);
    fill(&s->l, true);
    pid_t reader = fork();
    if (reader == 0) {
        run_reader(s);
        _exit(s->errors != 0);
    }
    for (int n = 0; n < 30; n++) {
        int ready[2];
        char c;
        CHECK(pipe(ready) == 0);
        pid_t writer = fork();
        if (writer == 0) {
            if (fc_skiplist_lock(&s->l, 1000000000) != 0 || write(ready[1], "x", 1) != 1)
                _exit(1);
            churn(&s->l, true, 1000000);
            _exit(1);
        }
        CHECK(read(ready[0], &c, 1) == 1);
        usleep((useconds_t)(n * 137)); /* A sleep makes the kill independent of the writer's progress. */
        kill(writer, SIGKILL);
        waitpid(writer, NULL, 0);
        close(ready[0]);
        close(ready[1]);
    }
    CHECK(fc_skiplist_lock(&s->l, 0) == 0);
    CHECK(skiplist_check(&s->l) == NULL);
    CHECK(fc_skiplist_bytes_used(&s->l) < 300000);
    fc_skiplist_unlock(&s->l);
    __atomic_store_n(&s->stop, true, __ATOMIC_RELEASE);
    int status;
    CHECK(waitpid(reader, &status, 0) == reader && status == 0);
    munmap(memory, SIZE);
    munmap(s, SIZE);
}

int main(void)
{
    test_shared_skiplist_rejects_a_format_mismatch_a_second_writer_and_a_short_read_buffer();
    test_reader_threads_see_consistent_data_during_writes(false);
    test_reader_threads_see_consistent_data_during_writes(true);
    test_zero_copy_scans_are_consistent_during_inserts();
    if (!UNDER_TSAN)
        test_list_recovers_from_crash_at_any_instruction();
    test_reader_sees_consistent_data_while_writers_are_killed();
    return check_done("test_skiplist_shared");
}
