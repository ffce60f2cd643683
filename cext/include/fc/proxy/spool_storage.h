/* The limits and usage of the memory and temporary files in which one proxy buffers message bodies. */
#pragma once

#include "fc/base/budget.h"

typedef struct fc_spool_storage {
    const char *directory; /* Empty if there is none. Must stay valid until the proxy has stopped. */
    uint64_t disk_bytes_max;
    uint64_t disk_bytes; /* Bytes in files. disk.used also counts what admitted uploads have yet to send. */
    uint64_t failures;   /* Bodies for which a temporary file could not be written or read. */
    int last_errno;      /* The cause of the last failure. EDQUOT refers to disk_bytes_max. */
    fc_budget disk, files;
    uint32_t unread[FC_BUDGET_ACCOUNTS]; /* Each client's responses that have a file. */
} fc_spool_storage;
