"""Request path normalization (cext/proxy/router/path.c)."""

def normalise(path: bytes, *, merge_slashes: bool = False, refuse_encoded_slash: bool = False) -> bytes:
    """Normalize the percent-encoding of a path and then remove its dot segments (RFC 3986, section 6.2.2).

    Args:
        merge_slashes: Replace repeated slashes with one.
        refuse_encoded_slash: Reject %2F and %5C. By default they are kept, and are never treated as separators.

    Returns:
        The normalized path, which is `path` itself if nothing changed.

    Raises:
        ValueError: The path has an invalid escape or a NUL, or does not begin with "/". The message has the offset.
    """
