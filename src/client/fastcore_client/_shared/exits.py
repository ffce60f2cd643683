"""Exit statuses of the `fastcore` and `fastcore-client` commands, following sysexits.h where possible."""

OK = 0
FAILED = 1  # The operation failed.
USAGE = 2  # Invalid arguments, as in argparse.
UNAVAILABLE = 69  # EX_UNAVAILABLE: an address is in use, or a child process failed to start
NO_INPUT = 66  # EX_NOINPUT: a file is missing or unreadable as text
NO_PERMISSION = 77  # EX_NOPERM: permission was denied
CONFIG = 78  # EX_CONFIG: the settings are invalid

EXIT_STATUSES = """\
exit status: 0 ok; 1 failed; 2 invalid usage; 66 a file is missing or unreadable; 69 an address is in use or a service
failed to start; 77 permission denied; 78 invalid settings (every error is printed with its line)"""


class CommandError(Exception):
    """Makes the command print `message` to standard error and exit with `status`, without a traceback."""

    def __init__(self, message: str, status: int = FAILED):
        super().__init__(message)
        self.status = status
