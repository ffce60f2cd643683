/* Tests captures, and the twins that ignore case. tests/toolkit/unit/proxy/test_regex.py tests matching and errors. */
#include "fc/proxy/regex.h"

#include <string.h>

#include "test/support/check.h"

static fc_slice text(const char *p) { return (fc_slice){p, strlen(p)}; }

static fc_regex *twin_of(const char *pattern)
{
    char error[FC_REGEX_ERROR_MAX];
    fc_regex *re = fc_regex_new(text(pattern), true, error), *twin = fc_regex_ignoring_literal_case(re, error);
    fc_regex_free(re);
    return twin;
}

static void test_captures_distinguish_an_empty_group_from_an_absent_one(void)
{
    char error[FC_REGEX_ERROR_MAX];
    fc_slice path = text("/12"), captures[3];
    fc_regex *re = fc_regex_new(text("/(\\d+)(x*)(-)?"), false, error);
    CHECK(re->groups == 3 && fc_regex_matches(re, path, captures));
    CHECK(captures[0].p == path.p + 1 && captures[0].n == 2);
    CHECK(captures[1].p == path.p + 3 && captures[1].n == 0 && captures[2].p == NULL);
    fc_regex_free(re);
}

static void test_twin_ignores_the_case_of_literal_letters_only(void)
{
    static const struct {
        const char *pattern, *matched, *unmatched;
    } cases[] = {
        {"/items/[a-z]+", "/ITEMS/a", "/items/A"},
        {"/Files/[^A-Z]+", "/fILES/abc", "/files/A"},
        {"/(?P<Name>a{2}b)\\W\\S", "/AaB-x", "/aabxx"},
        {"(?s)/(?i:[a-b])(?U)c\\z", "/AC", "/CC"},
        {"/\\Qa.b\\E+", "/A.BB", "/axb"},
        {"/\\x41\\142[c]\\x{64}", "/aBCD", "/abce"},
        {"/[]x][[:upper:]]\\p{Ll}y", "/xAbY", "/XAbY"},
    };
    for (size_t i = 0; i < FC_ARRAY_LEN(cases); i++) {
        fc_regex *twin = twin_of(cases[i].pattern);
        CHECK(fc_regex_matches(twin, text(cases[i].matched), NULL));
        CHECK(!fc_regex_matches(twin, text(cases[i].unmatched), NULL));
        fc_regex_free(twin);
    }
}

static void test_twin_describes_the_literals_of_the_original(void)
{
    static const struct {
        const char *pattern, *literal;
        bool has_upper_case, ends_with_slash;
    } cases[] = {
        {"/Admin/.*", "/admin/", true, false},
        {"/a/(?P<Id>[A-Z]\\S)/$", "/a/", false, true},
        {"/\\x41(\\/){1}\\z", "/a/", true, true},
        {"/a/[/x]", "/a/", false, false},
    };
    for (size_t i = 0; i < FC_ARRAY_LEN(cases); i++) {
        fc_regex *twin = twin_of(cases[i].pattern);
        CHECK(twin->literal.n == strlen(cases[i].literal) &&
              memcmp(twin->literal.p, cases[i].literal, twin->literal.n) == 0);
        CHECK(twin->has_upper_case == cases[i].has_upper_case && twin->ends_with_slash == cases[i].ends_with_slash);
        fc_regex_free(twin);
    }
}

int main(void)
{
    test_captures_distinguish_an_empty_group_from_an_absent_one();
    test_twin_ignores_the_case_of_literal_letters_only();
    test_twin_describes_the_literals_of_the_original();
    return check_done("test_regex");
}
