/* Mutual challenge-response authentication of peers with a shared secret.
 *
 *     initiator: hello      responder: hello      each with a random nonce
 *     initiator: proof      responder: proof      HMAC-SHA256 over the sender's role and both hellos
 *
 * The initiator sends its proof first, so an unauthenticated client gets nothing to run a dictionary attack on. A proof
 * is bound to the node IDs, roles and nonces, which prevents replay and reflection.
 *
 * Each hello contains its sender's cluster ID, so the proofs authenticate both IDs. */
#include <errno.h>
#include <openssl/crypto.h>
#include <openssl/evp.h>
#include <openssl/hmac.h>
#include <string.h>
#include <sys/random.h>

#include "fc/base/varint.h"
#include "internal.h"

[[gnu::nonstring]] static const char MAGIC[8] = "fcraft3\n";

int raft_hello_write(char hello[HELLO], uint64_t from, uint64_t to, const char cluster_id[FC_RAFT_CLUSTER_ID])
{
    memcpy(hello, MAGIC, sizeof MAGIC);
    fc_put64(hello + 8, from);
    fc_put64(hello + 16, to);
    memcpy(hello + 24 + NONCE, cluster_id, FC_RAFT_CLUSTER_ID);
    return getrandom(hello + 24, NONCE, 0) == NONCE ? 0 : -EIO;
}

bool raft_hello_read(const char hello[HELLO], uint64_t *from, uint64_t *to)
{
    *from = fc_get64(hello + 8);
    *to = fc_get64(hello + 16);
    return memcmp(hello, MAGIC, sizeof MAGIC) == 0 && *from;
}

bool raft_proof_write(const handshake *s, const char *secret, bool initiator, char proof[PROOF])
{
    unsigned char text[1 + 2 * HELLO] = {initiator ? 'c' : 'a'};
    memcpy(text + 1, s->initiator, HELLO);
    memcpy(text + 1 + HELLO, s->responder, HELLO);
    unsigned n = 0;
    return HMAC(EVP_sha256(), secret, (int)strlen(secret), text, sizeof text, (unsigned char *)proof, &n) && n == PROOF;
}

bool raft_proof_verify(const handshake *s, const char *secret, bool initiator, const char proof[PROOF])
{
    char expected[PROOF];
    return raft_proof_write(s, secret, initiator, expected) && CRYPTO_memcmp(expected, proof, PROOF) == 0;
}
