/* Two nodes prove to each other that they have the secret, without saying it.
 *
 *     caller: hello            called: hello            each with a fresh number
 *     caller: proof            called: proof            HMAC-SHA256 over who proves, and both hellos
 *
 * The caller proves first: who merely knocks at our port learns nothing that he could try secrets on. A proof holds for
 * these two nodes, in these roles, and for these numbers, so none can be used again or be sent back.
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

static const char MAGIC[8] = "fcraft2\n";

int hello_write(char hello[HELLO], uint64_t from, uint64_t to, const char cluster_id[FC_RAFT_CLUSTER_ID])
{
    memcpy(hello, MAGIC, sizeof MAGIC);
    fc_put64(hello + 8, from);
    fc_put64(hello + 16, to);
    memcpy(hello + 24 + NONCE, cluster_id, FC_RAFT_CLUSTER_ID);
    return getrandom(hello + 24, NONCE, 0) == NONCE ? 0 : -EIO;
}

bool hello_read(const char hello[HELLO], uint64_t *from, uint64_t *to)
{
    *from = fc_get64(hello + 8);
    *to = fc_get64(hello + 16);
    return memcmp(hello, MAGIC, sizeof MAGIC) == 0 && *from;
}

bool proof_write(const handshake *s, const char *secret, bool caller, char proof[PROOF])
{
    unsigned char text[1 + 2 * HELLO] = {caller ? 'c' : 'a'};
    memcpy(text + 1, s->caller, HELLO);
    memcpy(text + 1 + HELLO, s->called, HELLO);
    unsigned n = 0;
    return HMAC(EVP_sha256(), secret, (int)strlen(secret), text, sizeof text, (unsigned char *)proof, &n) && n == PROOF;
}

bool proof_holds(const handshake *s, const char *secret, bool caller, const char proof[PROOF])
{
    char right[PROOF];
    return proof_write(s, secret, caller, right) && CRYPTO_memcmp(right, proof, PROOF) == 0;
}
