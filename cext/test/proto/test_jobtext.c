#include "fc/proto/jobtext.h"

#include <string.h>

#include "test/support/check.h"

static const fc_slice option_names[] = {{"priority", 8}, {"unique_for", 10}};
static const fc_jobtext_options options = {option_names, FC_ARRAY_LEN(option_names)};

static const char *read_text(const char *text, fc_jobtext *job)
{
    return fc_jobtext_read(text, text + strlen(text), options, job);
}

static bool equals(fc_slice slice, const char *text)
{
    return slice.n == strlen(text) && memcmp(slice.p, text, slice.n) == 0;
}

static void test_job_json_is_parsed_and_omitted_fields_get_their_defaults(void)
{
    fc_jobtext job;
    const char *text = "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[1]} ,";
    CHECK(read_text(text, &job) == text + strlen(text) - 2);
    CHECK(equals(job.jid, "a") && equals(job.jobtype, "t") && equals(job.queue, "default"));
    CHECK(equals(job.before, "\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[1]") && job.after.n == 0 && job.custom.n == 0);
    CHECK(job.priority == 128 && job.retry == 25 && job.reserve_seconds == 1800);

    text = "{ \"custom\" : { \"mine\":[1] , \"priority\":7 } , "
           "\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"retry\":-1, \"queue\":\"q\","
           "\"reserve_for\":5 }";
    CHECK(read_text(text, &job) != NULL);
    CHECK(equals(job.custom, "\"mine\":[1] , \"priority\":7") && job.before.n == 0);
    CHECK(equals(job.after,
                 "\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"retry\":-1, \"queue\":\"q\",\"reserve_for\":5"));
    CHECK(job.priority == 7 && job.retry == -1 && job.reserve_seconds == 60 && equals(job.queue, "q"));
}

/* These jobs must be left to the Python parser. */
static void test_c_parser_leaves_jobs_with_invalid_json_or_unsupported_fields_to_the_python_parser(void)
{
    static const char *const others[] = {
        "",
        "[]",
        "{}",
        "{\"jid\":\"a\",\"jobtype\":\"t\"}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":{}}",
        "{\"jid\":\"\",\"jobtype\":\"t\",\"args\":[]}",
        "{\"jid\":\"a\",\"jobtype\":\"fastcore.dead_letter\",\"args\":[]}",
        "{\"jid\":5,\"jobtype\":\"t\",\"args\":[]}",
        "{\"jid\":\"\\u0061\",\"jobtype\":\"t\",\"args\":[]}",
        "{\"jid\":\"\xc3\xa9\",\"jobtype\":\"t\",\"args\":[]}",
        "{\"jid\":\"a\",\"jid\":\"b\",\"jobtype\":\"t\",\"args\":[]}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"at\":\"2027-01-01\"}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"\\u0061t\":\"2027-01-01\"}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"retry\":1.5}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"retry\":-2}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"retry\":1234567890}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"reserve_for\":-1}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"custom\":null}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"custom\":{\"unique_for\":5}}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"custom\":{\"priority\":256}}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"custom\":{\"priority\":1,\"priority\":2}}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"custom\":{\"prio\\u0072ity\":1}}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[}",
        "{\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[]",
    };
    for (size_t i = 0; i < FC_ARRAY_LEN(others); i++) {
        fc_jobtext job;
        CHECK(read_text(others[i], &job) == NULL);
    }
}

static void test_parsed_job_is_serialized_to_the_expected_msgpack_bytes(void)
{
    fc_jobtext job;
    char out[512];
    CHECK(read_text("{\"jid\":\"a\",\"custom\":{\"x\":1},\"jobtype\":\"t\",\"args\":[],\"retry\":-1}", &job) != NULL);
    size_t n = fc_jobtext_pack(&job, 0x1a2b3c4d5eull, out);
    static const char wanted[] =
        "\x9b\xa1"
        "a\xa1t\xa7"
        "default\xcc\x80\xcf\x00\x00\x00\x1a\x2b\x3c\x4d\x5e\xff\xcd\x07\x08\xcf\x00\x00\x00\x1a\x2b\x3c\x4d\x5e"
        "\xcf\x00\x00\x00\x1a\x2b\x3c\x4d\x5e\xc4\x2c\"jid\":\"a\",\"jobtype\":\"t\",\"args\":[],\"retry\":-"
        "1\xc4\x05\"x\":1";
    CHECK(n == sizeof(wanted) - 1 && n <= fc_jobtext_packed_max(&job) && memcmp(out, wanted, n) == 0);
}

int main(void)
{
    test_job_json_is_parsed_and_omitted_fields_get_their_defaults();
    test_c_parser_leaves_jobs_with_invalid_json_or_unsupported_fields_to_the_python_parser();
    test_parsed_job_is_serialized_to_the_expected_msgpack_bytes();
    return check_done("jobtext");
}
