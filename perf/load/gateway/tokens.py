"""JSON Web Tokens for the benchmarks, and the settings with which the gateway and HAProxy verify them."""

import secrets
import sys

import jwt
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from perf.support.loadlib import ROOT

ISSUER = "https://issuer.example"
AUDIENCE = "api"
# Unix times in 2023 and 2036.
ISSUED = 1_700_000_000
EXPIRY = 2_100_000_000
CACHE = ROOT / "build/benchmark-tokens"


class Tokens:
    """One valid token for each user. They are kept in build/, because 200,000 RSA signatures take minutes."""

    def __init__(self, algorithm: str, users: int) -> None:
        self.algorithm = algorithm
        self.file = CACHE / f"{algorithm}-{users}.tokens"
        """The tokens, one per line."""
        self.key_file = self.file.with_suffix(".key")
        if not self.file.exists():
            self._sign(users)

    def _sign(self, users: int) -> None:
        print(f"signing {users:,} {self.algorithm} tokens", file=sys.stderr)
        CACHE.mkdir(parents=True, exist_ok=True)
        key: str | rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey
        if self.algorithm == "HS256":
            key = secrets.token_hex(32)
            self.key_file.write_text(key)
        else:
            is_rsa = self.algorithm == "RS256"
            key = rsa.generate_private_key(65537, 2048) if is_rsa else ec.generate_private_key(ec.SECP256R1())
            layout = serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
            self.key_file.write_bytes(key.public_key().public_bytes(*layout))
        common = {"iss": ISSUER, "aud": AUDIENCE, "iat": ISSUED, "exp": EXPIRY, "scope": "read write"}
        claims = ({**common, "sub": f"user-{user:06}", "jti": secrets.token_hex(8)} for user in range(users))
        signing_key = jwt.Key.load(key, self.algorithm)
        self.file.write_text("".join(f"{jwt.encode(each, signing_key)}\n" for each in claims))

    def gateway_settings(self, more: str = "") -> str:
        """Return the `auth` section, whose provider is named "issuer". `more` has further keys after a comma."""
        key = f"{{alg: {self.algorithm}, key: '${{file:{self.key_file}}}'}}"
        policy = f"{{issuer: '{ISSUER}', audience: {AUDIENCE}, keys: [{key}]}}"
        return f"auth: {{providers: {{issuer: {{jwt: {policy}}}}}{more}}}"

    def haproxy_rules(self) -> str:
        """Return frontend rules that check the signature, `iss`, `aud` and `exp`. They leave the token in txn.token."""
        key = self.key_file.read_text() if self.algorithm == "HS256" else self.key_file
        refuse = "http-request deny deny_status 401 unless"
        claim = "var(txn.token),jwt_payload_query"
        return f"""\
    http-request set-var(txn.token) http_auth_bearer
    {refuse} {{ var(txn.token),jwt_verify("{self.algorithm}","{key}") -m int 1 }}
    {refuse} {{ {claim}('$.iss') -m str {ISSUER} }}
    {refuse} {{ {claim}('$.aud') -m str {AUDIENCE} }}
    http-request set-var(txn.now) date
    {refuse} {{ {claim}('$.exp','int'),sub(txn.now) -m int gt 0 }}
"""

    def random_user_script(self) -> str:
        """Return the Lua definition of `token()`, which chooses a valid token at random."""
        return f"""\
local tokens = {{}}
for line in io.lines("{self.file}") do tokens[#tokens + 1] = line end
local function token() return tokens[math.random(#tokens)] end
"""

    def forger_script(self) -> str:
        """Return the Lua definition of `token()`, which puts random digits into the middle of a valid signature."""
        with self.file.open() as file:
            valid = file.readline().strip()
        forged = f'string.format("{valid[:-30]}%09d%09d{valid[-12:]}", math.random(1e9) - 1, math.random(1e9) - 1)'
        return f"local function token() return {forged} end\n"
