/* Fuzzes the CRCs and hash slots. A checksum must not depend on the implementation or on how the input is split. */
#include <stdlib.h>
#include <string.h>

#include "fc/base/crc16.h"
#include "fc/base/crc32c.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void require(bool condition)
{
    if (!condition)
        abort();
}

static void check_checksums(const char *p, size_t n, size_t split)
{
    uint32_t crc = fc_crc32c(0, p, n);
    require(crc == fc_crc32c_portable(0, p, n) &&
            crc == fc_crc32c(fc_crc32c_portable(0, p, split), p + split, n - split));
    require(fc_crc32c_unmask(fc_crc32c_mask(crc)) == crc);
    fc_slice tag = fc_crc16_tag(p, n);
    require(tag.p >= p && tag.p + tag.n <= p + n && fc_crc16_slot(p, n) < FC_CRC16_SLOTS);
    if (tag.n != n) /* A hash tag must be non-empty and end at the first closing brace. */
        require(tag.n > 0 && tag.p[-1] == '{' && tag.p[tag.n] == '}' && memchr(tag.p, '}', tag.n) == NULL);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    check_checksums((const char *)data, size, size / 3);
    return 0;
}
