"""Draw the soak test's figure for the documentation: `python -m perf.report.soak_plot > docs/images/soak.svg`."""

from perf.report import plots
from perf.support import results
from perf.support.loadlib import ROOT

if __name__ == "__main__":
    saved = [result for result in results.load(ROOT / "perf/results") if result.module == "perf.load.gateway.soak"]
    print(plots.plot_over_time(sorted(saved, key=lambda result: result.at)), end="")
