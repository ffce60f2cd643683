/* Rejects requests that are valid HTTP but that the gateway and an upstream could interpret differently. */
#include "proxy/exchange/request.h"
#include "proxy/exchange/response.h"
#include "routing.h"

#define HOST_NAME_BYTES_MAX 255u /* Maximum length of a domain name (RFC 1035 2.3.4). */

/* Return whether the method has lower-case letters. Such a method could bypass a route: routes compare it exactly (RFC
 * 9110 9.1), but Django, Flask and Falcon convert it to upper case. */
static bool has_lower_case(fc_slice method)
{
    for (size_t i = 0; i < method.n; i++)
        if (method.p[i] >= 'a' && method.p[i] <= 'z')
            return true;
    return false;
}

/* Return whether the host is a plain domain name or IP address. RFC 3986 also allows repeated dots and commas, but an
 * upstream that strips the dots or splits at a comma would see a different host than the gateway. */
static bool is_valid_host(fc_slice authority)
{
    /* Accept an IPv6 address in brackets, because the HTTP parser has already validated it. */
    if (authority.n && authority.p[0] == '[')
        return true;
    char previous = '.';
    for (size_t i = 0; i < authority.n && authority.p[i] != ':'; previous = authority.p[i++]) {
        char c = authority.p[i];
        bool in_label = (uint8_t)((c | 0x20) - 'a') < 26 || (uint8_t)(c - '0') < 10 || c == '-' || c == '_';
        if (i == HOST_NAME_BYTES_MAX || !(in_label || (c == '.' && previous != '.')))
            return false;
    }
    return true;
}

static bool imitates_framing(fc_slice name)
{
    static const fc_slice length = {"content-length", 14}, coding = {"transfer-encoding", 17};
    return name.n >= length.n && (fc_header_name_same(name, length) || fc_header_name_same(name, coding));
}

static const char *find_fault(const fc_http_req *req)
{
    const fc_http1_head *head = &req->head;
    if (head->method_id == FC_METHOD_OTHER && has_lower_case(fc_http_slice(req, head->method)))
        return "the method must be in upper case";
    if (!is_valid_host(fc_http_slice(req, head->authority)))
        return "the host must be a domain name or an IP address";
    for (uint32_t i = 0; i < head->fields_len; i++)
        if (head->fields[i].id == FC_FIELD_OTHER && imitates_framing(fc_http_slice(req, head->fields[i].name)))
            return "a header name must not be another spelling of Content-Length or Transfer-Encoding";
    return NULL;
}

bool routing_check_request(fc_exchange *ex)
{
    /* CONNECT would make the gateway an open relay, and TRACE enables cross-site tracing. */
    if (ex->req->head.method_id == FC_METHOD_CONNECT || ex->req->head.method_id == FC_METHOD_TRACE)
        return exchange_send_error(ex, PROBLEM_METHOD, "the CONNECT and TRACE methods are not allowed",
                                   "Allow: GET, HEAD\r\n");
    const char *fault = find_fault(ex->req);
    return !fault || exchange_send_error(ex, PROBLEM_BAD_REQUEST, fault, NULL);
}
