/* Per-route header and query transforms, CORS policies and direct responses.
 *
 * These structures are built from the configuration, are immutable, and live as long as their route table. An unused
 * feature costs one NULL check.
 *
 * A transform cannot be used to inject header lines. Constant text is validated at configuration time, and inserted
 * values come from parsed request lines and headers, which contain no CR, LF or NUL. */
#pragma once

#include "fc/base/base.h"

/* --- values ------------------------------------------------------------------------------------------------------- */

typedef enum fc_value_kind {
    FC_VALUE_LITERAL,
    FC_VALUE_PARAM, /* A path parameter from the route's template or regex. Not available in response transforms. */
    FC_VALUE_CLIENT_IP,
    FC_VALUE_REQUEST_ID,
    FC_VALUE_SCHEME,
    FC_VALUE_HOST, /* The requested host, including the port. */
    FC_VALUE_METHOD,
    FC_VALUE_PATH,       /* The path as the client sent it. */
    FC_VALUE_QUERY,      /* The query string without '?'. */
    FC_VALUE_QUERY_TAIL, /* The query string with '?', or empty if there is none. */
    FC_VALUE_PARAMETER,  /* The value of a query parameter, still percent-encoded. */
    FC_VALUE_FIELD,      /* A request header. */
    FC_VALUE_COOKIE,
    FC_VALUE_USER, /* The authenticated user's ID (the subject of the credential). */
    /* The value of a token claim that is forwarded to the upstream in a header. fc_value_part.text names that
     * header. */
    FC_VALUE_CLAIM,
    FC_VALUE_ENDPOINT, /* The address of the upstream endpoint. Available only in response transforms. */
    FC_VALUE_STATUS,   /* The response's status code. Available only in response transforms. */
} fc_value_kind;

typedef struct fc_value_part {
    fc_value_kind kind;
    fc_slice text; /* The text of a literal part, or the name of the request value (such as a header) to insert. */
} fc_value_part;

typedef struct fc_value {
    const fc_value_part *parts;
    uint32_t parts_len;
} fc_value;

/* --- edits -------------------------------------------------------------------------------------------------------- */

#define FC_EDITS_MAX 64u

typedef enum fc_edit_kind {
    FC_EDIT_REMOVE,
    FC_EDIT_RENAME,  /* Rename the header or query parameter. fc_edit.value holds the new name, as constant text. */
    FC_EDIT_SET,     /* Replace all existing values. A header whose value expands to nothing is omitted. */
    FC_EDIT_ADD,     /* Add the header or query parameter, keeping any others with the same name. */
    FC_EDIT_DEFAULT, /* Add the header or query parameter only if the message has none with that name. */
} fc_edit_kind;

typedef struct fc_edit {
    fc_edit_kind kind;
    fc_slice name;
    fc_value value;
    bool secure_only; /* Apply only over TLS, as for Strict-Transport-Security. */
} fc_edit;

/* The part of an HTTP message that a list of transforms modifies. Each part has its own rule for matching names. */
typedef enum fc_edit_target {
    FC_EDIT_REQUEST_HEADERS,  /* Names match regardless of case and kind of punctuation, so X-User equals x_user. */
    FC_EDIT_RESPONSE_HEADERS, /* Names are compared case-insensitively. */
    FC_EDIT_QUERY,            /* Query parameter names are compared after URL decoding. */
} fc_edit_target;

/* A list of header or query transforms. REMOVE and RENAME run first, so they affect only what was received. SET, ADD
 * and DEFAULT run on the result. */
typedef struct fc_edits {
    const fc_edit *edits;
    uint32_t len; /* Number of transforms; at most FC_EDITS_MAX. */
    fc_edit_target target;
} fc_edits;

/* A change to one attribute of the cookies that an upstream sets. */
typedef struct fc_cookie_edit {
    fc_slice cookie;    /* A name, or a prefix that ends with '*'. */
    fc_slice attribute; /* Such as "SameSite". */
    fc_slice text;      /* Such as "SameSite=Lax", or empty to remove the attribute. */
} fc_cookie_edit;

/* --- CORS (the Fetch standard, 3.2) ------------------------------------------------------------------------------- */

typedef struct fc_origin {
    fc_slice text;  /* An origin such as "https://example.com", or the part of a pattern before '*'. */
    fc_slice after; /* For a wildcard origin, the text after the '*'. The '*' matches one or more DNS labels. */
    bool pattern;
} fc_origin;

typedef struct fc_cors {
    const fc_origin *origins;
    uint32_t origins_len;
    bool any; /* Allow every origin. Responses use "*" unless `credentials` is set. */
    bool credentials;
    fc_slice methods; /* Allowed methods, as in "GET, POST". If empty, the requested method is echoed. */
    fc_slice headers; /* Allowed request headers. If empty, the requested headers are echoed. */
    fc_slice expose;  /* Value of Access-Control-Expose-Headers, or empty to omit it. */
    uint32_t max_age_s;
} fc_cors;

/* Return whether the policy allows `origin`. The comparison is case-sensitive, because browsers send origins in
 * canonical form. */
bool fc_cors_allows(const fc_cors *cors, fc_slice origin);

/* --- direct responses --------------------------------------------------------------------------------------------- */

typedef struct fc_direct_response {
    uint16_t status;
    fc_slice type; /* Content-Type, or empty to omit it. */
    fc_slice body;
    /* Template for the Location header of a redirect. If the template is empty, the header is omitted. */
    fc_value location;
} fc_direct_response;
