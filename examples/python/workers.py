"""A web server whose worker processes share one node:

    gunicorn --workers 4 --threads 8 workers:app

The first worker that opens the directory runs the node; the others are its clients. If its process ends,
another worker takes over.
"""

import os

import ringkeep

db = ringkeep.open(os.environ.get("DATA", "data"), attach=True)


def app(environ, start_response):
    key = environ["PATH_INFO"]
    try:
        if environ["REQUEST_METHOD"] == "PUT":
            db[key] = environ["wsgi.input"].read()
            status, body = "204 No Content", None
        else:
            body = db.get(key)
            status = "404 Not Found" if body is None else "200 OK"
    except ringkeep.errors.Error as error:
        # 503: nothing was stored. 500: the write may have been applied, so the caller has to decide whether
        # to retry.
        status = "500 Internal Server Error" if error.maybe_applied else "503 Service Unavailable"
        body = str(error).encode()
    start_response(status, [("Content-Length", str(len(body or b"")))])
    return [body or b""]
