"""`fastcore gateway usage`: prints the consumers' usage per day or month."""

import argparse
import csv
import itertools
import json
import re
import sys
from collections.abc import Iterable
from typing import Any
from urllib.parse import urlencode

from fastcore_client._shared.exits import OK
from fastcore_services.cli.commands.common import command, format_table
from fastcore_services.cli.gateway_access import add_gateway_flags, config_file, connect

PAGE = 10_000
COLUMNS = "period", "consumer", "units", "requests"
# Where a spreadsheet would see the start of a formula. In many locales, it also splits cells at semicolons.
_FORMULA_START = re.compile(r"(^|;)(?=[\s\"]*[-=+@])")
EXAMPLES = """\
  fastcore gateway usage                                   this month's usage of all consumers
  fastcore gateway usage acme --by day                     each day of this month
  fastcore gateway usage --from 2027-01 --format csv       one month, for invoices
  fastcore gateway usage --from 2027-01 --to 2027-12 --format jsonl

Days and months are those of UTC, and a period without usage has no row. FASTCORE_GATEWAY_CONSUMERS_TOKEN can take the
place of the control_token. The output is complete only if the exit status is 0."""

Rows = Iterable[dict[str, Any]]


def add(subparsers: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Register the `usage` subcommand."""
    parser = command(subparsers, "usage", "Print the consumers' units and requests per day or month.", EXAMPLES)
    parser.add_argument(
        "consumer", metavar="CONSUMER", nargs="?", help="a consumer's name, or PROVIDER/SUBJECT (default: all)"
    )
    parser.add_argument("--by", choices=("day", "month"), default="month", help="the length of the periods (month)")
    parser.add_argument(
        "--from", dest="first", metavar="PERIOD", help="the first day or month (default: the month of --to)"
    )
    parser.add_argument(
        "--to", dest="last", metavar="PERIOD", help="the last one (default: --from if that is a month, or else today)"
    )
    parser.add_argument("--format", choices=_PRINTERS, default="table", help="the format of the output (table)")
    add_gateway_flags(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Print all rows, and return the exit status."""
    client = connect(arguments, config_file(arguments), accepts_consumers_token=True)
    query = {"consumer": arguments.consumer, "by": arguments.by, "from": arguments.first, "to": arguments.last}
    given = {name: value for name, value in query.items() if value is not None}
    pages = client.pages("/usage?" + urlencode({**given, "limit": PAGE}))
    first_page = next(pages)  # A refused request must not print a heading.
    _PRINTERS[arguments.format](itertools.chain(first_page, itertools.chain.from_iterable(pages)))
    return OK


def _print_table(rows: Rows) -> None:
    table = [[column.upper() for column in COLUMNS]]
    table += ([row["period"], row["consumer"], f"{row['units']:,}", f"{row['requests']:,}"] for row in rows)
    for line in format_table(table, text_columns=2):
        print(line)


def _print_csv(rows: Rows) -> None:
    writer = csv.DictWriter(sys.stdout, COLUMNS, extrasaction="ignore", lineterminator="\n")
    writer.writeheader()
    for row in rows:
        # A subject comes from a token, so a customer may have chosen it. The apostrophe marks it as text.
        writer.writerow(row | {"consumer": _FORMULA_START.sub(r"\1'", row["consumer"])})


def _print_json_lines(rows: Rows) -> None:
    sys.stdout.writelines(json.dumps(row) + "\n" for row in rows)


_PRINTERS = {"table": _print_table, "csv": _print_csv, "jsonl": _print_json_lines}
