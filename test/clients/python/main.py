"""Runs one job with kafka-python for the client tests in test/e2e:

    python3 main.py members|peek key=value...

../golang/job.go specifies the jobs and their output. The members keep the library's default client ID.
"""
import sys
import threading
from urllib.parse import quote

import six

# The copy of six in kafka-python 2.0.2 cannot be imported from Python 3.12 on.
sys.modules.setdefault("kafka.vendor.six.moves", six.moves)

from kafka import KafkaConsumer  # noqa: E402


def member(job, name, leaving):
    consumer = KafkaConsumer(job["topic"], bootstrap_servers=job["bootstrap"].split(","), group_id=job["group"], auto_offset_reset="earliest")
    while not leaving.is_set():
        for records in consumer.poll(timeout_ms=100).values():
            for r in records:
                print("record", name, r.partition, r.offset, quote(r.value), flush=True)
    consumer.close()
    print("left", name, flush=True)


def peek(job):
    consumer = KafkaConsumer(job["topic"], bootstrap_servers=job["bootstrap"].split(","), group_id=job["group"])
    record = next(consumer)
    print("read", record.partition, record.offset)
    consumer.close()


def main():
    job = dict(arg.split("=", 1) for arg in sys.argv[2:])
    if sys.argv[1] == "peek":
        peek(job)
        return
    leaving = {}
    for line in sys.stdin:
        what, name = line.split()
        if what == "leave":
            leaving[name].set()
        else:
            leaving[name] = threading.Event()
            threading.Thread(target=member, args=(job, name, leaving[name])).start()
    for event in leaving.values():
        event.set()


main()
