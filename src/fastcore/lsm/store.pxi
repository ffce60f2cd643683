# The Store class: opening and closing, keyspace management and checkpoints.

cdef extern from "fc/storage/codec.h" nogil:
    ctypedef struct fc_codecs:
        pass
    void fc_codecs_open(fc_codecs *c)
    void fc_codecs_close(fc_codecs *c)
    bint fc_codecs_have(const fc_codecs *c, fc_codec codec)

cdef dict CODECS = {None: FC_CODEC_NONE, "lz4": FC_CODEC_LZ4, "zstd": FC_CODEC_ZSTD}
CODEC_NAMES = ", ".join(repr(name) for name in CODECS)
KEYSPACE_OPTIONS = ("memtable_bytes", "memtables_max", "table_bytes", "level0_tables", "level_bytes", "level_factor",
                    "block_bytes", "restart_interval", "filter_bits", "compression")
# A lookup that misses the cache copies and checksums a whole block, so small blocks are faster. Compressed tables keep
# the engine's default, because larger blocks compress better.
cdef enum:
    UNCOMPRESSED_BLOCK_BYTES = 2048

# Name prefix of the temporary directory in which a checkpoint is built before it is moved to its destination. It is
# inside the store's directory, so that table files can be hard-linked. If a crash leaves such a directory behind, it is
# removed when the store is next opened.
STAGING_PREFIX = "checkpoint.leaving-"
staging_ids = itertools.count()


cdef uint64_t checked_uint(object value, str name, uint64_t bound) except? 0:
    if not 0 <= value <= bound:
        raise ValueError(f"{name} must be from 0 to {bound}, not {value}")
    return value


cdef int require_codec(object name) except -1:
    """Raise ValueError unless `name` is a codec whose library can be loaded."""
    cdef fc_codecs codecs
    if name not in CODECS:
        raise ValueError(f"compression must be one of {CODEC_NAMES}, not {name!r}")
    cdef fc_codec codec = CODECS[name]
    fc_codecs_open(&codecs)
    available = fc_codecs_have(&codecs, codec)
    fc_codecs_close(&codecs)
    if not available:
        raise ValueError(f"compression={name!r} needs lib{name}.so.1, which cannot be loaded; install it, or use "
                         "compression=None")
    return 0


cdef int keyspace_options(fc_store_keyspace_options *settings, dict given) except -1:
    """Validate the keyspace options in `given` and copy them into `settings`."""
    for name, value in given.items():
        if name == "memtable_bytes":
            settings.memtable_bytes = checked_uint(value, name, 1 << 40)
        elif name == "memtables_max":
            settings.memtables_max = checked_uint(value, name, 1 << 16)
        elif name == "table_bytes":
            settings.table_bytes = checked_uint(value, name, 1 << 40)
        elif name == "level0_tables":
            settings.level0_tables = checked_uint(value, name, 1 << 16)
        elif name == "level_bytes":
            settings.level_bytes = checked_uint(value, name, 1 << 50)
        elif name == "level_factor":
            settings.level_factor = checked_uint(value, name, 1 << 16)
        elif name == "block_bytes":
            settings.block_bytes = checked_uint(value, name, 1 << 30)
        elif name == "restart_interval":
            settings.restart_interval = checked_uint(value, name, 1 << 16)
        elif name == "filter_bits":
            settings.filter_bits = checked_uint(value, name, 1 << 16)
        elif name == "compression":
            require_codec(value)
            settings.codec = CODECS[value]
        else:
            raise TypeError(f"unknown keyspace option {name!r}; valid options are {', '.join(KEYSPACE_OPTIONS)}")
    # The default block size is smaller without compression.
    if "block_bytes" not in given and settings.codec == FC_CODEC_NONE:
        settings.block_bytes = UNCOMPRESSED_BLOCK_BYTES
    return 0


cdef bytes keyspace_name(object name):
    if not isinstance(name, str):
        raise TypeError(f"keyspace name must be a str, not {type(name).__name__}")
    cdef bytes encoded = name.encode()
    if not 1 <= len(encoded) <= FC_KEYSPACE_NAME_MAX:
        raise ValueError(f"keyspace name must be 1 to {FC_KEYSPACE_NAME_MAX} bytes in UTF-8, not {len(encoded)}")
    return encoded


