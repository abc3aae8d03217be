import contextlib
import io
import tempfile
import unittest
from dataclasses import replace
from pathlib import Path

from dynamo_results import Case, Run, Stats, append_run, read_runs, summarize, with_virtual

PEER = Stats(mean=10, p50=5, p95=20, worst=40, itl_ms=30, hit_rate=0.5, failures=0)


def runs(fleet="equal", load=0.9, **tandem):
    routers = {"tandem": replace(PEER, **{"mean": 8} | tandem), "dynamo": replace(PEER, mean=20), "dynamo:scale=8": PEER}
    return [Run(Case(fleet, "agents", load), seed, "method", 1, 1, 0, 0, 0.1, routers) for seed in (1, 2, 3)]


class Verdicts(unittest.TestCase):
    def test_targets(self):
        for name, results, want in [
            ("all met", runs(), True),
            ("ahead of the default only", runs(mean=9.5), False),
            ("unlike workers ask for more", runs("unlike"), False),
            ("a higher p95", runs(p95=21), False),
            ("a longer worst TTFT", runs(worst=41), False),
            ("the tail has no target at a low load", runs(load=0.6, worst=41), True),
            ("a failed request", runs(failures=1), False),
            ("one bad seed does not move the median", runs()[:2] + runs(mean=100)[2:], True),
            ("a late client leaves too few seeds", runs()[:2] + [replace(runs()[2], late_max_ms=1000)], False),
            ("another build is not mixed in", runs()[:2] + [replace(runs()[2], method="other")], False),
        ]:
            with self.subTest(name), contextlib.redirect_stdout(io.StringIO()):
                self.assertEqual(summarize(results), want)

    def test_replays_in_virtual_time(self):
        live = [replace(run, routers=run.routers | {"round-robin": replace(PEER, mean=40)}) for run in runs()]
        for name, means, rate, want in [
            ("all met", {}, 1, True),
            ("transfer must pay", {"engines, 10 Gbit/s": 9}, 1, False),
            ("the engines are not like the workers", {"engines, round robin": 30}, 1, False),
            ("sim flatters the router", {"sim": 3}, 1, False),
            ("other requests are not mixed in", {"sim": 3}, 2, True),
        ]:
            means = {"engines, 10 Gbit/s": 8, "engines, round robin": 42, "sim": 4, "sim, round robin": 20} | means
            routers = {router: replace(PEER, mean=mean) for router, mean in means.items()}
            virtual = [replace(run, rate=rate, routers=routers) for run in runs()]
            with self.subTest(name), contextlib.redirect_stdout(io.StringIO()):
                self.assertEqual(summarize(with_virtual(live, virtual)), want)

    def test_results_are_read_back(self):
        with tempfile.TemporaryDirectory() as directory:
            path = Path(directory) / "results.jsonl"
            for run in runs():
                append_run(path, run)
            self.assertEqual(read_runs(path), runs())


if __name__ == "__main__":
    unittest.main()
