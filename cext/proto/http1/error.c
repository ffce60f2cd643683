/* Messages and response statuses for parse errors. */
#include "fc/proto/http1.h"

static const struct {
    const char *text;
    int status;
} errors[] = {
    [FC_HTTP1_OK] = {"no error", 400},
    [FC_HTTP1_BAD_METHOD] = {"the method must be a token followed by one space", 400},
    [FC_HTTP1_BAD_TARGET] = {"the request target must start with /, http:// or https://, or be * for OPTIONS", 400},
    [FC_HTTP1_BAD_TARGET_BYTE] = {"the request target has a character that must be percent-encoded, such as #", 400},
    [FC_HTTP1_BAD_TARGET_HOST] = {"the request target must have a valid host and port, and no user name", 400},
    [FC_HTTP1_BAD_VERSION] = {"the HTTP version is missing or malformed, or a URL has an unencoded space", 400},
    [FC_HTTP1_UNSUPPORTED_VERSION] = {"only HTTP/1.0 and HTTP/1.1 are supported", 505},
    [FC_HTTP1_BAD_STATUS] = {"the status code must be 100 to 599, and 101 requires upgrade headers", 400},
    [FC_HTTP1_BAD_REASON] = {"the reason phrase must not contain control characters", 400},
    [FC_HTTP1_BAD_LINE_END] = {"lines must end with CRLF", 400},
    [FC_HTTP1_BAD_FIELD_NAME] = {"a header name must be a token followed by a colon", 400},
    [FC_HTTP1_BAD_FIELD_VALUE] = {"a header value must not contain control characters", 400},
    [FC_HTTP1_OBS_FOLD] = {"a header value must not be folded over several lines", 400},
    [FC_HTTP1_BAD_HOST] = {"Host must appear once and contain a valid host with an optional port", 400},
    [FC_HTTP1_BAD_LENGTH] = {"Content-Length is invalid, repeated or not allowed in this message", 400},
    [FC_HTTP1_BAD_CODING] = {"Transfer-Encoding is invalid, repeated or not allowed in this message", 400},
    [FC_HTTP1_UNSUPPORTED_CODING] = {"only the chunked transfer coding is supported", 501},
    [FC_HTTP1_LENGTH_AND_CODING] = {"a message must not have both Content-Length and Transfer-Encoding", 400},
    [FC_HTTP1_HEAD_TOO_LARGE] = {"the header section exceeds the size limit", 431},
    [FC_HTTP1_TARGET_TOO_LONG] = {"the request target is longer than the limit", 414},
    [FC_HTTP1_TOO_MANY_FIELDS] = {"the number of headers exceeds the limit", 431},
    [FC_HTTP1_BAD_CHUNK] = {"the chunked coding is malformed", 400},
    [FC_HTTP1_BAD_EXPECT] = {"the Expect header must be 100-continue", 417},
};

const char *fc_http1_error_text(fc_http1_error error)
{
    return (unsigned)error < FC_ARRAY_LEN(errors) ? errors[error].text : "unknown error";
}

int fc_http1_error_status(fc_http1_error error)
{
    return (unsigned)error < FC_ARRAY_LEN(errors) ? errors[error].status : 400;
}
