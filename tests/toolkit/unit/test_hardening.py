"""The modules that face the network are compiled with the usual exploit mitigations."""

import subprocess
import sysconfig

import pytest

from tests.support.processes import ROOT


@pytest.mark.parametrize("name", ["_proxy", "_wsgi", "kvserver", "fanout"])
def test_module_has_stack_protector_fortified_calls_and_full_relro(name: str) -> None:
    (module,) = (ROOT / "src").rglob(name + sysconfig.get_config_var("EXT_SUFFIX"))
    elf = subprocess.check_output(["readelf", "--wide", "--dyn-syms", "--dynamic", "--segments", module], text=True)
    assert [mark for mark in ("__stack_chk_fail", "_chk@", "GNU_RELRO", "BIND_NOW") if mark not in elf] == []
