"""A web application that counts visits in all its replicas together. Run it with `gunicorn app:app`."""

import logging

import ringkeep

logging.basicConfig(level=logging.INFO)
ringkeep.log_to(logging.getLogger("ringkeep"))
# Each worker runs this line, and all of them share one node. Do not use gunicorn's --preload.
db = ringkeep.from_env("data")


def app(environ, start_response):
    visits = db.incr("visits")
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [f"{visits}\n".encode()]
