"""Replays a group's log in a child process, so that an entry that crashes or hangs can be identified and skipped."""

import contextlib
import mmap
import multiprocessing
import resource
import signal
import struct
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from pathlib import Path

from fastcore._internal.kvserver import Replay
from fastcore_services.kv.repair.directory import RepairError

Entry = tuple[int, int, bytes]
"""A log entry: (position, term, payload). The position is the Raft index in a cluster; a standalone node has term 0."""

UNAPPLIABLE_MAX = 100
"""The replay gives up after this many failed log entries. So many failures suggest a general problem, such as too
little memory, rather than bad entries.
"""
MALFORMED = "it is malformed or has an unknown command"
OLD_SCRIPTS = (
    "the log has the format of another version of fastcore, which logged scripts instead of their effects. Start that "
    "version and run `fastcore kv backup`, then run `fastcore kv restore` against this version in an empty directory"
)
COMMANDS_SHOWN = 5
ENTRY_HEADER = 16
FLAG_BIT = 1 << 31
PROGRESS = struct.Struct("QQ")


@dataclass(frozen=True)
class Source:
    """The snapshot and log from which one Raft group is replayed. A standalone node has only group 0."""

    group: int
    snapshot: Path | None
    position: int
    """The log position of the snapshot, or 0."""
    read_log: Callable[[int], tuple[bool, Iterable[Entry]]]
    """A function that reads the log after the snapshot, given the snapshot's Raft term. It returns (has_gap,
    entries).
    """


@dataclass
class Outcome:
    """The result of rebuilding one Raft group's keys from its snapshot and log."""

    position: int = 0
    """The position of the last entry."""
    term: int = 0
    """The Raft term of the last entry."""
    keys: int = 0
    watch_failures: int = 0
    """Transactions whose WATCH failed during the replay."""
    applied: int = 0
    has_gap: bool = False
    snapshot_term: int = 0
    snapshot_applied: int | None = None
    """The number of writes in the snapshot, if its header is intact."""
    damaged_at: int = 0
    lost_bytes: int = 0
    """The size of the snapshot's damaged blocks."""
    metadata: bytes | None = None
    unappliable: dict[tuple[int, int], str] = field(default_factory=dict)
    """Why each entry failed, by its position and term."""


def replay(
    source: Source,
    timeout: float,
    skip: Collection[tuple[int, int]] = (),
    save: Callable[[Replay, int], None] | None = None,
) -> Outcome:
    """Rebuild a Raft group's keys from its snapshot and log in a child process, and return the outcome.

    If a log entry fails, the replay restarts without that entry, so that none of its partial effects remain.

    Args:
        timeout: The CPU seconds that one entry may take.
        skip: The (log index, term) of each entry that must not be applied.
        save: Called in the child process with the rebuilt keys and the index of the last entry.

    Raises:
        RepairError: The keys cannot be loaded or saved, or more than UNAPPLIABLE_MAX entries failed.
    """
    failed: dict[tuple[int, int], str] = {}
    while len(failed) <= UNAPPLIABLE_MAX:
        receiver, sender = multiprocessing.Pipe(duplex=False)
        with mmap.mmap(-1, PROGRESS.size) as progress, receiver:
            arguments = source, timeout, {*skip, *failed}, save, progress, sender
            child = multiprocessing.get_context("fork").Process(target=_run, args=arguments, daemon=True)
            child.start()
            sender.close()
            child_reply = None
            with contextlib.suppress(EOFError):
                child_reply = receiver.recv()
            child.join()
            position, term = PROGRESS.unpack(progress)
        if isinstance(child_reply, Outcome):
            child_reply.unappliable = failed
            return child_reply
        if isinstance(child_reply, RepairError):
            raise child_reply
        # The child has sent the reason as text, or has died without a reply. Position 0 means between entries.
        reason = child_reply or _describe_death(child.exitcode or 0, timeout)
        if not position:
            raise RepairError(f"cannot read or write the keys of group {source.group}: {reason}")
        failed[position, term] = reason
    raise RepairError(
        f"stopped replaying the Raft log, because more than {UNAPPLIABLE_MAX} entries cannot be applied; check "
        "that there is enough free memory"
    )


def _describe_death(exit_code: int, timeout: float) -> str:
    """Return why an entry ended the replaying process. Raises RepairError if the entry was not the cause."""
    if exit_code == -signal.SIGPROF:
        return f"it did not finish within {timeout:g} s of CPU time"
    if exit_code in (-signal.SIGSEGV, -signal.SIGBUS, -signal.SIGFPE, -signal.SIGILL, -signal.SIGABRT, -signal.SIGKILL):
        return f"it crashes the process ({signal.Signals(-exit_code).name})"
    raise RepairError(f"the process that replays the Raft log was interrupted (exit code {exit_code})")


