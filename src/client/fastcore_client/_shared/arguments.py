"""Types of command-line arguments."""

import argparse
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def positive(text: str) -> int:
    """Parse a command-line argument that must be a positive integer."""
    if not text.isdigit() or int(text) == 0:
        raise argparse.ArgumentTypeError(f"must be a positive integer, not {text!r}")
    return int(text)


def parse_argument(parse: Callable[[str], T], text: str) -> T:
    """Return `parse(text)`. A ValueError is converted so that argparse prints its message instead of a generic one."""
    try:
        return parse(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
