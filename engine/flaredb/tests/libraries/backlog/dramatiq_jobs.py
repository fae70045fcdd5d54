"""The actor of dramatiq, and its producer: `dramatiq_jobs.py FIRST END BYTES`."""

import os
import sys

import dramatiq
from dramatiq.brokers.redis import RedisBroker

import ledger

dramatiq.set_broker(RedisBroker(url=os.environ["REDIS_URL"]))
record = dramatiq.actor(queue_name=os.environ["QUEUE"])(ledger.record)

if __name__ == "__main__":
    first, end, size = map(int, sys.argv[1:])
    for number in range(first, end):
        record.send(number, "x" * size)
