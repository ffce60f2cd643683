#include "fc/shm/window.h"

#include <linux/futex.h>
#include <pthread.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>

#include "shm/window_table.h"
#include "test/support/check.h"
#include "test/support/single_step.h"

#define S 1000000000ull
#define NOW (1000 * S)

static const fc_hash_key KEY = {1, 2};

static fc_windows table(uint64_t keys, uint64_t spare)
{
    fc_windows t;
    void *base = mmap(NULL, fc_windows_size(keys, spare), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    CHECK(fc_windows_open(&t, base, keys, spare, &KEY) == 0);
    return t;
}

static void close_table(fc_windows *t) { munmap(t->head, fc_windows_size(t->capacity, t->spare)); }

static bool hit(fc_windows *t, const fc_window *w, uint64_t key, uint64_t now_ns)
{
    fc_gcra_result result;
    fc_windows_hit(t, w, fc_hash_mix(key), now_ns, 1, &result);
    return result.allowed;
}

static fc_gcra_result peek(fc_windows *t, const fc_window *w, uint64_t key, uint64_t now_ns)
{
    fc_gcra_result result;
    fc_windows_peek(t, w, fc_hash_mix(key), now_ns, 1, &result);
    return result;
}

static void test_refund_removes_the_entry_of_the_refunded_request(void)
{
    fc_windows t = table(4, 4);
    fc_window w = {.limit = 3, .period_ns = 10 * S, .monotonic = true};
    for (uint64_t i = 0; i < 3; i++)
        CHECK(hit(&t, &w, 1, NOW + i * S));
    fc_windows_refund(&t, &w, fc_hash_mix(1), NOW, 1);
    CHECK(peek(&t, &w, 1, NOW + 2 * S).remaining == 1 && peek(&t, &w, 1, NOW + 2 * S).reset_ns == 9 * S);
    CHECK(peek(&t, &w, 1, NOW + 11 * S + 1).remaining == 2);
    fc_windows_refund(&t, &w, fc_hash_mix(1), NOW + S, 1); /* That request has already expired. */
    CHECK(peek(&t, &w, 1, NOW + 11 * S + 1).remaining == 2);
    close_table(&t);
}

static void test_log_of_a_busy_key_is_bounded(void)
{
    fc_windows t = table(1, 10 * FC_WINDOW_EXACT);
    fc_window w = {.limit = 1000000, .period_ns = S};
    uint32_t longest = 0;
    for (uint64_t i = 0; i < 60000; i++) {
        CHECK(hit(&t, &w, 1, NOW + i * S / 20000));
        longest = t.keys[1].count > longest ? t.keys[1].count : longest;
    }
    CHECK(longest >= FC_WINDOW_EXACT && longest < 2 * FC_WINDOW_EXACT + 2);
    close_table(&t);
}

typedef struct victim {
    fc_windows *t;
    const fc_window *w;
} victim;

/* This removes an expired key, inserts a new one, and trims and extends the log of an existing one. */
static void hit_new_and_existing_key(void *arg)
{
    victim *v = arg;
    hit(v->t, v->w, 3, NOW + 11 * S);
    hit(v->t, v->w, 1, NOW + 11 * S);
}

/* Check a copy of the table as the process `victim_pid` would leave it if it were killed now. */
static void check_after_kill(const fc_windows *original, const fc_window *w, pid_t victim_pid)
{
    fc_windows t = table(2, 4);
    memcpy(t.head, original->head, fc_windows_size(2, 4));
    /* Mark the mutex as the kernel does when its owner dies. Its futex is the first word that holds the owner's ID. */
    uint32_t *words = (uint32_t *)(void *)t.head;
    for (uint32_t i = 0; i < 16; i++)
        if (words[i] == (uint32_t)victim_pid) {
            words[i] = FUTEX_OWNER_DIED;
            break;
        }
    uint64_t old = peek(&t, w, 1, NOW + 11 * S).remaining, new = peek(&t, w, 3, NOW + 11 * S).remaining;
    CHECK((old == 2 && (new == 4 || new == 3)) || (old == 1 && new == 3));
    /* No record may have leaked: two new keys fit, and all six pool entries keep their own expiry. */
    for (uint64_t i = 0; i < 8; i++)
        CHECK(hit(&t, w, 5 + i % 2, NOW + (100 + i) * S));
    for (uint64_t i = 0; i < 8; i++)
        CHECK(peek(&t, w, 5 + i % 2, NOW + (110 + i) * S + 1).remaining == 1 + i / 2);
    close_table(&t);
}

static void test_table_recovers_from_a_kill_at_any_instruction(void)
{
    fc_windows t = table(2, 4);
    fc_window w = {.limit = 4, .period_ns = 10 * S};
    CHECK(hit(&t, &w, 2, NOW - S) && hit(&t, &w, 2, NOW));
    CHECK(hit(&t, &w, 1, NOW) && hit(&t, &w, 1, NOW + 5 * S) && hit(&t, &w, 1, NOW + 6 * S));
    pid_t child = step_start(hit_new_and_existing_key, &(victim){&t, &w});
    if (child < 0) {
        puts("test_window: ptrace is not permitted; skipping single-step tests");
    } else {
        long steps = 0;
        for (; step_once(child); steps++)
            check_after_kill(&t, &w, child);
        CHECK(steps > 300);
    }
    close_table(&t);
}

static void test_requests_are_rejected_while_a_stopped_process_holds_the_mutex(void)
{
    fc_windows t = table(2, 4);
    fc_window w = {.limit = 4, .period_ns = 10 * S};
    uint64_t now_ns = NOW;
    pid_t child = fork();
    if (child == 0) {
        window_lock(&t, false, &now_ns);
        raise(SIGSTOP);
        _exit(0);
    }
    waitpid(child, NULL, WUNTRACED);
    for (int i = 0; i < 1000; i++) /* Only the first request waits. */
        CHECK(!hit(&t, &w, 1, NOW));
    step_kill(child);
    CHECK(t.full == 1000);
    void *list;
    size_t list_bytes;
    if (syscall(SYS_get_robust_list, 0, &list, &list_bytes) == 0) /* qemu-user never frees a dead owner's mutex. */
        CHECK(hit(&t, &w, 1, NOW));
    else
        puts("test_window: robust mutexes are not supported; skipping the recovery from a kill");
    close_table(&t);
}

static void *hit_many_times(void *arg)
{
    victim *v = arg;
    uintptr_t allowed = 0;
    for (uint64_t i = 0; i < 20000; i++)
        allowed += hit(v->t, v->w, 1 + i % 10, NOW + i);
    return (void *)allowed;
}

static void test_threads_together_are_allowed_exactly_the_limit(void)
{
    fc_windows t = table(16, 1000);
    victim v = {&t, &(fc_window){.limit = 3000, .period_ns = S, .monotonic = true}};
    pthread_t threads[4];
    uintptr_t total = 0;
    for (int i = 0; i < 4; i++)
        pthread_create(&threads[i], NULL, hit_many_times, &v);
    for (int i = 0; i < 4; i++) {
        void *allowed;
        pthread_join(threads[i], &allowed);
        total += (uintptr_t)allowed;
    }
    CHECK(total == 30000);
    close_table(&t);
}

int main(void)
{
    test_refund_removes_the_entry_of_the_refunded_request();
    test_log_of_a_busy_key_is_bounded();
    test_table_recovers_from_a_kill_at_any_instruction();
    test_requests_are_rejected_while_a_stopped_process_holds_the_mutex();
    test_threads_together_are_allowed_exactly_the_limit();
    return check_done("test_window");
}
