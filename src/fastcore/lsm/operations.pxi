# Wrappers for the integrity and backup modules, which are imported lazily because they import this module.

def verify(location, *, progress=None):
    """Check a store for corruption and return a CheckReport. See `fastcore.lsm.integrity.verify`."""
    from fastcore.lsm import integrity
    return integrity.verify(location, progress=progress)


def repair(location, *, progress=None):
    """Repair a closed, damaged store and return a RepairReport. See `fastcore.lsm.integrity.repair`."""
    from fastcore.lsm import integrity
    return integrity.repair(location, progress=progress)


def backups(path):
    """Return the backups in the directory `path` as `fastcore.lsm.backup.Backup` tuples, oldest first."""
    from fastcore.lsm import backup
    return backup.backups(path)


def restore(path, target, number=None, *, bint verify=True, progress=None):
    """Create a store at `target` from a backup in the directory `path`, and return that Backup.

    Args:
        target: A directory that is absent or empty.
        number: The backup to restore. None means the newest.
        verify: Check every block first. A damaged backup then raises CorruptionError and creates no store.
        progress: Called with the bytes copied so far and the total.
    """
    from fastcore.lsm import backup
    return run_blocking(True, lambda: backup.restore(path, target, number, verify=verify, progress=progress))


def purge(path, *, keep):
    """Remove all but the newest `keep` backups in the directory `path`, and return the removed backup numbers."""
    from fastcore.lsm import backup
    return run_blocking(True, lambda: backup.purge(path, keep=keep))
