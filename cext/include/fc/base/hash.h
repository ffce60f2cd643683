/* Keyed hash functions for untrusted input.
 *
 * fc_hash is SipHash-1-3 (Aumasson and Bernstein, "SipHash: a fast short-input PRF"), as in CPython, Rust and Ruby. An
 * attacker cannot construct collisions without the key. Hashes such as wyhash are about twice as fast on short input,
 * but have been broken by chosen input, and would save only 20 ns on the 50 bytes that a request hashes.
 *
 * All functions are thread-safe, and results do not depend on the host's byte order. */
#pragma once

#include "fc/base/base.h"

typedef struct fc_hash_key {
    uint64_t k0, k1;
} fc_hash_key;

/* Compute the 64-bit SipHash-1-3 of p[0..n). */
uint64_t fc_hash(const fc_hash_key *key, const void *p, size_t n);

/* Compute 128-bit SipHash-2-4. Use it where a single forged collision would be a security breach. */
void fc_hash128(const fc_hash_key *key, const void *p, size_t n, uint64_t out[2]);

/* Mix the bits of an existing hash with the bijective splitmix64 finalizer (Steele et al. 2014). */
static inline uint64_t fc_hash_mix(uint64_t x)
{
    x ^= x >> 30;
    x *= 0xBF58476D1CE4E5B9ull;
    x ^= x >> 27;
    x *= 0x94D049BB133111EBull;
    return x ^ (x >> 31);
}

/* Return the next value of a splitmix64 generator. Not cryptographically secure. */
static inline uint64_t fc_hash_next(uint64_t *state) { return fc_hash_mix(*state += 0x9E3779B97F4A7C15ull); }
