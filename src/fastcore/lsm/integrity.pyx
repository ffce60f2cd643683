"""Integrity checks and repair for `fastcore.lsm` stores.

    report = verify("/var/lib/app/store")       # the store must be closed
    if not report.ok:
        for problem in report.problems:
            print(problem.file, problem.offset, problem.reason)
        report = repair("/var/lib/app/store")   # moves damaged files to lost/

Use `Store.verify()` to check the tables of an open store. docs/storage/operations.md describes what repair can recover.
"""

import errno
import os
from collections import namedtuple

from fastcore._internal import directories
from fastcore import lsm

from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.exc cimport PyErr_CheckSignals
from libc.stdint cimport uint32_t, uint64_t

cimport cython

from fastcore._internal.cbase cimport fc_monotonic_ns
from fastcore.disk cimport Disk, fc_disk
from fastcore.lsm cimport (FC_STORE_EFORMAT, FC_STORE_ELOCKED, FC_STORE_EMISSING, Core, Store, fc_damage,
                           fc_store, fc_store_strerror)
from fastcore.wal cimport FC_WAL_EFORMAT, fc_slice, run_blocking

__all__ = ["CheckReport", "Loss", "Problem", "RepairReport", "repair", "verify"]

cdef extern from "fc/storage/table.h" nogil:
    enum:
        FC_TABLE_ECODEC

cdef extern from "fc/storage/store_check.h" nogil:
    enum:
        FC_PROBLEM_DAMAGE
        FC_PROBLEM_MISSING
        FC_PROBLEM_LEFTOVER
    ctypedef struct fc_problem:
        int kind
        fc_damage damage
    ctypedef struct fc_store_check:
        pass
    ctypedef struct fc_store_check_report:
        uint64_t bytes_done, bytes, keyspaces, tables, blocks, entries, log_records, log_torn_bytes
        uint64_t damages, missing, leftovers
        bint manifest
    int fc_store_check_open(fc_disk *disk, fc_store_check **out)
    int fc_store_check_live(fc_store *s, fc_store_check **out)
    int fc_store_check_step(fc_store_check *c)
    void fc_store_check_get_report(const fc_store_check *c, fc_store_check_report *out)
    size_t fc_store_check_problems(const fc_store_check *c, const fc_problem **out)
    void fc_store_check_close(fc_store_check *c)
    ctypedef struct fc_store_repair:
        pass
    ctypedef struct fc_store_loss:
        fc_damage damage
        uint64_t bytes
        uint32_t keyspace
        bint keyspace_known, from_known, to_known
        fc_slice first "from", last "to"
    ctypedef struct fc_store_repair_report:
        uint64_t bytes_done, bytes, tables_sound, tables_salvaged, tables_lost, tables_written, entries_salvaged
        uint64_t log_records, keyspaces_rebuilt, bytes_lost
        bint changed, manifest_lost, log_replaced
    int fc_store_repair_open(fc_disk *disk, fc_store_repair **out)
    int fc_store_repair_step(fc_store_repair *r)
    void fc_store_repair_get_report(const fc_store_repair *r, fc_store_repair_report *out)
    size_t fc_store_repair_losses(const fc_store_repair *r, const fc_store_loss **out)
    bint fc_store_repair_keyspace(const fc_store_repair *r, uint32_t id, fc_slice *name)
    size_t fc_store_repair_moved(const fc_store_repair *r, const char *const **out)
    void fc_store_repair_close(fc_store_repair *r)

Problem = namedtuple("Problem", ["kind", "file", "offset", "reason"], module=__name__)
Problem.__doc__ = """A problem found by `verify`.

Attributes:
    kind: "damage" (corrupt data), "missing" (a required file is absent) or "leftover" (a harmless unreferenced file).
    file, offset: The file name and byte offset of the problem.
    reason: A description of the problem.
"""

_CheckReport = namedtuple("_CheckReport", ["bytes", "keyspaces", "tables", "blocks", "entries", "log_records",
                                           "log_torn_bytes", "manifest", "damages", "problems"], module=__name__)


class CheckReport(_CheckReport):
    """The result of `verify`.

    Attributes:
        bytes, keyspaces, tables, blocks, entries, log_records: How much data was checked.
        log_torn_bytes: Size of the incomplete records at the end of the log, which were never acknowledged as durable.
        manifest: Whether the manifest was readable, so that tables could be checked against it.
        damages: Number of problems, excluding harmless leftover files.
        problems: The first 65,536 problems, as Problem tuples.
    """

    __slots__ = ()

    @property
    def ok(self):
        """Whether the check found no damaged or missing files."""
        return self.damages == 0


Loss = namedtuple("Loss", ["file", "offset", "bytes", "reason", "keyspace", "first", "last"], module=__name__)
Loss.__doc__ = """Data that `repair` could not recover.

Attributes:
    file, offset, bytes: The location and size of the lost data.
    reason: A description of the damage.
    keyspace: The keyspace name, or None if it is unknown or the data was in the shared write-ahead log.
    first, last: Inclusive bounds on the lost keys, or None if unknown.
"""

