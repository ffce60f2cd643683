"""The subcommands of `fastcore`. In each module, `add` registers the command and `run` executes it."""

SUMMARIES = {
    "gateway": "Run the API gateway.",
    "tasks": "Run the Faktory-compatible task queue broker.",
    "worker": "Run the jobs of a fastcore_client App.",
    "realtime": "Run the real-time server (Centrifugo and Yjs protocols).",
    "kv": "Run the Redis-compatible key-value store.",
    "up": "Run all services on this machine, with your application or demos.",
    "status": "Say what is wrong with a running system, and list the processes of `fastcore up`.",
    "backup": "Back up everything that `fastcore up` keeps.",
    "restore": "Restore the directory of `fastcore up` from a backup.",
    "check": "Check a settings file and print every error with its line.",
    "api-key": "Generate an API key and its gateway config entry.",
    "demo": "Run the demo application (Falcon, served by FastcoreWorker).",
    "store": "Inspect, repair and back up an embedded store, such as the data directory of `fastcore tasks`.",
}
"""The commands by name. `fastcore --help` lists them without importing their modules."""
