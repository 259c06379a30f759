"""Turns the paired measurements of cost.py into ratios, and decides whether they show a difference."""

import math
import statistics
from dataclasses import dataclass

# A smaller difference is not reported.
TOLERANCE = 0.03
# A confidence interval that reaches further from 1 does not show that the builds are equal.
RESOLUTION = 0.10

# The two-sided 99% quantiles of Student's t distribution, by the number of rounds. More rounds use the last.
T_QUANTILES = {2: 63.66, 3: 9.92, 4: 5.84, 5: 4.60, 6: 4.03, 7: 3.71, 8: 3.50, 10: 3.25, 15: 2.98, 30: 2.76}
ROUNDS_MIN = min(T_QUANTILES)


@dataclass(frozen=True)
class Measurement:
    operations: float
    cpu_us_per_operation: float
    written_bytes: int
    per_second: float


@dataclass(frozen=True)
class Ratio:
    """The geometric mean of the ratios new/old, with its 99% confidence interval."""

    mean: float
    low: float
    high: float

    @classmethod
    def of(cls, new: list[float], old: list[float]) -> "Ratio":
        logs = [math.log(one / other) for one, other in zip(new, old)]
        quantile = T_QUANTILES[max(rounds for rounds in T_QUANTILES if rounds <= len(logs))]
        mean, margin = statistics.mean(logs), quantile * statistics.stdev(logs) / math.sqrt(len(logs))
        return cls(math.exp(mean), math.exp(mean - margin), math.exp(mean + margin))

    def is_different(self) -> bool:
        return abs(self.mean - 1) > TOLERANCE and not self.low <= 1 <= self.high

    def __str__(self) -> str:
        return f"{self.mean:.2f} ({self.low:.2f}-{self.high:.2f})"


def bytes_per_operation(rounds: list[Measurement]) -> float:
    """Uses the total of all rounds, because flushes come in bursts."""
    return sum(run.written_bytes for run in rounds) / sum(run.operations for run in rounds)


HEADER = (
    f"{'':10}{'new/old: CPU':>20}{'bytes':>7}{'rate':>20}   "
    f"{'new, old: CPU us':>16}{'bytes':>16}{'per second':>18}"
)


def compare(name: str, new: list[Measurement], old: list[Measurement], writes: bool) -> tuple[str, str]:
    """Returns a workload's row of the table, and its verdict."""
    cpus = [[run.cpu_us_per_operation for run in rounds] for rounds in (new, old)]
    rates = [[run.per_second for run in rounds] for rounds in (new, old)]
    written = [bytes_per_operation(rounds) for rounds in (new, old)]
    cpu, rate = Ratio.of(*cpus), Ratio.of(*rates)
    written_ratio = f"{written[0] / max(written[1], 1):.2f}" if writes else "-"

    row = f"{name:10}{cpu!s:>20}{written_ratio:>7}{rate!s:>20}   "
    row += "".join(f"{statistics.median(values):8.1f}" for values in cpus)
    row += "".join(f"{value:8.0f}" for value in written)
    row += "".join(f"{statistics.median(values):9.0f}" for values in rates)

    ratios = {"CPU time": cpu, "rate": rate}
    found = [f"{label} {ratio.mean - 1:+.0%}" for label, ratio in ratios.items() if ratio.is_different()]
    if found:
        return row, f"{name}: {', '.join(found)}"
    is_precise = 1 - RESOLUTION <= cpu.low and cpu.high <= 1 + RESOLUTION
    verdict = "no difference" if is_precise else "inconclusive, so raise ROUNDS"
    return row, f"{name}: {verdict} (CPU time between {cpu.low - 1:+.0%} and {cpu.high - 1:+.0%})"
