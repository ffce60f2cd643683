# What an operator does with a store; the work is in modules of its own, which need this one.

def verify(where, *, progress=None):
    """Look at everything of a store that nobody has open: a fastcore.lsm.integrity.CheckReport. See there."""
    from fastcore.lsm import integrity
    return integrity.verify(where, progress=progress)


def repair(where, *, progress=None):
    """Make a damaged store one that opens again: a fastcore.lsm.integrity.RepairReport. See there."""
    from fastcore.lsm import integrity
    return integrity.repair(where, progress=progress)


def backups(path):
    """The backups in a folder: fastcore.lsm.backup.Backup, the oldest first."""
    from fastcore.lsm import backup
    return backup.backups(path)


def restore(path, target, number=None, *, bint verify=True, progress=None):
    """Make a store at target of a backup in the folder path, of the newest unless a number is given. See
    fastcore.lsm.backup."""
    from fastcore.lsm import backup
    return off_the_hub(True, lambda: backup.restore(path, target, number, verify=verify, progress=progress))


def purge(path, *, keep):
    """Remove all but the newest backups of a folder; the numbers of those that are gone."""
    from fastcore.lsm import backup
    return off_the_hub(True, lambda: backup.purge(path, keep=keep))
