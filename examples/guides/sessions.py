"""Keeps the sessions of a web server. A session ends half an hour after the user's last request."""

import secrets
import sys
import time

import ringkeep

IDLE = 30 * 60  # seconds


def sign_in(sessions: ringkeep.Bucket[dict[str, str]], user: str) -> str:
    """Returns the id of a new session, for a cookie in the browser."""
    cookie = secrets.token_urlsafe()
    sessions.put(f"session:{cookie}", {"user": user}, ttl=IDLE)
    return cookie


def visit(sessions: ringkeep.Bucket[dict[str, str]], cookie: str) -> dict[str, str] | None:
    """Returns the session, and lets it live for another half an hour. Returns None if it has ended."""
    sessions.touch(f"session:{cookie}", ttl=IDLE)
    return sessions.get(f"session:{cookie}")


with ringkeep.connect(sys.argv[1]) as db:
    sessions = db.bucket("default", codec="json")
    cookie = sign_in(sessions, "ada")
    for _ in range(20):
        time.sleep(0.1)  # Ada reads a page
        visit(sessions, cookie)
    print("signed in:", sessions[f"session:{cookie}"]["user"])
    sessions.delete(f"session:{cookie}")
    print("after signing out:", visit(sessions, cookie))
