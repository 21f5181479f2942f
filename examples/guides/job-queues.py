"""A worker sends four mails at a time. If it dies, another one sends those that it had begun."""

import sys
import time

import ringkeep

sent: set[str] = set()


def send(job: ringkeep.Claim[dict[str, str]]) -> None:
    time.sleep(0.4)  # send the mail here; after an exception, the job runs again later
    sent.add(job.value["to"])


with ringkeep.connect(sys.argv[1]) as db:
    mail = db.bucket("default", codec="json").queue("mail")
    for user in range(20):
        mail.push({"to": f"user{user}@example.com"})
    mail.work(send, concurrency=4, wait=1)  # without wait, it runs until SIGTERM or close
    print(len(sent), "mails sent,", mail.stats().waiting, "jobs left")
