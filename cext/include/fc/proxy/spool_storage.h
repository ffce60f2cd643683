/* The limits and usage of the memory and temporary files in which one proxy buffers message bodies. */
#ifndef FC_PROXY_SPOOL_STORAGE_H
#define FC_PROXY_SPOOL_STORAGE_H

#include "fc/base/base.h"

typedef struct fc_spool_stats {
    uint64_t memory_bytes, disk_bytes;
    uint32_t files;
    uint64_t failures; /* Bodies for which a temporary file could not be written or read. */
    int last_errno;    /* The cause of the last failure. EDQUOT refers to total_disk_bytes. */
} fc_spool_stats;

/* The temporary files of one client's uploads, or of all responses. */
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
    fc_spool_account uploads[1024]; /* Indexed by a hash of the client's address. */
} fc_spool_storage;

#endif
