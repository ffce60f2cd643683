#include "fc/proto/json.h"

#include <string.h>

#include "test/support/check.h"
#include "test/support/guard_page.h"

/* Returns whether the text, placed before a guard page, is exactly one JSON value. */
static bool is_value(const guard *g, const char *text)
{
    size_t n = strlen(text);
    const char *p = guard_put(g, text, n);
    fc_slice value = {NULL, 0};
    const char *after = fc_json_value(p, p + n, &value);
    if (after == NULL)
        return false;
    CHECK(value.p >= p && value.p + value.n == after && after <= p + n);
    return after == p + n;
}

static void test_only_valid_json_is_accepted(const guard *g)
{
    static const char *const good[] = {
        "null",
        "true",
        "false",
        "0",
        "-0",
        "-1.5e+10",
        "1E5",
        "123456789012345678901234567890",
        "\"\"",
        "\"a\\n\\u00e9\\\\\"",
        "\"\\ud83d\\ude00\"",
        "[]",
        "{}",
        "[1,2]",
        "[ [ ] , { } ]",
        "{\"a\":{\"b\":[null]}}",
        "{ \"a\" : 1 , \"a\" : 2 }",
        " \t\r\n1",
        "\"\x7f\"",
        "1e99",
        "-1E-99",
    };
    static const char *const bad[] = {
        "",
        " ",
        "nul",
        "True",
        "01",
        "-",
        "+1",
        "1.",
        ".5",
        "1e",
        "1e+",
        "0x1",
        "NaN",
        "\"",
        "\"a",
        "\"\n\"",
        "\"\\x\"",
        "\"\\",
        "\"\\u12\"",
        "\"\\u12g4\"",
        "\"\\ud83d\"",
        "\"\\ud83d\\u0041\"",
        "\"\\ude00\"",
        "[",
        "]",
        "[1",
        "[1,",
        "[1,]",
        "[,1]",
        "[1 2]",
        "{",
        "{\"a\"",
        "{\"a\":",
        "{\"a\":1",
        "{\"a\":1,}",
        "{a:1}",
        "{\"a\" 1}",
        "{1:1}",
        "{\"a\":1]",
        "[1}",
        "\"\\u",
        "\"\\ud83d\\",
        "\"\\ud83d\\ude0",
        "1e999",
        "[-1E+400]",
    };
    for (size_t i = 0; i < FC_ARRAY_LEN(good); i++)
        CHECK(is_value(g, good[i]));
    for (size_t i = 0; i < FC_ARRAY_LEN(bad); i++)
        CHECK(!is_value(g, bad[i]));
}

static void test_number_over_200_digits_is_rejected(const guard *g)
{
    static char text[202];
    memset(text, '9', sizeof text - 1);
    CHECK(!is_value(g, text));
    text[200] = '\0';
    CHECK(is_value(g, text));
}

static void test_nesting_over_limit_is_rejected(const guard *g)
{
    static char text[4 * FC_JSON_DEPTH_MAX + 8];
    for (unsigned depth = FC_JSON_DEPTH_MAX - 1; depth <= FC_JSON_DEPTH_MAX + 1; depth++) {
        size_t n = 0;
        for (unsigned i = 0; i < depth; i++)
            text[n++] = '[';
        for (unsigned i = 0; i < depth; i++)
            text[n++] = ']';
        text[n] = '\0';
        CHECK(is_value(g, text) == (depth <= FC_JSON_DEPTH_MAX));
    }
}

static void test_iteration_yields_members_in_order(void)
{
    const char *text = "{ \"a\" : 1 , \"b\\n\":[ 2 , \"x\" ]}tail", *end = text + strlen(text);
    fc_slice name, value;
    const char *p = fc_json_member(text + 1, end, true, &name, &value);
    CHECK(p != NULL && name.n == 1 && *name.p == 'a' && value.n == 1 && *value.p == '1');
    p = fc_json_member(p, end, false, &name, &value);
    CHECK(p != NULL && name.n == 3 && value.n == 11 && *value.p == '[');
    p = fc_json_member(p, end, false, &name, &value);
    CHECK(p != NULL && value.p == NULL && strcmp(p, "tail") == 0);
    const char *no_comma = "\"a\":1}", *no_member = ",}";
    CHECK(fc_json_member(no_comma, no_comma + 6, false, &name, &value) == NULL);
    CHECK(fc_json_member(no_member, no_member + 2, false, &name, &value) == NULL);
}

int main(void)
{
    guard g = guard_make(4 * FC_JSON_DEPTH_MAX + 8);
    test_only_valid_json_is_accepted(&g);
    test_number_over_200_digits_is_rejected(&g);
    test_nesting_over_limit_is_rejected(&g);
    test_iteration_yields_members_in_order();
    guard_free(&g);
    return check_done("json");
}
