"""The job of the Python libraries."""

import os


def record(number: int, _payload: str) -> None:
    with open(os.environ["LEDGER"], "a", encoding="ascii") as ledger:
        ledger.write(f"{number:9}\n")
