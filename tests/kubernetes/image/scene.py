"""The application of examples/deploy, which also stores the path of each request."""

import app as example


def app(environ, start_response):
    if environ["PATH_INFO"] != "/health":
        example.db.put(environ["PATH_INFO"], "x")
    return example.app(environ, start_response)
