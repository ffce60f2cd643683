/* Checks that SCAN returns every key that exists throughout, while the table grows and shrinks. */
#include "keyspace_calls.h"

#define STABLE_KEYS 500
#define TRANSIENT_KEYS 20000

/* Runs one SCAN, counts the returned keys, and returns the next cursor. */
static uint64_t scan(calls *c, uint64_t cursor, int *seen, int *duplicates)
{
    char text[64];
    snprintf(text, sizeof text, "scan %llu count 20", (unsigned long long)cursor);
    char *at = strchr(strdupa(run(c, text)), '$');
    cursor = strtoull(strchr(at, '\n') + 1, &at, 10);
    while ((at = strstr(at, "\r\nstay:")) != NULL) {
        int i = atoi(at += 7);
        CHECK(i >= 0 && i < STABLE_KEYS);
        *duplicates += seen[i]++ > 0;
    }
    return cursor;
}

static void change(calls *c, bool more, int *transient)
{
    char text[64];
    for (int i = 0; i < 300 && (more ? *transient < TRANSIENT_KEYS : *transient > 0); i++) {
        snprintf(text, sizeof text, more ? "set come:%d 1" : "del come:%d", more ? (*transient)++ : --*transient);
        run(c, text);
    }
}

/* `mode` is 0 for a constant table, 1 for growth, 2 for shrinking, and 3 for both in turn. */
static void test_scan_finds_all_stable_keys_during_resize(int mode)
{
    FOR_SEEDS (seed, check_runs(19)) {
        calls c = calls_new(seed);
        int seen[STABLE_KEYS] = {0}, duplicates = 0, transient = 0;
        char text[64];
        for (int i = 0; i < STABLE_KEYS; i++) {
            snprintf(text, sizeof text, "set stay:%d 1", i);
            run(&c, text);
        }
        while (mode >= 2 && transient < TRANSIENT_KEYS / 4)
            change(&c, true, &transient);
        uint64_t cursor = 0, calls_made = 0;
        do {
            cursor = scan(&c, cursor, seen, &duplicates);
            if (mode > 0)
                change(&c, mode == 1 || (mode == 3 && calls_made / 8 % 2), &transient);
            calls_made++;
        } while (cursor != 0);
        for (int i = 0; i < STABLE_KEYS; i++)
            CHECK(seen[i] > 0);
        CHECK(mode >= 2 || duplicates == 0); /* Only shrinking may cause duplicates. */
        CHECK(duplicates < STABLE_KEYS);
        calls_free(&c);
    }
}

/* The replicas share a hash seed but have different table sizes. */
static void test_scan_cursor_is_valid_on_another_replica(void)
{
    calls c[2] = {calls_new(7), calls_new(7)};
    int seen[STABLE_KEYS] = {0}, duplicates = 0, transient = 0;
    char text[64];
    for (int i = 0; i < STABLE_KEYS; i++)
        for (int j = 0; j < 2; j++) {
            snprintf(text, sizeof text, "set stay:%d 1", i);
            run(&c[j], text);
        }
    while (transient < 5000)
        change(&c[1], true, &transient);
    uint64_t cursor = 0, n = 0;
    do
        cursor = scan(&c[n++ % 2], cursor, seen, &duplicates);
    while (cursor != 0);
    for (int i = 0; i < STABLE_KEYS; i++)
        CHECK(seen[i] > 0);
    calls_free(&c[0]);
    calls_free(&c[1]);
}

static void test_keys_command_returns_the_keys_that_match_a_glob_pattern(void)
{
    static const struct {
        const char *pattern, *text;
        bool matches;
    } CASES[] = {
        {"h?llo", "hello", true},
        {"h*llo", "hllo", true},
        {"h[ae]llo", "hallo", true},
        {"h[^e]llo", "hello", false},
        {"h[a-b]llo", "hbllo", true},
        {"h\\?llo", "h?llo", true},
        {"h\\?llo", "hello", false},
        {"*a*b*c", "xaxxbxbc", true},
        {"*a*b*c", "xaxxbxb", false},
        {"[\\]]", "]", true},
        {"a*a*a*a*a*a*a*a*b", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", false},
    };
    calls c = calls_new(5);
    char text[256];
    for (size_t i = 0; i < FC_ARRAY_LEN(CASES); i++) {
        snprintf(text, sizeof text, "set %s 1", CASES[i].text);
        run(&c, text);
        snprintf(text, sizeof text, "keys %s", CASES[i].pattern);
        CHECK(strncmp(run(&c, text), CASES[i].matches ? "*1" : "*0", 2) == 0);
        run(&c, "flushall");
    }
    calls_free(&c);
}

int main(void)
{
    for (int mode = 0; mode < 4; mode++)
        test_scan_finds_all_stable_keys_during_resize(mode);
    test_scan_cursor_is_valid_on_another_replica();
    test_keys_command_returns_the_keys_that_match_a_glob_pattern();
    return check_done("keyspace_scan");
}
