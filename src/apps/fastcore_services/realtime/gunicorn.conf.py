"""gunicorn's settings for the real-time backend: `gunicorn -c gunicorn.conf.py fastcore_services.realtime:app`.

The settings file is named by FASTCORE_REALTIME_CONFIG; FASTCORE_REALTIME_<NAME> override single settings.
"""

from fastcore_services.realtime.serving import options_from_environment

globals().update(options_from_environment())
