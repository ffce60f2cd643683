"""The password hashes of htpasswd files, and the helper process that verifies them.

A thread would not protect the event loop, because apr1 and SHA-crypt hold the GIL.
"""

import json
import os
import signal
import sys

from passlib.context import CryptContext

NICE = 5  # Gives the process about a quarter of a contended CPU.
BCRYPT_PASSWORD_BYTES = 72  # htpasswd and nginx ignore the rest of a longer password.
# The supported schemes, each with its highest accepted cost. A hash at that limit takes several seconds.
ROUNDS_MAX = {
    "bcrypt": 17,
    "sha256_crypt": 5_000_000,
    "sha512_crypt": 5_000_000,
    "apr_md5_crypt": 0,
    "md5_crypt": 0,
    "ldap_sha1": 0,
    "ldap_salted_sha1": 0,
}
_SCHEMES = CryptContext(list(ROUNDS_MAX))


def cost_class(hashed: str) -> str:
    """Return a name that is equal for hashes that take equally long. Raises ValueError for an unsupported hash."""
    try:
        parsed = _SCHEMES.identify(hashed, resolve=True, required=True).from_string(hashed)
    except ValueError, TypeError:
        parsed = None
    if parsed is None or not parsed.checksum:
        raise ValueError(
            "the hash must be a complete bcrypt, apr1, MD5-crypt, SHA-crypt or SHA-1 hash; create it with `htpasswd -B`"
        )
    rounds = getattr(parsed, "rounds", 0)
    if rounds > ROUNDS_MAX[parsed.name]:
        raise ValueError(f"the cost of a {parsed.name} hash must be at most {ROUNDS_MAX[parsed.name]}, not {rounds}")
    return f"{parsed.name} {rounds}"


def _matches(password: bytes, hashed: str) -> bool:
    is_bcrypt = hashed.startswith("$2")
    if is_bcrypt:
        password = password[:BCRYPT_PASSWORD_BYTES]
    return bool(_SCHEMES.verify(password, hashed))


def main() -> None:
    """Read lines of [password in hex, hash or null, decoy hashes], and print whether the password matches the hash."""
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Exit without a traceback if the worker has been killed.
    os.nice(NICE)
    for encoded, hashed, decoys in map(json.loads, sys.stdin):
        password = bytes.fromhex(encoded)
        is_correct = hashed is not None and _matches(password, hashed)
        if not is_correct:
            # The decoys make every rejection take equally long, whether or not the user exists.
            for decoy in decoys:
                _matches(password, decoy)
        print(json.dumps(is_correct), flush=True)


if __name__ == "__main__":
    main()
