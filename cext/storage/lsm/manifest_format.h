/* On-disk manifest encoding. See docs/storage/manifest.md. */
#pragma once

#include "bytes.h"
#include "fc/storage/manifest.h"

#define MANIFEST_MAGIC "fcman001"
#define MANIFEST_HEADER 24u /* File header size: magic, number, zeros, checksum. */
#define MANIFEST_RECORD 16u /* Record header size. */
#define MANIFEST_ALIGN 8u
#define MANIFEST_CURRENT "CURRENT"
#define MANIFEST_CURRENT_BYTES 64u /* Maximum size of the CURRENT file. */

typedef enum manifest_type { MANIFEST_EDIT = 1, MANIFEST_SEAL = 2 } manifest_type;

typedef struct manifest_head {
    uint32_t length; /* Payload size. */
    uint32_t batch;  /* Distance in bytes from the start of the record's batch (the records that one sync covers). */
    uint8_t type;
} manifest_head;

static inline uint64_t manifest_record_bytes(uint64_t length)
{
    return (MANIFEST_RECORD + length + MANIFEST_ALIGN - 1) & ~(uint64_t)(MANIFEST_ALIGN - 1);
}

void manifest_put_header(char out[MANIFEST_HEADER], uint64_t number);
bool manifest_is_header(const char in[MANIFEST_HEADER], uint64_t number);
/* Return whether `in` is an intact manifest header of a different format version. */
bool manifest_is_other_version(const char in[MANIFEST_HEADER]);
/* Fill in the record header at `out`, including its checksums. The payload must already be at out + MANIFEST_RECORD. */
void manifest_seal(char *out, uint64_t number, uint64_t offset, manifest_head head);
/* Decode and validate the record at `p`, where `n` bytes are available. */
bool manifest_check(const char *p, uint64_t n, uint64_t number, uint64_t offset, manifest_head *head);

/* Write the contents of the CURRENT file, which names the active manifest, to `out`. Returns their length. */
size_t manifest_put_current(char out[MANIFEST_CURRENT_BYTES], uint64_t number);
bool manifest_get_current(fc_slice in, uint64_t *number);
