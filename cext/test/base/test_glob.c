/* Tests that glob matching agrees with Redis and does not take exponential time. */
#include <string.h>

#include "fc/base/glob.h"
#include "test/support/check.h"

static bool match(const char *pattern, const char *text)
{
    return fc_glob((fc_slice){pattern, strlen(pattern)}, (fc_slice){text, strlen(text)}, false);
}

int main(void)
{
    CHECK(match("h?llo", "hello") && !match("h?llo", "hllo"));
    CHECK(match("h*llo", "hllo") && match("h*llo", "heeeello") && !match("h*llo", "heeeell"));
    CHECK(match("h[ae]llo", "hallo") && !match("h[ae]llo", "hillo"));
    CHECK(match("h[^e]llo", "hallo") && !match("h[^e]llo", "hello"));
    CHECK(match("h[a-c]llo", "hbllo") && !match("h[a-c]llo", "hdllo") && match("h[c-a]llo", "hbllo"));
    CHECK(match("a\\*b", "a*b") && !match("a\\*b", "axb") && match("a\\?b", "a?b") && !match("a\\?b", "axb"));
    CHECK(match("[\\]]", "]") && match("[a", "a") && !match("[a", "b"));
    CHECK(match("*", "") && match("**", "") && match("", "") && !match("", "a") && !match("?", ""));
    CHECK(match("*a*b*c", "xxaxxbxxc") && !match("*a*b*c", "xxaxxbxx"));
    CHECK(fc_glob((fc_slice){"MAX[A-C]*", 9}, (fc_slice){"maxbytes", 8}, true));
    char stars[201], text[20001];
    for (int i = 0; i < 200; i += 2)
        memcpy(stars + i, "*a", 2);
    stars[199] = 'b';
    stars[200] = 0;
    memset(text, 'a', 20000);
    text[20000] = 0;
    CHECK(!match(stars, text)); /* This pattern took exponential time in Redis (CVE-2022-36021). */
    return check_done("glob");
}
