"""A web application that counts visits in all its replicas together. Run it with `gunicorn app:app`."""

import ringkeep

# Each worker runs this line, and all of them share one node.
db = ringkeep.from_env("data")


def app(environ, start_response):
    # The probe does not use the store, so that a lost key cannot take all replicas out of service.
    answer = "ok" if environ["PATH_INFO"] == "/health" else db.incr("visits")
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [f"{answer}\n".encode()]
