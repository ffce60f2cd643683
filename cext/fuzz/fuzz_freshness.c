/* Checks the invariants of the HTTP caching rules. The input is a request head, a NUL byte and a response head. */
#include <stdlib.h>
#include <string.h>

#include "fc/proxy/freshness.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define FIELDS 64
#define NOW 1700000000

static void require(bool condition)
{
    if (!condition)
        abort();
}

static void reuse(const fc_request_info *request, uint32_t lifetime, uint32_t age)
{
    fc_stored_info stored = {.lifetime = lifetime, .age = age};
    fc_reuse result = fc_may_reuse(&stored, &request->cc, false);
    require(result != FC_REUSE_FRESH || age < lifetime);
    require(result != FC_REUSE_WHILE_REVALIDATE); /* stale-while-revalidate is not set. */
    require(fc_may_reuse(&stored, &request->cc, true) == (age < lifetime ? FC_REUSE_FRESH : FC_REUSE_VALIDATE));
    stored.must_revalidate = true;
    require(fc_may_reuse(&stored, &request->cc, false) != FC_REUSE_STALE);
    require(!fc_may_reuse_on_error(&stored));
    stored.no_cache = true;
    require(fc_may_reuse(&stored, &request->cc, false) == FC_REUSE_VALIDATE);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    fc_http1_field q_fields[FIELDS], r_fields[FIELDS];
    fc_http1_head q = {.fields = q_fields, .fields_max = FIELDS}, r = {.fields = r_fields, .fields_max = FIELDS};
    fc_http1_limits limits = {.head_bytes_max = 8192, .target_bytes_max = 4096};
    const uint8_t *end = memchr(data, 0, size);
    if (!end || size > 16384)
        return 0;
    size_t q_len = (size_t)(end - data), r_len = size - q_len - 1;
    char *request = malloc(q_len + 1),
         *response = malloc(r_len + 1); /* Exact-size copies let ASan detect over-reads. */
    memcpy(request, data, q_len);
    memcpy(response, end + 1, r_len);
    if (fc_http1_parse_request(request, q_len, 0, &limits, &q) > 0 &&
        fc_http1_parse_response(response, r_len, 0, &limits, FC_METHOD_GET, &r) > 0) {
        fc_cache_policy policy = {.heuristic_max_s = 86400};
        fc_request_info request_info;
        fc_response_info info;
        const char *why;
        uint64_t from = 0, len = 0;
        fc_request_info_parse(&q, request, &request_info);
        fc_response_info_parse(&r, response, NOW, &info);
        uint32_t lifetime = fc_lifetime(&info, &policy), age = fc_initial_age(&info, NOW, 3);
        require(lifetime <= FC_DELTA_MAX && age <= FC_DELTA_MAX && age >= 3);
        require(info.vary_len <= FC_VARY_MAX && info.expires >= -1 && info.last_modified >= -1 && info.date >= 0);
        bool stored = fc_may_store(&request_info, &info, &policy, &why);
        require(stored == (why == NULL));
        require(!stored || (!info.cc.is_private && !info.cc.malformed && !request_info.cc.no_store && !info.vary_any));
        require(!stored || !info.cc.no_store || info.cc.must_understand);
        reuse(&request_info, lifetime, age);
        fc_not_modified(&q, request, info.etag, info.last_modified);
        fc_precondition_fails(&q, request, info.etag, info.last_modified);
        fc_range_result part = fc_range_of(&q, request, info.etag, info.last_modified_text, 1000, &from, &len);
        require(part != FC_RANGE_PART || (len > 0 && from < 1000 && len <= 1000 - from));
    }
    free(request);
    free(response);
    return 0;
}