RepairReport = namedtuple("RepairReport", [
    "changed", "tables_intact", "tables_salvaged", "tables_lost", "entries_salvaged", "log_records",
    "keyspaces_rebuilt", "bytes_lost", "manifest_lost", "log_replaced", "losses", "moved"], module=__name__)
RepairReport.__doc__ = """The result of `repair`.

Attributes:
    changed: False if there was nothing to repair.
    tables_intact, tables_lost: Numbers of undamaged and of unrecoverable tables.
    tables_salvaged: Damaged tables whose intact blocks were copied to a new table.
    log_records: Records recovered from the log into tables.
    keyspaces_rebuilt: Keyspaces whose tables were all merged and rewritten.
    losses: A Loss for each range of unrecoverable data.
    moved: New paths of the damaged or replaced files, relative to the store's directory.
"""

cdef dict PROBLEMS = {FC_PROBLEM_DAMAGE: "damage", FC_PROBLEM_MISSING: "missing", FC_PROBLEM_LEFTOVER: "leftover"}

# Nanoseconds that the integrity check runs without the GIL before it pauses to handle signals and report progress.
cdef uint64_t TIME_SLICE_NS = 50_000_000


cdef object error_of(int error, object display_path):
    """Return the `fastcore.lsm` exception for an error code of a check or a repair."""
    if error == -errno.ENOMEM:
        return MemoryError()
    text = fc_store_strerror(error).decode()
    if error == FC_STORE_ELOCKED:
        return lsm.LockedError(errno.EBUSY, f"{text}; close it in the process that has it open", display_path)
    if error == FC_STORE_EMISSING:
        return lsm.MissingError(errno.ENOENT, text, display_path)
    if error == FC_STORE_EFORMAT or error == FC_WAL_EFORMAT:
        return lsm.FormatError(errno.EBADMSG, f"{text}; {lsm._lsm.FORMAT_ADVICE}", display_path)
    if error == FC_TABLE_ECODEC:
        return lsm.StoreError(errno.ENOTSUP, text, display_path)
    if error == -errno.ENOSPC:
        return lsm.DiskFullError(errno.ENOSPC,
            f"{text}: repair needs about as much free space as the damaged tables occupy", display_path)
    is_errno = -200 < error < 0  # The C library's own error codes are far below -200.
    return lsm.StoreError(-error if is_errno else errno.EIO, text, display_path)


cdef run_to_completion(object operation, Disk disk, object progress):
    """Run a Check or Repair in short time slices, handling signals and calling `progress` after each slice."""
    cdef int result = run_blocking(True, operation.open)
    if result == 0:  # The operation has opened, so all of its work remains.
        result = 1
    while result == 1:  # 1 means that work remains, 0 that it is done, and a negative value is an error.
        result = run_blocking(True, operation.run_slice)
        PyErr_CheckSignals()
        if progress is not None and result >= 0:
            progress(*operation.progress())
    if result < 0:
        raise error_of(result, "a simulated disk" if disk.path is None else os.fsdecode(disk.path))


cdef object key_of(fc_slice s, bint known):
    return PyBytes_FromStringAndSize(s.p, s.n) if known else None


# --- checking --------------------------------------------------------------------------------------------------------

@cython.final
@cython.internal
@cython.no_gc_clear
cdef class Check:
    cdef fc_store_check *c
    cdef Disk disk
    cdef Core core   # The open store being checked, or None if the files of a closed store are being checked.

    def __dealloc__(self):
        if self.c != NULL:
            fc_store_check_close(self.c)

    cpdef int open(self):
        cdef fc_disk *disk
        if self.core is not None:
            return fc_store_check_live(self.core.use(), &self.c)
        disk = self.disk.handle()
        with nogil:
            return fc_store_check_open(disk, &self.c)

    cpdef int run_slice(self):
        """Work for up to TIME_SLICE_NS. Return 1 if work remains, 0 if it is done, or a negative error code."""
        cdef int result = 1
        cdef uint64_t until
        with nogil:
            until = fc_monotonic_ns() + TIME_SLICE_NS
            while result == 1 and fc_monotonic_ns() < until:
                result = fc_store_check_step(self.c)
        return result

    def progress(self):
        cdef fc_store_check_report report
        fc_store_check_get_report(self.c, &report)
        return report.bytes_done, report.bytes

    cdef object report(self):
        cdef fc_store_check_report totals
        cdef const fc_problem *c_problems
        cdef const fc_damage *damage
        cdef size_t i
        cdef size_t count = fc_store_check_problems(self.c, &c_problems)
        fc_store_check_get_report(self.c, &totals)
        found = []
        for i in range(count):
            damage = &c_problems[i].damage
            file = os.fsdecode(damage.name)
            found.append(Problem(PROBLEMS[c_problems[i].kind], file, damage.offset, damage.what.decode()))
        problems = tuple(found)
        return CheckReport(
            bytes=totals.bytes,
            keyspaces=totals.keyspaces,
            tables=totals.tables,
            blocks=totals.blocks,
            entries=totals.entries,
            log_records=totals.log_records,
            log_torn_bytes=totals.log_torn_bytes,
            manifest=bool(totals.manifest),
            damages=totals.damages + totals.missing,
            problems=problems,
        )


