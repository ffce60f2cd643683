"""Runs a service under an unmodified `gunicorn -k gevent`. See docs/gunicorn.md.

Under the `fastcore` command, the gunicorn master reads the settings, creates the shared memory region and binds every
address. A stock master does none of this, and without `--preload` it never imports our code. The work is therefore
divided as follows:

    entry_point   the `app` object that gunicorn imports; it takes over the gevent worker's main loop
    worker        that main loop; the first worker after a start or reload does the master's work for the others
    fd_store      a small process that holds the result for as long as the master lives
    master        with `--preload`, keeps the master from exiting when its own options cannot be reloaded
"""
