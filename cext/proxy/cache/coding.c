/* Checks a stored response's content coding against the request's Accept-Encoding (RFC 9110 12.5.3). */
#include "internal.h"
#include "proxy/exchange/url.h"

/* Return the weight that the request's Accept-Encoding headers give to `name`, or -1 if they do not list it. */
static int listed_weight(const fc_http_req *req, fc_slice name)
{
    int weight = -1;
    for (uint32_t i = 0; i < req->head.fields_len; i++)
        if (fc_slice_is_nocase(fc_slice_at(req->base, req->head.fields[i].name), "Accept-Encoding"))
            fc_accept_coding_find(fc_slice_at(req->base, req->head.fields[i].value), name, &weight);
    return weight;
}

/* A client that sends no Accept-Encoding is assumed to support no compression, which is true in practice although
 * RFC 9110 12.5.3 would allow any. */
static bool client_accepts(const fc_http_req *req, fc_slice coding)
{
    if (!coding.n || fc_slice_is_nocase(coding, "identity"))
        return true;
    int weight = listed_weight(req, fc_slice_is_nocase(coding, "x-gzip") ? (fc_slice){"gzip", 4} : coding);
    return (weight < 0 ? listed_weight(req, (fc_slice){"*", 1}) : weight) > 0;
}

bool cached_accepts_coding(const fc_exchange *ex, const char *base, const fc_http1_head *head)
{
    for (uint32_t i = 0; i < head->fields_len; i++) {
        if (!fc_slice_is_nocase(fc_slice_at(base, head->fields[i].name), "Content-Encoding"))
            continue;
        for (fc_slice list = fc_slice_at(base, head->fields[i].value); list.n;)
            if (!client_accepts(ex->req, take_member(&list, ",")))
                return false;
    }
    return true;
}