def verify(location, *, progress=None):
    """Check a store for corruption without modifying it, and return a CheckReport.

    Args:
        location: The directory or Disk of a closed store, or an open Store. For an open Store, only its current tables
            are checked, and it remains usable.
        progress: Called several times a second with the bytes checked so far and the total. An exception that it raises
            aborts the check.

    Raises:
        LockedError: A directory or Disk was given, but the store is open.
        MissingError: The store does not exist.
    """
    cdef Check check = Check.__new__(Check)
    cdef bint owns_disk = False
    if isinstance(location, lsm.Store):
        check.core = (<Store>location).core
        check.core.use()
        check.disk = check.core.disk
    else:
        owns_disk = not isinstance(location, Disk)
        check.disk = open_disk(location) if owns_disk else location
    try:
        run_to_completion(check, check.disk, progress)
        return check.report()
    finally:
        if check.c != NULL:
            fc_store_check_close(check.c)
            check.c = NULL
        if owns_disk:
            check.disk.close()


cdef Disk open_disk(object location):
    directories.require(location, directories.Format.STORE, lsm.FormatError)
    try:
        return Disk(location, create=False)
    except FileNotFoundError:
        raise error_of(FC_STORE_EMISSING, os.fsdecode(location)) from None


# --- repairing -------------------------------------------------------------------------------------------------------

@cython.final
@cython.internal
@cython.no_gc_clear
cdef class Repair:
    cdef fc_store_repair *r
    cdef Disk disk

    def __dealloc__(self):
        if self.r != NULL:
            fc_store_repair_close(self.r)

    cpdef int open(self):
        cdef fc_disk *disk = self.disk.handle()
        with nogil:
            return fc_store_repair_open(disk, &self.r)

    cpdef int run_slice(self):
        """Work for up to TIME_SLICE_NS. Return 1 if work remains, 0 if it is done, or a negative error code."""
        cdef int result = 1
        cdef uint64_t until
        with nogil:
            until = fc_monotonic_ns() + TIME_SLICE_NS
            while result == 1 and fc_monotonic_ns() < until:
                result = fc_store_repair_step(self.r)
        return result

    def progress(self):
        cdef fc_store_repair_report report
        fc_store_repair_get_report(self.r, &report)
        return report.bytes_done, report.bytes

    cdef object name_of(self, const fc_store_loss *l):
        cdef fc_slice name
        if not l.keyspace_known or not fc_store_repair_keyspace(self.r, l.keyspace, &name):
            return None
        return name.p[:name.n].decode(errors="replace")

    cdef object report(self):
        cdef fc_store_repair_report totals
        cdef const fc_store_loss *c_losses
        cdef const char *const *moved
        cdef size_t i
        cdef size_t loss_count = fc_store_repair_losses(self.r, &c_losses)
        fc_store_repair_get_report(self.r, &totals)
        losses = tuple([self.describe_loss(&c_losses[i]) for i in range(loss_count)])
        cdef size_t moved_count = fc_store_repair_moved(self.r, &moved)
        moved_paths = tuple([os.fsdecode(moved[i]) for i in range(moved_count)])
        return RepairReport(
            changed=bool(totals.changed),
            tables_intact=totals.tables_sound,
            tables_salvaged=totals.tables_salvaged,
            tables_lost=totals.tables_lost,
            entries_salvaged=totals.entries_salvaged,
            log_records=totals.log_records,
            keyspaces_rebuilt=totals.keyspaces_rebuilt,
            bytes_lost=totals.bytes_lost,
            manifest_lost=bool(totals.manifest_lost),
            log_replaced=bool(totals.log_replaced),
            losses=losses,
            moved=moved_paths,
        )

    cdef object describe_loss(self, const fc_store_loss *loss):
        return Loss(
            file=os.fsdecode(loss.damage.name),
            offset=loss.damage.offset,
            bytes=loss.bytes,
            reason=loss.damage.what.decode(),
            keyspace=self.name_of(loss),
            first=key_of(loss.first, loss.from_known),
            last=key_of(loss.last, loss.to_known),
        )


def repair(location, *, progress=None):
    """Repair a damaged store so that it can be opened, and return a RepairReport.

    An undamaged store is not modified. Damaged files are moved to the subdirectory "lost" and never deleted. Repair
    needs about as much free space as the damaged tables occupy, or as all tables occupy if the manifest is damaged.

    Args:
        location: The directory or Disk of a closed store.
        progress: Called several times a second with the bytes processed so far and the total. An exception that it
            raises aborts the repair and leaves the store as it was.

    Raises:
        LockedError: The store is open.
        MissingError: The store does not exist.
    """
    cdef Repair work = Repair.__new__(Repair)
    cdef bint owns_disk = not isinstance(location, Disk)
    work.disk = open_disk(location) if owns_disk else location
    try:
        run_to_completion(work, work.disk, progress)
        return work.report()
    finally:
        if work.r != NULL:
            fc_store_repair_close(work.r)
            work.r = NULL
        if owns_disk:
            work.disk.close()
