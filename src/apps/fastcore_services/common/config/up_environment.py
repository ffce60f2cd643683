"""The settings that `fastcore up` supplies to its gateway.

The gateway watches its config file. Ordinary variables would override the file and hide edits, so these settings are
merged with each version of it.
"""

from typing import Any

import msgspec

VARIABLE = "FASTCORE_UP_GATEWAY_SETTINGS"


class SuppliedSettings(msgspec.Struct):
    """The value of VARIABLE, which is encoded as JSON."""

    console: list[dict[str, str]]
    """The instances to add to the console, unless it already has their URLs."""
    access_log: str | None
    """The default of `access_log`."""
    control_token: str
    """The token that the gateway shares with the other services, and that therefore cannot change."""
    token_source: str
    """The result of `token_source` for the config file with which `fastcore up` started."""

    def merge_into(self, data: dict[str, Any]) -> list[tuple[str | int, ...]]:
        """Add these settings to the unvalidated settings `data`, and return the paths that they determine."""
        paths: list[tuple[str | int, ...]] = []
        console = data.setdefault("console", [])
        if isinstance(console, list):
            urls = {str(instance.get("url")).rstrip("/") for instance in console if isinstance(instance, dict)}
            for instance in self.console:
                if instance["url"] not in urls:
                    paths.append(("console", len(console)))
                    console.append(instance)
        if self.access_log is not None and "access_log" not in data:
            data["access_log"] = self.access_log
            paths.append(("access_log",))
        data["control_token"] = self.control_token
        return [*paths, ("control_token",)]


def token_source(document: Any) -> str:
    """Return a string that identifies how the parsed config file `document` sets the token."""
    return repr(document.get("control_token") if isinstance(document, dict) else None)
