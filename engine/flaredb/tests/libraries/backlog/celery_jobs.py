"""The task of Celery, and its producer: `celery_jobs.py FIRST END BYTES`."""

import os
import sys

from celery import Celery

import ledger

app = Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
record = app.task(ledger.record)

if __name__ == "__main__":
    first, end, size = map(int, sys.argv[1:])
    queue, payload = os.environ["QUEUE"], "x" * size
    for number in range(first, end):
        record.apply_async((number, payload), queue=queue, task_id=f"{queue}:{number}")
