"""The actor of dramatiq, and its producer: `dramatiq_jobs.py JOBS BYTES`."""

import os
import sys

import dramatiq
from dramatiq.brokers.redis import RedisBroker

import ledger

dramatiq.set_broker(RedisBroker(url=os.environ["REDIS_URL"]))
record = dramatiq.actor(queue_name=os.environ["QUEUE"])(ledger.record)

if __name__ == "__main__":
    for number in range(int(sys.argv[1])):
        record.send(number, "x" * int(sys.argv[2]))
