/* Fuzzes the hash ring and CRCs. Lookups must match a linear scan regardless of node order, and checksums must not
 * depend on the implementation or on how the input is split. */
#include <stdlib.h>
#include <string.h>

#include "fc/base/crc16.h"
#include "fc/base/crc32c.h"
#include "fc/ds/ring.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define NODES 12u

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

static void check_lookup(const fc_ring *ring, const uint32_t *number, const fc_ring *other, uint64_t position)
{
    uint32_t count = fc_ring_points(ring), node = FC_RING_NONE, i = 0, out[NODES + 1], n;
    while (i < count && fc_ring_point(ring, i, &node) < position)
        i++;
    if (count > 0)
        fc_ring_point(ring, i % count, &node);
    require(fc_ring_find(ring, position, NULL) == node);
    n = fc_ring_find_n(ring, position, out, NODES + 1);
    require(n <= NODES && (n == 0) == (count == 0) && (n == 0 || out[0] == node));
    for (uint32_t a = 0; a < n; a++)
        for (uint32_t b = 0; b < a; b++)
            require(out[a] != out[b]);
    require(count == 0 || number[fc_ring_find(other, position, NULL)] == node);
}

/* Byte 0 selects the placement and points, and byte 1 the node count. Each node is a length, a weight and a name. The
 * remaining bytes are keys. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 2 || size > 4096)
        return 0;
    fc_ring_options options = {.placement = data[0] & 1 ? FC_RING_KETAMA : FC_RING_SIPHASH, .points = 1 + data[0] / 8};
    fc_ring_node nodes[NODES], reversed[NODES];
    uint32_t n = data[1] % (NODES + 1), count = 0, number[NODES];
    size_t at = 2;
    while (count < n && at + 2 <= size && at + 2 + data[at] % 32 <= size) {
        nodes[count++] = (fc_ring_node){{(const char *)data + at + 2, data[at] % 32}, data[at + 1]};
        at += 2 + data[at] % 32;
    }
    for (uint32_t i = 0; i < count; i++) {
        reversed[i] = nodes[count - 1 - i];
        number[i] = count - 1 - i;
    }
    size_t left = size - at;
    char *key = malloc(left + 1);
    memcpy(key, data + at, left);
    check_checksums(key, left, left / 3);
    fc_ring *ring = fc_ring_new(&options, nodes, count), *other = fc_ring_new(&options, reversed, count);
    require((ring == NULL) == (other == NULL));
    if (ring != NULL) {
        for (size_t from = 0; from <= left; from += 5)
            check_lookup(ring, number, other, fc_ring_position(ring, key + from, left - from));
        check_lookup(ring, number, other, 0);
        check_lookup(ring, number, other, UINT64_MAX);
    }
    fc_ring_free(ring);
    fc_ring_free(other);
    free(key);
    return 0;
}