def _run(
    source: Source,
    timeout: float,
    skip: Collection[tuple[int, int]],
    save: Callable[[Replay, int], None] | None,
    progress: mmap.mmap,
    sender: Connection,
) -> None:
    """Replay `source` in the child process, and send the Outcome or the failure reason through `sender`.

    `progress` holds the position and term of the current entry, so that the parent can identify it after a crash.
    """
    # A crash is an expected outcome here, so write no core dump, and let signals end the process at once.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    for number in signal.SIGINT, signal.SIGPROF:
        signal.signal(number, signal.SIG_DFL)
    try:
        keys = Replay(source.group)
        outcome = Outcome(source.position)
        if source.snapshot:
            report = keys.load(source.snapshot)
            outcome.damaged_at = report["damaged_at"]
            outcome.lost_bytes = report["lost_bytes"]
            # Damage at offset 0 affects the header, whose values can then not be trusted.
            is_header_intact = outcome.damaged_at or not outcome.lost_bytes
            if is_header_intact:
                outcome.snapshot_term = report["term"]
                outcome.snapshot_applied = report["applied"]
        outcome.has_gap, entries = source.read_log(outcome.snapshot_term)
        outcome.term = outcome.snapshot_term
        for position, term, payload in entries:
            outcome.position = position
            outcome.term = term
            if (position, term) in skip:
                continue
            PROGRESS.pack_into(progress, 0, position, term)
            # SIGPROF kills this process if the entry uses more CPU time than this.
            signal.setitimer(signal.ITIMER_PROF, timeout)
            if not keys.apply(payload):
                sender.send(RepairError(OLD_SCRIPTS) if _has_script(payload) else MALFORMED)
                return
            signal.setitimer(signal.ITIMER_PROF, 0)
            PROGRESS.pack_into(progress, 0, 0, 0)  # Position and term 0 mean that no entry is being applied.
        status = keys.status()
        outcome.keys = status["keys"]
        outcome.applied = status["applied"]
        outcome.watch_failures = status["watch_failures"]
        outcome.metadata = keys.metadata()
        if save:
            save(keys, outcome.position)
        sender.send(outcome)
    except (OSError, MemoryError) as error:
        sender.send(getattr(error, "strerror", None) or "out of memory")


def describe_commands(payload: bytes) -> str:
    """Summarize the Redis commands in a log entry's `payload`, such as "SET user:1, DEL user:2".

    Only the name and first argument of a command are shown, because the other arguments may be secret.
    """
    commands = []
    for arguments in _decode(payload):
        words = [repr(word[:60])[2:-1] for word in arguments[:2]]  # Escaped, but without the b'' around them.
        commands.append(" ".join(words))
    summary = ", ".join(commands[:COMMANDS_SHOWN])
    if len(commands) > COMMANDS_SHOWN:
        summary += f", and {len(commands) - COMMANDS_SHOWN} more"
    return summary or "none readable"


def _has_script(payload: bytes) -> bool:
    for words in _decode(payload):
        if words[0].lower() == b"once":  # The wrapped command follows two arguments.
            words = words[3:]
        if words and words[0].lower() == b"eval":
            return True
    return False


def _decode(payload: bytes) -> Iterator[list[bytes]]:
    """Yield the arguments of each command in a log entry, stopping at truncated data. See cext/kv/core/batch.c."""
    offset = ENTRY_HEADER

    def read_number() -> int:
        nonlocal offset
        value = 0
        # This is a varint of up to six bytes. Each has seven bits of the value, and a top bit if more follow.
        for shift in range(0, 42, 7):
            value |= (payload[offset] & 0x7F) << shift
            offset += 1
            if payload[offset - 1] < 0x80:
                break
        return value & 0xFFFF_FFFF  # Higher bits hold the database.

    def read_string(padding: int = 0) -> bytes:
        nonlocal offset
        length = read_number()
        offset += length + padding
        return payload[offset - length - padding : offset - padding]

    with contextlib.suppress(IndexError):
        while offset < len(payload):
            # The special argument count FLAG_BIT means that this record holds memory limit settings (16 bytes), not a
            # command. Skip it.
            count = read_number()
            if count == FLAG_BIT:
                offset += 16
            elif count:
                # In a command's record, FLAG_BIT is a flag and not part of the count.
                yield [read_string() for _ in range(count & ~FLAG_BIT)]
            else:
                # An argument count of 0 marks the header of a MULTI/EXEC transaction, which is skipped. The header
                # lists the WATCHed keys, each with an 8-byte version, and then the number of commands.
                for _ in range(read_number()):
                    read_string(padding=8)
                read_number()
