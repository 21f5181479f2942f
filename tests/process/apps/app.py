"""A web application for gunicorn. All its configuration is in the environment. `src/deployment.rs` lists the
requests. It has no code for shutting down: the end of the process closes the store."""

import ringkeep

db = ringkeep.from_env("data")


def answer(action, key, body):
    if action == "put":
        db[key] = body
        return ""
    if action == "incr":
        return str(db.incr(key))
    if action == "scan":
        return "".join(f"{key.decode()} {value.decode()}\n" for key, value in db.scan(prefix=key))
    if action == "archived":
        db.cluster.wait_archived()
        return ""
    if action == "startup":
        db.ready(1)
        return ""
    status = db.cluster.status()
    return f"{status.health} {len(status.members)} {status.notes}"


def app(environ, start_response):
    _, action, key = environ["PATH_INFO"].split("/")
    try:
        status, text = "200 OK", answer(action, key, environ["wsgi.input"].read())
    except ringkeep.errors.Error as error:
        status = "500 Internal Server Error" if error.maybe_applied else "503 Service Unavailable"
        text = f"{type(error).__name__}: {error}"
    body = text.encode()
    start_response(status, [("Content-Length", str(len(body)))])
    return [body]
