/* Errors that the gateway generates. The gateway's PROTOCOL.md lists the status, problem type and log code of each. */
#pragma once

enum problem {
    PROBLEM_BAD_REQUEST,
    PROBLEM_NO_ROUTE,
    PROBLEM_METHOD,
    PROBLEM_IP_DENIED,
    PROBLEM_HEADER_TIMEOUT,
    PROBLEM_BODY_TIMEOUT,
    PROBLEM_BODY_TOO_LARGE,
    PROBLEM_URL_TOO_LONG,
    PROBLEM_QUOTA,
    PROBLEM_HEADER_TOO_LARGE,
    PROBLEM_UNKNOWN_CODING,
    PROBLEM_BAD_RESPONSE,
    PROBLEM_UPSTREAM_CLOSED,
    PROBLEM_CONNECT_FAILED,
    PROBLEM_NO_TARGET,
    PROBLEM_BREAKER_OPEN,
    PROBLEM_OVERLOADED,
    PROBLEM_SHED,
    PROBLEM_SPOOL,
    PROBLEM_CONNECT_TIMEOUT,
    PROBLEM_SEND_TIMEOUT,
    PROBLEM_FIRST_BYTE_TIMEOUT,
    PROBLEM_TOTAL_TIMEOUT,
    PROBLEM_NOT_CACHED,
    PROBLEM_VERSION,
    PROBLEM_LOOP,
    PROBLEM_NO_FILE,
    PROBLEM_FILE_DENIED,
    PROBLEM_FILE_ERROR,
    PROBLEM_PRECONDITION,
    PROBLEM_RANGE,
    PROBLEM_HOOK,
    PROBLEM_REDIRECT_LOOP,
    PROBLEM_BAD_REDIRECT,
    PROBLEM_FILE_LINK,
    PROBLEM_AUTH, /* First of the authentication errors, one per fc_auth_reason. */
};

/* Return the PROBLEM_* error code for an HTTP error status, or PROBLEM_BAD_REQUEST if the status has none. */
enum problem problem_for_status(int status);
uint16_t problem_status(enum problem problem);
const char *problem_log_code(enum problem problem);
