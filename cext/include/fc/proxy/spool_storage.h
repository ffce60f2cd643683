/* The limits and usage of the memory and temporary files in which one proxy buffers message bodies. */
#ifndef FC_PROXY_SPOOL_STORAGE_H
#define FC_PROXY_SPOOL_STORAGE_H

#include "fc/base/base.h"

#define FC_SPOOL_CLIENTS 1024u

typedef struct fc_spool_stats {
    uint64_t memory_bytes, disk_bytes;
    uint32_t files;
    uint64_t failures; /* Bodies for which a temporary file could not be written or read. */
    int last_errno;    /* The cause of the last failure. EDQUOT refers to total_disk_bytes. */
} fc_spool_stats;

/* The temporary files of one client's uploads, of its responses, or of all responses. */
typedef struct fc_spool_account {
    uint64_t disk_bytes;
    uint32_t files;
} fc_spool_account;

typedef struct fc_spool_storage {
    const char *directory; /* Empty if there is none. Must stay valid until the proxy has stopped. */
    uint64_t memory_bytes; /* A body moves to a file when it exceeds this size. */
    uint64_t response_disk_bytes;
    uint64_t total_memory_bytes, total_disk_bytes;
    fc_spool_stats stats;
    /* Responses share one account, because a limit per client would only make that client block the upstream sooner. */
    fc_spool_account responses;
    /* Indexed by a hash of the client's address. `downloads` divides `responses` by client. */
    fc_spool_account uploads[FC_SPOOL_CLIENTS], downloads[FC_SPOOL_CLIENTS];
    uint64_t file_system_free; /* Free bytes before the latest write. */
} fc_spool_storage;

#endif
