"""The import contract that keeps the servers and the toolkit out of the client's private modules."""

import tomllib

from tests.support.processes import ROOT


def test_contract_forbids_every_private_module_but_the_shared_package() -> None:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    [contract] = [each for each in contracts if "fastcore_client._shared" in each["name"]]
    client = ROOT / "src/client"
    private = set()
    for path in (client / "fastcore_client").rglob("_*"):
        if path.stem not in ("__init__", "__pycache__") and path.suffix in ("", ".py"):
            private.add(".".join(path.relative_to(client).with_suffix("").parts))
    assert set(contract["forbidden_modules"]) == private - {"fastcore_client._shared"}
