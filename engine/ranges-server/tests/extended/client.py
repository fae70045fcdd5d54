"""Appends to lists and reads them over HTTPS, until a file exists. Prints the history.

Usage: TOKEN=... client.py DOMAIN CA_FILE STOP_FILE. See history.rs for the format.
"""

import http.client
import itertools
import json
import os
import random
import ssl
import sys
import time
import uuid

DOMAIN, CA_FILE, STOP_FILE = sys.argv[1:]
KEYS = ["a0", "a1", "z2", "z3"]
CONTEXT = ssl.create_default_context(cafile=CA_FILE)


def send(path: str, steps: list[dict[str, object]]) -> list[str | None]:
    """Repeats a request on any node, under one ID, until it has a reply."""
    headers = {
        "Authorization": f"Bearer {os.environ['TOKEN']}",
        "Request-Id": f"{time.time_ns() // 1_000_000}-{uuid.uuid4().hex}",
    }
    while True:
        host = f"db-{random.randrange(5)}.{DOMAIN}"
        connection = http.client.HTTPSConnection(host, 7900, timeout=3, context=CONTEXT)
        try:
            connection.request("POST", f"{path}?timeout=2s", json.dumps(steps), headers)
            response = connection.getresponse()
            body = json.load(response)
        except ssl.SSLCertVerificationError:
            raise
        except (OSError, http.client.HTTPException):
            time.sleep(0.05)
            continue
        finally:
            connection.close()
        # One reply in five is dropped, as if its connection had broken.
        if response.status == 200 and random.random() < 0.8:
            return list(body)
        assert response.status == 200 or body["error"] in ("unavailable", "uncertain"), body


def main() -> None:
    for element in itertools.count(1, 2):
        if os.path.exists(STOP_FILE):
            return
        keys, started = random.sample(KEYS, 2), time.time_ns()
        appended = element if random.random() < 0.5 else None
        if appended is None:
            lists = send("/v1/read", [{"key": key} for key in keys])
        else:
            command = {"append": f"{element} "}
            lists = send("/v1/write", [{"key": key, "command": command} for key in keys])
        steps = [[key, appended, text or ""] for key, text in zip(keys, lists, strict=True)]
        print(json.dumps([started, time.time_ns(), steps]), flush=True)
        time.sleep(0.05)


main()
