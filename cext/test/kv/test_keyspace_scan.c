/* SCAN while the table grows and shrinks: who stays is met, and who is not there is not. */
#include "keyspace_calls.h"

#define STAY 500
#define COME 20000

/* Marks what one call of SCAN has found, and returns the next cursor. */
static uint64_t scan(calls *c, uint64_t cursor, int *stay, int *twice)
{
    char text[64];
    snprintf(text, sizeof text, "scan %llu count 20", (unsigned long long)cursor);
    char *at = strchr(strdupa(run(c, text)), '$');
    cursor = strtoull(strchr(at, '\n') + 1, &at, 10);
    while ((at = strstr(at, "\r\nstay:")) != NULL) {
        int i = atoi(at += 7);
        CHECK(i >= 0 && i < STAY);
        *twice += stay[i]++ > 0;
    }
    return cursor;
}

static void change(calls *c, bool more, int *have)
{
    char text[64];
    for (int i = 0; i < 300 && (more ? *have < COME : *have > 0); i++) {
        snprintf(text, sizeof text, more ? "set come:%d 1" : "del come:%d", more ? (*have)++ : --*have);
        run(c, text);
    }
}

/* way: 0: nothing changes, 1: it grows, 2: it shrinks, 3: back and forth */
static void test_while(int way)
{
    for (uint64_t seed = 1; seed < 20; seed++) {
        calls c = calls_new(seed);
        int stay[STAY] = {0}, twice = 0, have = 0;
        char text[64];
        for (int i = 0; i < STAY; i++) {
            snprintf(text, sizeof text, "set stay:%d 1", i);
            run(&c, text);
        }
        while (way >= 2 && have < COME / 4)
            change(&c, true, &have);
        uint64_t cursor = 0, calls_made = 0;
        do {
            cursor = scan(&c, cursor, stay, &twice);
            if (way > 0)
                change(&c, way == 1 || (way == 3 && calls_made / 8 % 2), &have);
            calls_made++;
        } while (cursor != 0);
        for (int i = 0; i < STAY; i++)
            CHECK(stay[i] > 0);
        CHECK(way >= 2 || twice == 0); /* only a table that shrinks shows some again */
        CHECK(twice < STAY);
        calls_free(&c);
    }
}

/* With the same seed, another copy of another size goes on where the first stopped. */
static void test_elsewhere(void)
{
    calls c[2] = {calls_new(7), calls_new(7)};
    int stay[STAY] = {0}, twice = 0, have = 0;
    char text[64];
    for (int i = 0; i < STAY; i++)
        for (int j = 0; j < 2; j++) {
            snprintf(text, sizeof text, "set stay:%d 1", i);
            run(&c[j], text);
        }
    while (have < 5000)
        change(&c[1], true, &have);
    uint64_t cursor = 0, n = 0;
    do
        cursor = scan(&c[n++ % 2], cursor, stay, &twice);
    while (cursor != 0);
    for (int i = 0; i < STAY; i++)
        CHECK(stay[i] > 0);
    calls_free(&c[0]);
    calls_free(&c[1]);
}

static void test_patterns(void)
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
    for (int way = 0; way < 4; way++)
        test_while(way);
    test_elsewhere();
    test_patterns();
    return check_done("keyspace_scan");
}
