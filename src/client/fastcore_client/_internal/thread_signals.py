"""Keeps the application's signals away from the client's own threads."""

import os
import signal
import threading

FAULTS = ("SIGSEGV", "SIGBUS", "SIGFPE", "SIGILL", "SIGABRT")


def leave_signals_to_other_threads() -> None:
    """Block all signals but faults in this thread, because the application's threads may block them or wait for them.

    Under gevent, the caller is a greenlet on the main thread, where the application runs too. Then this does nothing.
    """
    is_main_thread = threading.get_native_id() == os.getpid()
    if not is_main_thread and hasattr(signal, "pthread_sigmask"):
        faults = {getattr(signal, name, None) for name in FAULTS}
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals() - faults)
