"""Reads JWT verification keys from secrets, PEM and JWK Sets, and binds each to one algorithm."""

from collections.abc import Collection
from typing import Any, Literal, get_args

from fastcore._internal.jwt import KID_MAX, CredentialError, Key, base64url, json_object

Algorithm = Literal[
    "HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"
]
ALGORITHMS: tuple[str, ...] = get_args(Algorithm)

RSA_BITS_MIN = 2048  # Minimum RSA key size, as RFC 7518, section 3.3, requires.
SET_KEYS_MAX = 64

CURVES = {"ES256": "secp256r1", "ES384": "secp384r1", "ES512": "secp521r1"}
PUBLIC = tuple(name for name in ALGORITHMS if not name.startswith("HS"))


def from_secret(secret: bytes, alg: str, kid: str | None = None, may_be_short: bool = False) -> Key:
    """Return an HMAC key.

    Raises:
        ValueError: The secret is shorter than the hash (RFC 7518, section 3.2), or is a PEM or SSH key.
    """
    # The name ends with the size of the hash, as in HS256.
    bits = int(alg[2:])
    # Even `may_be_short` does not allow an empty secret.
    if len(secret) * 8 < bits and not (may_be_short and secret):
        raise ValueError(f"a secret for {alg} must have at least {bits // 8} bytes; this one has {len(secret)}")
    if b"-----BEGIN " in secret or secret.startswith((b"ssh-", b"ecdsa-sha2-")):
        raise ValueError(f"{alg} requires a shared secret, not a PEM or SSH key")
    return Key(alg, kid, secret)


def from_pem(pem: bytes, alg: str, kid: str | None = None) -> Key:
    """Return the key in a PEM public key or certificate. Raises ValueError if it is invalid or unsuitable for `alg`."""
    from cryptography import x509
    from cryptography.hazmat.primitives import serialization

    if b"PRIVATE KEY" in pem:
        raise ValueError("this is a private key; verification requires the public key")
    try:
        if b"BEGIN CERTIFICATE" in pem:
            public: Any = x509.load_pem_x509_certificate(pem).public_key()
        else:
            public = serialization.load_pem_public_key(pem)
    except Exception as error:
        raise ValueError(f"not a valid PEM public key ({error})") from None
    return from_public(public, alg, kid)


def from_public(public: Any, alg: str, kid: str | None = None) -> Key:
    """Wrap a public key object from `cryptography`. Raises ValueError if it is unsuitable for `alg`."""
    from cryptography.hazmat.primitives import serialization

    if alg not in supported_algorithms(public):
        raise ValueError(f"this key cannot be used with {alg}; the algorithm must match the key's type and curve")
    der = public.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return Key(alg, kid, der)


def supported_algorithms(public: Any) -> tuple[str, ...]:
    """Return the algorithms that a public key supports. Raises ValueError if it is an RSA key that is too short."""
    from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa

    if isinstance(public, rsa.RSAPublicKey):
        if public.key_size < RSA_BITS_MIN:
            raise ValueError(f"an RSA key must have at least {RSA_BITS_MIN} bits; this one has {public.key_size}")
        return tuple(name for name in PUBLIC if name[:2] in ("RS", "PS"))
    if isinstance(public, ec.EllipticCurvePublicKey):
        return tuple(name for name, curve in CURVES.items() if curve == public.curve.name)
    if isinstance(public, ed25519.Ed25519PublicKey | ed448.Ed448PublicKey):
        return ("EdDSA",)
    return ()


