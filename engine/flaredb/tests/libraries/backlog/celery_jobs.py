"""The task of Celery, and its producer: `celery_jobs.py JOBS BYTES`."""

import os
import sys

from celery import Celery

import ledger

app = Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])
record = app.task(ledger.record)

if __name__ == "__main__":
    queue, payload = os.environ["QUEUE"], "x" * int(sys.argv[2])
    for number in range(int(sys.argv[1])):
        record.apply_async((number, payload), queue=queue, task_id=f"{queue}:{number}")
