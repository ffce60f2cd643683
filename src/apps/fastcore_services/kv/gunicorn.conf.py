"""gunicorn's settings for the key-value store: `gunicorn -c gunicorn.conf.py fastcore_services.kv:app`.

The settings file is named by FASTCORE_KV_CONFIG; FASTCORE_KV_<NAME> override single settings.
"""

from fastcore_services.kv.serving import options_from_environment

globals().update(options_from_environment())