def parse_set(data: bytes, allowed: Collection[str] = ()) -> tuple[list[Key], list[str]]:
    """Parse a JWK Set. Symmetric (`oct`) keys are skipped, because any reader of the set could sign with them.

    Args:
        allowed: The accepted algorithms. Empty means all public-key algorithms.

    Returns:
        The usable keys, and a message for each skipped key.

    Raises:
        ValueError: `data` is not a JWK Set, or has too many keys.
    """
    try:
        document = json_object(data)
    except CredentialError:
        raise ValueError("invalid JWK Set: it must be a JSON object without duplicate members") from None
    entries = document.get("keys")
    if not isinstance(entries, list):
        raise ValueError("invalid JWK Set: `keys` is missing")
    if len(entries) > SET_KEYS_MAX:
        raise ValueError(f"the JWK Set has {len(entries)} keys; at most {SET_KEYS_MAX} are allowed")
    keys = []
    skipped = []
    for index, raw in enumerate(entries):
        try:
            keys.append(_from_jwk(raw, tuple(allowed) or PUBLIC))
        except (ValueError, CredentialError) as error:
            skipped.append(f"keys[{index}]: {error}")
    return keys, skipped


def _from_jwk(raw: Any, allowed: tuple[str, ...]) -> Key:
    """Return the verification key for one entry of a JWK Set (RFC 7517). Raises ValueError if it is unusable."""
    if not isinstance(raw, dict):
        raise ValueError("a JWK must be a JSON object")
    kid = raw.get("kid")
    kty = raw.get("kty")
    alg = raw.get("alg")
    if not isinstance(kid, str | None) or len(kid or "") > KID_MAX:
        raise ValueError(f"the key ID (`kid`) must be a string of at most {KID_MAX} characters")
    operations = raw.get("key_ops", ["verify"])
    if not isinstance(operations, list):
        operations = [operations]
    if raw.get("use", "sig") != "sig" or "verify" not in operations:
        raise ValueError("the key is not for signatures, according to its `use` or `key_ops`")
    if alg is not None and alg not in allowed:
        raise ValueError(f"algorithm {alg!r} is not accepted: a key in a JWK Set must use one of {', '.join(allowed)}")
    if kty == "oct":
        raise ValueError("a JWK Set must not contain a secret key (kty oct)")
    # "d" is the private part of RSA, EC and OKP keys.
    if "d" in raw:
        raise ValueError("a JWK Set must not contain a private key")
    try:
        public = _parse_public_key(raw)
    except Exception as error:
        raise ValueError(f"invalid {kty} key ({error})") from None
    usable = [name for name in supported_algorithms(public) if name in allowed]
    if alg is None:  # An RSA key fits several algorithms, of which RS256 is the usual one.
        if "RS256" in usable:
            alg = "RS256"
        elif len(usable) == 1:
            alg = usable[0]
    if alg not in usable:
        raise ValueError(
            "cannot choose a signature algorithm for the key: `alg` must name an algorithm that fits the key's type "
            f"and curve, and is among the allowed algorithms ({', '.join(sorted(allowed))})"
        )
    return from_public(public, alg, kid)


def _parse_public_key(raw: dict[str, Any]) -> Any:
    """Build a public key from a JWK (RFC 7518, section 6; RFC 8037, section 2). `cryptography` validates EC points."""
    from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa

    def data(name: str) -> bytes:
        return base64url(raw[name].encode("ascii"))

    def number(name: str, size: int | None = None) -> int:
        value = data(name)
        if size is not None and len(value) != size:
            raise ValueError(f"the key parameter {name} has {len(value)} bytes, but must have {size}")
        return int.from_bytes(value, "big")

    match raw.get("kty"), raw.get("crv"):
        case "RSA", None:
            return rsa.RSAPublicNumbers(number("e"), number("n")).public_key()
        case "EC", ("P-256" | "P-384" | "P-521") as name:
            curve = {"P-256": ec.SECP256R1(), "P-384": ec.SECP384R1(), "P-521": ec.SECP521R1()}[name]
            size = (curve.key_size + 7) // 8
            return ec.EllipticCurvePublicNumbers(number("x", size), number("y", size), curve).public_key()
        case "OKP", "Ed25519":
            return ed25519.Ed25519PublicKey.from_public_bytes(data("x"))
        case "OKP", "Ed448":
            return ed448.Ed448PublicKey.from_public_bytes(data("x"))
    raise ValueError("unsupported key type or curve; the key must be RSA, P-256, P-384, P-521, Ed25519 or Ed448")
