"""Problems: what is wrong with a running system, from the point of view of the application's users.

conditions.py   A service's table of conditions, each with its name, severity, delay and advice.
checks.py       The checks that all services share. A check reads memory, and yields what it observes.
tracker.py      Turns observations that last into problems, and closes those that have ended.
listing.py      Merges the problems of several instances into one list, with causes first.
notifier.py     Posts changes of that list to a webhook, once for a whole fleet.
monitor.py      Runs all of this in one worker, and shares the result with the others.
"""
