"""Four workers share a queue. Each job is done by one of them, and by another one if that one dies."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

import ringkeep

sent = set()


def work(mail):
    for job in mail.jobs(wait=1):  # a real worker has no wait, and runs until its store closes
        with job:  # done at the end; an exception gives the job back
            time.sleep(0.4)  # send the mail here
            sent.add(job.value["to"])


with ringkeep.connect(sys.argv[1]) as db:
    mail = db.bucket("default", codec="json").queue("mail")
    for user in range(20):
        mail.push({"to": f"user{user}@example.com"})
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, [mail] * 4))
    print(len(sent), "mails sent,", mail.stats().waiting, "jobs left")
