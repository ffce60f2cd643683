# Functions that concern the whole process, rather than one node. Included by kvserver.pyx.


def command_docs():
    """Return the reply to `COMMAND DOCS` in RESP3, which describes all commands of the server."""
    cdef fc_resp_out out = fc_resp_out_growing(max=1 << 24, protocol=3)
    try:
        fc_kvserver_command_docs(&out)
        if out.failed:
            raise MemoryError
        return out.p[:out.n]
    finally:
        fc_resp_out_free(&out)


def use_one_heap():
    """Make all threads share one malloc arena, so that keys load faster and use less memory.

    This affects the whole process. Call it before any thread is started.
    """
    fc_kvserver_use_one_heap()


def take_events():
    """Remove and return the queued log events of this process's nodes, oldest first.

    Each is a tuple of the `logging` level, the group number or None, and the text. The queue is bounded, so call this
    regularly.
    """
    cdef fc_event event
    events = []
    # The bound ends the loop even if other threads keep adding events.
    while len(events) <= FC_EVENT_QUEUE_MAX and fc_event_take(&event):
        count_drops(event.dropped)
        group = None if event.group == FC_EVENT_NO_GROUP else event.group
        events.append((event.level, group, event.text.decode(errors="replace")))
    return events


def take_failed_logins():
    """Remove and return the recent failed logins, as tuples of the credential's name, the address and a count."""
    cdef fc_failed_login login
    logins = []
    while fc_failed_login_take(&login):
        logins.append((login.credential.decode(), login.address.decode(), login.count))
    return logins


def set_fatal_log(int fd):
    """Set the file descriptor to which a node writes its pending log messages and the error before a fatal abort.

    The default is standard error. The messages bypass Python's logging, because memory may be exhausted.
    """
    fc_fatal_set_fd(fd)


fc_fatal_set_writer(write_record)
if sys.__stderr__ is None:  # The process started without stderr, so descriptor 2 may be an unrelated file or socket.
    fc_fatal_set_fd(-1)
