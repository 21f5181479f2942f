"""Switches a new checkout on and off. Requests read the flag from the memory of their own process."""

import sys
import time

import ringkeep


def checkout(flags: ringkeep.Mirror[list[str]], user: str) -> str:
    return "new" if user in flags.get("flags:checkout", []) else "old"


with ringkeep.connect(sys.argv[1]) as db:
    settings = db.bucket("default", codec="json")
    flags = settings.mirror(prefix="flags:")  # once, when the process starts
    for users in [["ada"], ["ada", "bob"], []]:
        settings.put("flags:checkout", users)  # any process can do this
        flags.sync()  # only needed to see a change right now
        print("Ada:", checkout(flags, "ada"), " Bob:", checkout(flags, "bob"))
        time.sleep(0.7)