@cython.final
@cython.no_gc_clear
cdef class Store(Writer):
    """Store(location, *, create_if_missing=True, error_if_exists=False, cache_bytes=None, log_bytes_max=1_073_741_824,
        segment_bytes=67_108_864, record_bytes_max=None, buffer_bytes_max=None, ballast=True, threaded=None, clock=None,
        **options)\n--\n
    A persistent, ordered key-value store. Its read and write methods use the keyspace "default".

    A store is safe to share between threads and greenlets. Using it in a forked child raises ForkedError. After a
    crash, opening it truncates incomplete records at the end of the log, logs a warning and reports them in
    `stats().log`.

    Args:
        location: A directory path or a `fastcore.disk.Disk`. The directory must be a store, empty or absent.
        create_if_missing: Create the store if it does not exist.
        error_if_exists: Fail if the store already exists.
        cache_bytes: Size of the block cache, which all keyspaces share. None means 64 MiB.
        log_bytes_max: Write-ahead log size at which memtables are flushed so that the log can be truncated.
        segment_bytes, record_bytes_max, buffer_bytes_max, ballast: Write-ahead log options; see `fastcore.wal.Log`.
            A write batch is one record.
        threaded: Use background threads. Defaults to True except on a SimDisk. If False, background work runs in
            `step()` and in calls that wait for it.
        clock: A replacement for `time.time` that controls key expiry, for tests.
        **options: Options for the default keyspace and for keyspaces created without any; see `keyspace`.
            plyvel's options, such as `lru_cache_size` and `write_buffer_size`, are accepted too.

    Raises:
        LockedError: The store is already open.
        MissingError: The store does not exist and `create_if_missing` is False.
        ExistsError: The store exists and `error_if_exists` is True.
        FormatError: The directory contains something else. It is left untouched.
        CorruptionError: The store is damaged.
        StoreError: Another I/O error occurred, such as DiskFullError.
    """

    def __cinit__(self):
        self.core = Core.__new__(Core)
        self.scheduler = Scheduler.__new__(Scheduler)
        self.scheduler.core = self.core
        self.keyspace_name = "default"

    def __init__(self, location, *, bint create_if_missing=True, bint error_if_exists=False, cache_bytes=None,
                 log_bytes_max=1 << 30, segment_bytes=64 << 20, record_bytes_max=None, buffer_bytes_max=None,
                 bint ballast=True, threaded=None, clock=None, **options):
        cdef fc_store_options c_options = FC_STORE_OPTIONS
        cdef fc_damage damage
        cdef Core core = self.core
        cdef int error
        if core.s != NULL:
            raise RuntimeError("the store is already open; __init__ must not be called twice")
        for name, value in (("segment_bytes", segment_bytes), ("record_bytes_max", record_bytes_max),
                            ("buffer_bytes_max", buffer_bytes_max)):
            if value is not None and not 0 < value <= 1 << 30:
                raise ValueError(f"{name} must be from 1 to 2**30, not {value}")
        c_options.create = create_if_missing
        c_options.must_create = error_if_exists
        from fastcore.lsm.plyvel_api import translate_options
        if cache_bytes is not None:
            options = {**options, "cache_bytes": cache_bytes}
        options = translate_options(options)
        cache_bytes = options.pop("cache_bytes", c_options.cache_bytes)
        c_options.cache_bytes = checked_uint(cache_bytes, "cache_bytes", 1 << 50)
        c_options.log_bytes_max = checked_uint(log_bytes_max, "log_bytes_max", 1 << 50)
        c_options.log.segment_bytes = segment_bytes
        if record_bytes_max is None:
            record_bytes_max = min(16 << 20, segment_bytes // 4)
        c_options.log.record_bytes_max = record_bytes_max
        if buffer_bytes_max is None:
            buffer_bytes_max = min(32 << 20, segment_bytes // 2)
        c_options.log.buffer_bytes_max = buffer_bytes_max
        c_options.log.ballast = ballast
        keyspace_options(&c_options.defaults, options)
        self.owns_disk = not isinstance(location, Disk)
        if self.owns_disk:
            directories.require(location, directories.Format.STORE, FormatError)
        core.disk = Disk(location, create=create_if_missing) if self.owns_disk else location
        if threaded is None:
            threaded = not isinstance(location, SimDisk)
        core.threaded = threaded
        c_options.threaded = core.threaded
        if isinstance(location, SimDisk) and not c_options.threaded:
            # Take all randomness from the simulated disk's seed, so that a run is reproducible.
            c_options.seed = (<SimDisk>location).stream()
            c_options.log.salt_seed = (<SimDisk>location).stream()
        if clock is not None:
            core.clock = clock
            core.clock_ms = <uint64_t>(clock() * 1000)
            c_options.now_ms = read_clock
            c_options.now_ctx = &core.clock_ms
        core.generation = generation
        core.display_path = "a simulated disk" if core.disk.path is None else os.fsdecode(core.disk.path)
        memset(&damage, 0, sizeof(damage))
        cdef fc_disk *disk = core.disk.handle()
        error = run_blocking(core.threaded, lambda: open_and_clean_up(core, disk, &c_options, &damage))
        if error < 0:
            if self.owns_disk:
                core.disk.close()
            if error == -errno.EINVAL:
                raise ValueError(
                    "cannot open the store: an option is out of range or conflicts with another; segment_bytes must "
                    "be a multiple of 8 from 4 KiB to 1 GiB, and a small buffer_bytes_max needs a small "
                    "segment_bytes; see fc/storage/store.h for the other options"
                )
            if error == FC_STORE_ECORRUPT and damage.name[0] != 0:
                raise damage_error(&damage, core.display_path)
            raise error_of(error, core.display_path)
        warn_if_torn_tail(fc_store_log(core.s), core.display_path)
        # Wrap the store's own log in a Log, to reuse its code for waiting. With an owner, it never closes the log.
        self.scheduler.log = Log.__new__(Log)
        self.scheduler.log.core.w = fc_store_log(core.s)
        self.scheduler.log.core.owner = core
        self.scheduler.log.core.generation = core.generation
        self.scheduler.log.core.threaded = core.threaded
        self.scheduler.log.core.display_path = core.display_path
        self.prepare_thread()

    def prepare_thread(self):
        """Open the file descriptors that this thread's greenlets need to wait for the store. Raises OSError.

        Opening the store does this for its own thread. In other threads it happens on the first wait, which fails if
        the process has run out of file descriptors by then.
        """
        self.core.use()
        hub = current_hub() if self.core.threaded else None
        if hub is not None:
            self.scheduler.notifier_for(hub)
            self.scheduler.log.notifier_for(hub)

    # --- keyspaces

    def keyspace(self, name, *, bint create=True, **options):
        """Open or create a named Keyspace, similar to a RocksDB column family.

        Keyspaces share one write-ahead log, so a batch can write to several atomically. If any options are given, they
        replace the keyspace's options and apply to new tables.

        Args:
            create: Create the keyspace if it does not exist. If False, raise KeyspaceError instead.
            memtable_bytes: Size at which a memtable is flushed (default 64 MiB).
            memtables_max: Limit on active plus immutable memtables (default 4).
            table_bytes: Target table size below level 0 (default 32 MiB).
            level0_tables: Number of level 0 tables that triggers compaction (default 4).
            level_bytes: Approximate size of the base level (default 256 MiB).
            level_factor: Size ratio between adjacent levels (default 10).
            block_bytes: Uncompressed data block size (default 2 KiB, or 8 KiB with compression).
            restart_interval: Keys between restart points in a block (default 16).
            filter_bits: Bloom filter bits per key, or 0 for no filter (default 10).
            compression: None (default), "lz4" or "zstd".
        """
        cdef Keyspace keyspace = Keyspace.__new__(Keyspace)
        cdef fc_store_keyspace_options c_options = FC_STORE_KEYSPACE_OPTIONS
        cdef bytes encoded = keyspace_name(name)
        cdef Core core = self.core
        cdef uint32_t id = 0
        cdef int error
        core.use()
        keyspace_options(&c_options, options)
        error = run_blocking(
            core.threaded, lambda: find_keyspace(core, encoded, &c_options if options else NULL, create, &id)
        )
        if error == -errno.EINVAL:
            raise ValueError(f"keyspace {name!r}: one of the options {options} is out of range; see fc/storage/store.h")
        if error == FC_STORE_ENOKEYSPACE:
            raise KeyspaceError(errno.ENOENT,
                f"keyspace {name!r} does not exist; available keyspaces are {', '.join(self.keyspaces())}",
                core.display_path)
        core.check(error)
        self.copy_to(keyspace)
        keyspace.id = id
        keyspace.keyspace_name = name
        keyspace.db = self
        return keyspace

    def keyspaces(self):
        """Return the sorted names of all keyspaces."""
        return [name for name, _ in keyspaces_of(self.core)]

    def drop_keyspace(self, name):
        """Permanently delete a keyspace and its data. Using its Keyspace objects afterwards raises KeyspaceError."""
        cdef Core core = self.core
        cdef Keyspace found = self.keyspace(name, create=False)
        if found.id == 0:
            raise ValueError("the keyspace 'default' cannot be dropped; delete_range() empties it")
        core.check(run_blocking(core.threaded, lambda: drop(core, found.id)))

    # --- maintenance

    def hold(self):
        """Defer syncs of the write-ahead log until `release()`, so that several writes share one (group commit).

        Calls can be nested. If a caller blocks until its write is durable, the log is synced despite the hold.
        """
        fc_wal_hold(fc_store_log(self.core.use()))

    def release(self):
        """Undo one call of `hold()`, which defers write-ahead log syncs. Syncs resume once every hold is released."""
        fc_wal_release(fc_store_log(self.core.use()))

    def sync(self, timeout=None):
        """Block until all previous writes are durable. Raises TimeoutError after `timeout` seconds, if given."""
        cdef fc_store *store = self.core.use()
        self.scheduler.wait_durable(fc_wal_end(fc_store_log(store)), timeout)

    def try_sync(self, double timeout):
        """Wait up to `timeout` seconds for all previous writes to be durable, and return whether they are.

        Unlike `sync`, this blocks the whole thread even under gevent, which saves a pass through the event loop. After
        a False result, call `sync` to keep waiting or to get the error.
        """
        if not 0 <= timeout <= 1:
            raise ValueError(f"timeout must be from 0 to 1 second, not {timeout!r}")
        cdef fc_wal *log = fc_store_log(self.core.use())
        cdef int error
        with nogil:
            error = fc_wal_wait_for(log, fc_wal_end(log), <uint64_t>(timeout * 1e9))
        return error == 0

    def checkpoint(self, path):
        """Create an independent copy of the store, containing all writes so far. It is durable on return.

        Tables are hard-linked, so a checkpoint is fast and uses little extra space until the store compacts them.

        Args:
            path: A path that does not exist yet, on the store's filesystem. On a simulated disk, a subdirectory name.

        Raises:
            ExistsError: `path` already exists.
        """
        cdef Core core = self.core
        core.use()
        if core.disk.path is None:
            directory = os.fsencode(path)
            if b"/" in directory or not directory:
                raise ValueError(f"checkpoint path on a simulated disk must be a plain directory name, not {path!r}")
            outcome = run_blocking(core.threaded, lambda: make_checkpoint(core, directory))
        else:
            outcome = run_blocking(core.threaded, lambda: checkpoint_to_path(core, os.path.abspath(os.fsdecode(path))))
        if isinstance(outcome, BaseException):
            raise outcome
        core.check(outcome)

    def backup(self, path, *, progress=None):
        """Back up all writes so far and return a `fastcore.lsm.backup.Backup`. Only new tables are copied.

        Args:
            path: The backup directory, on any filesystem. It must not be shared with other stores.
            progress: Called with the bytes copied so far and the total. Under gevent, it runs in the hub's thread pool.
        """
        from fastcore.lsm import backup
        self.core.use()
        return run_blocking(self.core.threaded, lambda: backup.backup(self, path, progress=progress))

    def verify(self, *, progress=None):
        """Check every block of the current tables and return a CheckReport. The store remains usable meanwhile.

        Args:
            progress: Called several times a second with the bytes checked so far and the total.
        """
        return verify(self, progress=progress)

    def step(self):
        """Run one step of memtable flushing or compaction, and return False if none is pending.

        Requires a store that was opened with `threaded=False`.
        """
        cdef fc_store *store = self.core.use()
        cdef int error
        if self.core.threaded:
            raise RuntimeError("step() requires a store opened with threaded=False")
        with nogil:
            error = fc_store_step(store)
        return self.core.check(error) > 0

    def stats(self):
        """Return a StoreStats with counters for the store, its log, its block cache and each keyspace."""
        return store_stats(self.core)

    def get_property(self, bytes name not None):
        """Return a LevelDB property as bytes, or None if it is unknown. `stats()` provides more detail.

        Args:
            name: b"leveldb.num-files-at-level<N>", b"leveldb.stats" or b"leveldb.approximate-memory-usage".
        """
        from fastcore.lsm.plyvel_api import format_property
        return format_property(self.stats(), name)

    @property
    def name(self):
        """The store's directory as a string, as in plyvel, or "" on a simulated disk."""
        return os.fsdecode(self.path or "")

    @property
    def error(self):
        """The ReadOnlyError that writes raise after a write or sync failure, or None if the store is healthy."""
        cdef int error = fc_store_error(self.core.use())
        return None if error == 0 else self.core.exception(error)

    @property
    def path(self):
        """The store's directory, or None on a simulated disk."""
        return None if self.core.disk is None else self.core.disk.path

    def close(self):
        """Sync all writes to disk and close the store.

        Waiting callers are woken, the directory is unlocked, and open iterators and snapshots become unusable. In a
        forked child, the store is only marked as closed.

        Raises:
            StoreError: Some writes could not be synced. The store is closed nevertheless.
        """
        cdef Core core = self.core
        if core.closed or core.s == NULL:
            return
        core.closed = True
        self.scheduler.log.core.closed = True
        if core.generation != generation:  # This is a forked child.
            return
        if self.owns_disk:
            # Closing the disk before the store is safe: the close is deferred until `stop` below releases the disk.
            core.disk.close()
        error = run_blocking(core.threaded, lambda: stop(core))
        # Drop the objects that wake greenlets after disk I/O. Each closes its eventfd when it is deallocated, which
        # happens once no greenlet is waiting on it.
        self.scheduler.notifier = None
        self.scheduler.notifiers = None
        self.scheduler.log.notifier = None
        self.scheduler.log.notifiers = None
        core.check(error)

    def __enter__(self):
        self.core.use()
        return self

    def __exit__(self, *exc):
        self.close()

    def __repr__(self):
        state = "closed" if self.closed else self.core.display_path
        return f"<fastcore.lsm.Store {state}>"


# The following functions block on disk I/O, so they may be run in gevent's thread pool. They return errors for the
# calling thread to raise.

cdef int open_and_clean_up(Core core, fc_disk *disk, fc_store_options *options, fc_damage *damage):
    cdef int error = core.open(disk, options, damage)
    if error == 0 and core.disk.path is not None:
        for name in os.listdir(core.display_path):
            if name.startswith(STAGING_PREFIX):
                shutil.rmtree(os.path.join(core.display_path, name), ignore_errors=True)
    return error


cdef int stop(Core core):
    cdef int error
    with nogil:
        error = fc_store_stop(core.s)
    core.disk.unpin()
    return error


cdef int find_keyspace(Core core, bytes name, const fc_store_keyspace_options *options, bint create, uint32_t *id):
    cdef fc_slice slice = slice_of(name)
    with nogil:
        return fc_store_keyspace(core.s, slice, options, create, id)


cdef int drop(Core core, uint32_t id):
    with nogil:
        return fc_store_drop(core.s, id)


cdef int make_checkpoint(Core core, bytes directory):
    cdef const char *name = directory
    with nogil:
        return fc_store_checkpoint(core.s, name)


cdef object checkpoint_to_path(Core core, str path):
    """Create a checkpoint in a temporary directory and rename it to `path`.

    Returns 0 on success. On failure, returns a negative C error code or an exception object for the caller to raise.
    """
    cdef str directory = f"{STAGING_PREFIX}{next(staging_ids)}"
    cdef str staging = os.path.join(os.path.abspath(core.display_path), directory)
    cdef str parent = os.path.dirname(path)
    cdef int error
    try:
        if os.path.lexists(path):
            return ExistsError(errno.EEXIST,
                "the checkpoint path already exists; choose a path that does not exist yet", path)
        if os.stat(parent).st_dev != os.stat(core.display_path).st_dev:
            return StoreError(errno.EXDEV,
                "a checkpoint cannot be on another filesystem, because it uses hard links; choose a path on "
                "the store's filesystem, or use backup()", path)
        error = make_checkpoint(core, directory.encode())
        if error < 0:
            return error
        try:
            durable.rename(staging, path)
        except BaseException:
            shutil.rmtree(staging, ignore_errors=True)
            raise
    except OSError as failure:
        return StoreError(failure.errno, f"cannot create the checkpoint: {failure.strerror}", path)
    except BaseException as failure:
        return failure
    return 0
