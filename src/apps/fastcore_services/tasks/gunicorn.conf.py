"""gunicorn's settings for the task queue: `gunicorn -c gunicorn.conf.py fastcore_services.tasks:app`.

The settings file is named by FASTCORE_TASKS_CONFIG; FASTCORE_TASKS_<NAME> override single settings.
"""

from fastcore_services.tasks.serving import options_from_environment

globals().update(options_from_environment())
