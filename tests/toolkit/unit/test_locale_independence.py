"""The C code must treat protocol text the same way in every locale.

Python sets LC_CTYPE from the environment. In a Turkish locale, "I" and "i" are then different letters to the C
library, so `strncasecmp` would not recognize the INFO command.
"""

import re
from pathlib import Path

C_SOURCES = Path(__file__).parents[3] / "cext"
LOCALE_DEPENDENT = re.compile(r"<ctype\.h>|\b(strn?casecmp|strcasestr|strcoll)\(")


def test_c_code_does_not_call_locale_dependent_character_functions() -> None:
    found = {
        str(path.relative_to(C_SOURCES))
        for path in C_SOURCES.rglob("*.[ch]")
        if LOCALE_DEPENDENT.search(path.read_text())
    }
    assert not found, "use the ASCII functions of fc/base/slice.h instead"
