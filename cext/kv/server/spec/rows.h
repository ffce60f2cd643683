/* Abbreviations for the tables of command specifications. */
#ifndef FC_KV_SERVER_SPEC_ROWS_H
#define FC_KV_SERVER_SPEC_ROWS_H

#include "spec.h"

#define GROWS (SPEC_WRITE | SPEC_DENYOOM)
#define ADMIN (SPEC_ADMIN | SPEC_NOSCRIPT)
#define ANY_STATE (SPEC_LOADING | SPEC_STALE)

#define INSPECTS KEY_RO /* Reads only metadata, such as the length. */
#define READS (KEY_RO | KEY_ACCESS)
#define UPDATES (KEY_RW | KEY_UPDATE)
#define INSERTS (KEY_RW | KEY_INSERT)
#define DELETES (KEY_RW | KEY_DELETE)
#define POPS (DELETES | KEY_ACCESS)
#define OVERWRITES (KEY_OW | KEY_UPDATE)

/* Command tips. The policies tell a cluster client to which nodes it sends a command, and how it combines the
 * replies. */
#define REQUEST(policy) "request_policy:" policy " "
#define RESPONSE(policy) "response_policy:" policy " "
#define VARIES "nondeterministic_output "
#define UNORDERED "nondeterministic_output_order "

#endif
