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
    # Keep only the quotes and brackets. An opening bracket becomes the signed byte +1, and a closing one -1.
    steps_and_quotes = _ESCAPE.sub(b"", text).translate(_STEPS, _OTHER_BYTES)
    # Splitting at the quotes gives pieces that are alternately outside and inside strings. Keep those outside.
    steps = b"".join(steps_and_quotes.split(b'"')[::2])
    depths = accumulate(memoryview(steps).cast("b"))
    return max(depths, default=0) > NESTING_MAX
