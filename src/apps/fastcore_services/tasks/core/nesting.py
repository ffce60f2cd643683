"""A fixed limit on how deeply JSON is nested.

JSON parsers are recursive. Without this limit, the same job could parse in one place and overflow the stack in another.
"""

import re
from itertools import accumulate

NESTING_MAX = 513
"""Maximum JSON nesting depth: one level for the job object, plus the 512 that the C parser (fc/proto/json.h) allows."""
TOO_DEEP = f"JSON must not be nested more than {NESTING_MAX} levels deep"

_ESCAPE = re.compile(rb"\\.", re.DOTALL)
_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_OTHER_BYTES = bytes(set(range(256)).difference(b'[{]}"'))


def is_too_deep(text: bytes) -> bool:
    """Return whether the JSON `text` is nested more than NESTING_MAX levels deep. Malformed JSON is tolerated."""
    if len(text) <= NESTING_MAX or text.count(b"[") + text.count(b"{") <= NESTING_MAX:
        return False
    # Reduce the text to quotes and to the signed bytes +1 and -1 for its brackets. Every other piece between quotes is
    # outside a string, and the running sum of those pieces is the depth.
    steps_and_quotes = _ESCAPE.sub(b"", text).translate(_STEPS, _OTHER_BYTES)
    steps = b"".join(steps_and_quotes.split(b'"')[::2])
    return max(accumulate(memoryview(steps).cast("b")), default=0) > NESTING_MAX
