"""Settings for serving static files."""

import functools
import mimetypes
import pathlib
import re
import stat
from collections.abc import Callable, Iterator
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field, ValidationInfo

from fastcore_services.common.config.base import Finding, Listed, Section
from fastcore_services.common.config.yaml_source import Path

# Types that Python's built-in table lacks, that differ between its versions, or that are filtered out of it.
WEB_TYPES = {
    "3gp": "video/3gpp",
    "apng": "image/apng",
    "atom": "application/atom+xml",
    "docx": "application/vnd.openxmlformats-officedocument.wordprocessingml.document",
    "eot": "application/vnd.ms-fontobject",
    "flac": "audio/flac",
    "gz": "application/gzip",
    "ico": "image/x-icon",
    "ics": "text/calendar",
    "js": "text/javascript",
    "m4a": "audio/mp4",
    "m4v": "video/mp4",
    "map": "application/json",
    "md": "text/markdown",
    "mjs": "text/javascript",
    "odp": "application/vnd.oasis.opendocument.presentation",
    "ods": "application/vnd.oasis.opendocument.spreadsheet",
    "odt": "application/vnd.oasis.opendocument.text",
    "ogg": "audio/ogg",
    "otf": "font/otf",
    "pptx": "application/vnd.openxmlformats-officedocument.presentationml.presentation",
    "rss": "application/rss+xml",
    "rtf": "application/rtf",
    "svg": "image/svg+xml",
    "ts": "video/mp2t",
    "ttf": "font/ttf",
    "webp": "image/webp",
    "woff": "font/woff",
    "woff2": "font/woff2",
    "xhtml": "application/xhtml+xml",
    "xlsx": "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
    "xml": "text/xml",
}
# Browsers render these types as pages. Python's table assigns them to extensions that nginx serves as downloads and
# that upload filters overlook, such as .rdf and .xsl, so only WEB_TYPES may assign them.
_PAGE_TYPE_SUFFIXES = ("/xml", "+xml", "/rfc822")


@functools.lru_cache
def _media_types(overrides: tuple[tuple[str, str], ...]) -> tuple[tuple[str, str], ...]:
    # A new MimeTypes instance excludes /etc/mime.types, which differs between servers.
    table = mimetypes.MimeTypes().types_map[True]
    built_in = {suffix[1:]: name for suffix, name in table.items() if not name.endswith(_PAGE_TYPE_SUFFIXES)}
    return tuple((built_in | WEB_TYPES | dict(overrides)).items())


def _matching(pattern: str, requirement: str) -> AfterValidator:
    def check(value: str) -> str:
        if not re.fullmatch(pattern, value) or not value.isprintable():
            raise ValueError(f"{value!r} must be {requirement}")
        return value

    return AfterValidator(check)


_NAME = r"(?!\.\.?(/|$))[^/]{1,255}"
LocalPath = Annotated[str, _matching(r".{1,1024}", "a path of 1 to 1024 printable characters")]
FileName = Annotated[str, _matching(f"({_NAME})?", "a file name such as index.html, or false")]
InnerPath = Annotated[LocalPath, _matching(f"/?{_NAME}(/{_NAME})*", "a file in the directory, such as /index.html")]
Candidate = Annotated[
    str,
    _matching(
        r"\{path\}(?!.*(\.\.|//|[{}]))(.{0,200}[^/])?", "{path} with an optional suffix; use fallback for a fixed path"
    ),
]
Extension = Annotated[str, _matching(r"[a-z0-9_+-]{1,32}", "a lower-case extension without a dot, such as html")]
HeaderValue = Annotated[str, _matching(r"[!-~]([ -~]{0,254}[!-~])?", "a header value of 1 to 256 ASCII characters")]
ContentType = Annotated[HeaderValue, _matching(r"[\w.+-]+/[\w.+-]+( ?;.*)?", "a media type such as text/html")]


class Static(Section):
    directory: LocalPath | None = None
    """The directory to serve. The route's `path` is removed from the request's path, as with nginx's `alias`.
    `{host}` inserts the request's host name.
    """
    file: LocalPath | None = None
    """A single file to serve for every request of the route, as an alternative to `directory`."""
    index: Annotated[FileName, BeforeValidator(lambda value: "" if str(value).lower() == "false" else value)] = (
        "index.html"
    )
    """The file for paths that end with a slash. `false` disables both it and the redirect that adds the slash."""
    fallback: InnerPath | None = None
    """A path below the route's `path`, such as `/index.html`, to which requests for missing files are redirected
    internally. A file is then sent with `Cache-Control: no-cache`.
    """
    try_files: Annotated[tuple[Candidate, ...], Listed, Field(min_length=1, max_length=8)] = ("{path}",)
    """The names to try in turn, as in `["{path}", "{path}.html", "{path}/index.html"]`. With several, a directory is
    not redirected to add a slash.
    """
    follow_symlinks: bool = False
    """Also follow symbolic links that leave `directory`, as nginx does. Do not enable it for uploaded content."""
    precompressed: bool = False
    """Serve `NAME.br` or `NAME.gz` in place of `NAME` if it exists and the client accepts it."""
    cache_control: HeaderValue | None = None
    """The `Cache-Control` header of files, such as `max-age=31536000, immutable`. Errors do not get it."""
    dotfiles: bool = False
    """Serve files and directories whose names start with a dot. `.well-known` is always served."""
    types: Annotated[dict[Extension, ContentType], Field(max_length=2000)] = {}
    """Additions and overrides for the media types by extension, as in `{txt: "text/plain; charset=utf-8"}`."""

    def media_types(self) -> tuple[tuple[str, str], ...]:
        """Return all (extension, Content-Type) pairs."""
        return _media_types(tuple(self.types.items()))


def _expand(value: Any, route: ValidationInfo) -> Any:
    if not isinstance(value, str):
        return value
    key = "file" if route.data.get("exact") else "directory"
    return {key: value}


StaticOrPath = Annotated[Static, BeforeValidator(_expand)]


def check_static(at: Path, static: Static, warn: Callable[[Path, str], None]) -> Iterator[Finding]:
    """Yield the errors in a `static` section. A missing path is only a warning, because it may be deployed later."""
    path = static.directory or static.file
    if path is None or (static.directory and static.file):
        yield at, "static must have exactly one of directory and file"
        return
    if static.file:
        for key in sorted(static.model_fields_set & {"index", "fallback", "try_files", "follow_symlinks", "dotfiles"}):
            yield (*at, key), f"{key} has no effect without `directory`"
    if static.directory and "{host}" in path:
        # The host is unknown here, so check the directory that contains the hosts' directories.
        before_host, _, _ = path.partition("{host}")
        parent, _, _ = before_host.rpartition("/")
        path = parent or "."
    without_host = (static.directory or "").replace("{host}", "", 1)
    if re.search(r"\{[a-z.]+\}", without_host):
        yield (*at, "directory"), "the only placeholder in a directory is one {host}"
    try:
        mode = pathlib.Path(path).stat().st_mode
    except OSError as error:
        warn(at, f"cannot serve {path}: {error.strerror}")
        return
    if static.file and not stat.S_ISREG(mode):
        yield at, f"{path} must be a regular file; to serve a directory, use `static: {{directory: PATH}}`"
    if static.directory and not stat.S_ISDIR(mode):
        yield at, f"{path} must be a directory; to serve one file, use `static: {{file: PATH}}`"
