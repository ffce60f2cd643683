# The side of revocations.py that runs for every verified credential.

ALL_PROVIDERS = ""  # Pass this to `tag` as the provider name for a revocation that applies to every provider.


cpdef bytes tag(str kind, str provider, value):
    """Return the hash that identifies a token, token ID or subject for revocation.

    Cached auth results are tagged with these hashes, so that revoking an item can purge the results that depend on it.

    `kind` says what `value` is: "token" for a token, "jti" for a token ID, or "sub" for a subject.
    """
    cdef bytes data = PyUnicode_AsEncodedString(value, "utf-8", "surrogatepass") if isinstance(value, str) else value
    cdef Py_ssize_t n
    cdef const char *name = PyUnicode_AsUTF8AndSize(provider, &n)
    # The result is `kind`, followed by the 32 bytes of SHA-256(provider, NUL, value).
    mark = PyBytes_FromStringAndSize(NULL, len(kind) + 32)
    memcpy(PyBytes_AS_STRING(mark), PyUnicode_AsUTF8(kind), len(kind))
    sha256(fc_slice(name, n + 1), slice_of(data), PyBytes_AS_STRING(mark) + len(kind))  # A NUL ends the name.
    return mark


cpdef bytes token_tag(bytes credential):
    """Return the hash under which a token or API key is revoked. It is the same for all auth providers.

    A JWT is hashed without its signature. Anyone can derive a second valid ECDSA signature from the first, and could
    otherwise use it to bypass the revocation.
    """
    if credential.count(b".") == 2:
        credential = credential[:credential.rfind(b".")]
    return tag("token", ALL_PROVIDERS, credential)
