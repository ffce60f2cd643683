# The static files of a route, and their conversion to C structs.

@dataclass(frozen=True)
class StaticFiles:
    """The files that a route serves. Exactly one of `directory` and `file` must be set.

    Attributes:
        prefix: The decoded path prefix to remove before looking in `directory`.
        index: The file name for paths that end with a slash.
        fallback: The path in `directory` to serve in place of a missing file.
        types: (extension, Content-Type) pairs. Extensions are in lower case and have no dot.
        precompressed: Serve NAME.br or NAME.gz in place of NAME if the client accepts it.
        dotfiles: Serve names that start with a dot. `.well-known` is always served.
    """

    directory: str = ""
    file: str = ""
    prefix: bytes = b""
    index: str = ""
    fallback: str = ""
    cache_control: str = ""
    types: tuple[tuple[str, str], ...] = ()
    precompressed: bool = False
    dotfiles: bool = False


cdef const fc_static_files *_static_files(_Policies memory, object spec) except NULL:
    cdef fc_static_files *files = <fc_static_files *>memory.allocate(sizeof(fc_static_files))
    if bool(spec.directory) == bool(spec.file):
        raise ValueError("exactly one of StaticFiles.directory and StaticFiles.file must be set")
    files.directory = memory.slice(spec.directory)
    files.file = memory.slice(spec.file)
    files.prefix = memory.bytes_of(b"".join([b"/" + segment for segment in spec.prefix.split(b"/") if segment]))
    files.index = memory.slice(spec.index)
    files.fallback = memory.slice(spec.fallback.lstrip("/"))
    files.cache_control = _static_header(memory, spec.cache_control)
    files.types = _media_types(memory, spec.types)
    files.types_len = len(spec.types)
    files.precompressed = spec.precompressed
    files.dotfiles = spec.dotfiles
    return files


cdef const fc_media_type *_media_types(_Policies memory, tuple pairs) except NULL:
    cdef fc_media_type *types
    if pairs not in memory.media_types:
        types = <fc_media_type *>memory.allocate(len(pairs) * sizeof(fc_media_type))
        for i, (extension, media_type) in enumerate(sorted(pairs)):
            types[i].extension = memory.slice(extension)
            types[i].type = _static_header(memory, media_type)
        memory.media_types[pairs] = <size_t>types
    return <const fc_media_type *><size_t>memory.media_types[pairs]


cdef fc_slice _static_header(_Policies memory, str value):
    if len(value.encode()) > FC_STATIC_VALUE_MAX:
        raise ValueError(f"header value {value!r} must have at most {FC_STATIC_VALUE_MAX} bytes")
    return memory.slice(value)
