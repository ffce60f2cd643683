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


cdef class RevocationCheck:
    """Looks up revocations by their hash. `table` has the Unix time of each revocation, as a double.

    Attributes:
        problem: Why this worker could not load the saved revocations. While it is set, the table may be incomplete.
    """

    cdef SharedCache table
    cdef public dict _saved  # This worker's own RevocationRecords.
    cdef public str problem

    def __init__(self, SharedCache table not None):
        self.table = table
        self._saved = {}

    def covers(self, marks, subjects, issued):
        """Return whether a token is revoked, either directly or because its subject was revoked after it was issued.

        Args:
            marks: The hashes of the token and of its ID, as returned by `tag`.
            subjects: The hashes of the token's subject.
            issued: The token's issue time in Unix seconds, or None if it is unknown.
        """
        cdef fc_cache_stats stats
        fc_cache_stats_get(&self.table.c, &stats)
        if not (stats.stored or self._saved):  # Nothing has ever been revoked.
            return False
        for mark in marks:
            if self.is_revoked(mark, None):
                return True
        for mark in subjects:
            if self.is_revoked(mark, issued):
                return True
        return False

    cdef bint is_revoked(self, bytes mark, issued) except -1:
        """Return whether the table or the file has a revocation of `mark` for a token `issued` at that time."""
        cdef double revoked_at
        # The table stores the time of the revocation as a raw double. A token of unknown age counts as issued before
        # it.
        value = self.table.fetch(slice_of(mark), fc_monotonic_ns())
        if value is not None:
            memcpy(&revoked_at, <const char *><bytes>value, sizeof(revoked_at))
            if issued is None or issued <= revoked_at:
                return True
        line = self._saved.get(mark) if self._saved else None
        if line is None or line.until <= time.time():
            return False
        return issued is None or issued <= line.at
