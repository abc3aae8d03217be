"""The verdicts of the day benchmark."""

import unittest

from day_homes import HOMES
from day_results import Request, Result, Row, rates_verdict

FAILED = Result(error="status 500")


def days(seconds: float, first_loads: int = 0, second_loads: int = 0) -> Result:
    return Result(requests=[Request(1, "turn", 0, 0, 1, seconds - 1, loads=first_loads),
                            Request(2, "turn", 0, 0, 1, 1, loads=second_loads)])


def rates(**predicted: float) -> Result:
    """The stand-in prefills 1,000 tokens/s, and decodes 50."""
    return Result(requests=[Request(1, "rates", 6000, 6000, 101, 8, first_token=6)], predicted=predicted)


class Verdicts(unittest.TestCase):
    def test_days(self) -> None:
        for want, sides in [
            ("ok", {"default": [days(110, 2)], "flags": [days(100)], "alone": [days(110)], "llama-server": [days(50)]}),
            ("ok", {"default": [days(100)], "flags": [FAILED, days(100)], "alone": [], "weaker": [None]}),
            ("MISS: over 1.1 times the best flags", {"default": [days(111)], "flags": [days(200), days(100), None]}),
            ("MISS: slower than one machine", {"default": [days(101)], "alone": [days(300), days(100)]}),
            ("MISS: slower than one machine", {"default": [days(101)], "alone": [days(300)], "weaker": [days(100)]}),
            ("MISS: 3 loads on day 1; 1 loads on day 2", {"default": [days(100, 3, 1)]}),
            ("MISS: the default failed", {"default": [FAILED]}),
            ("incomplete", {"default": [None]}),
            ("incomplete", {"default": [days(100)], "flags": [days(100), None], "alone": []}),
            ("incomplete", {"default": [days(100)], "flags": [days(100)], "alone": [FAILED]}),
        ]:
            self.assertEqual(Row(sides).verdict(), want, sides)

    def test_rates(self) -> None:
        for want, result in [
            ("ok", rates(prefill=1250, decode=37.5)),
            ("MISS: decode is off by over 25%", rates(prefill=1000, decode=37)),
            ("MISS: prefill is off by over 25%", rates(prefill=1260, decode=50)),
            ("MISS: no prefill rate", rates(decode=50)),
            ("MISS: failed", FAILED),
            ("incomplete", None),
        ]:
            self.assertEqual(rates_verdict(result), want, result)

    def test_only_an_outclassed_machine_is_weaker(self) -> None:
        for home, alone, weaker in [("12", [], []), ("12+12", ["3060"], []), ("12+8", ["3060", "4060"], []),
                                    ("16+cpu", ["4080"], []), ("three", ["4080"], ["3060", "4060"])]:
            for side, want in ("alone", alone), ("weaker", weaker):
                self.assertEqual([setup.machines[0].name for setup in HOMES[home].setups(side, [])], want, home)


if __name__ == "__main__":
    unittest.main()
