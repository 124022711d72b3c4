"""The grammar of durations and sizes."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.units import parse_duration, parse_size


class UnitsTests(SynchronousTestCase):
    def test_durations(self):
        right = {
            "90": 90, "0": 0, ".5": 0.5, "1e3": 1000, "+5": 5, "1_000": 1000, "1.5h": 5400,
            "1h30m": 5400, "1h 30min": 5400, "30M": 1800, "500ms": 0.5, "100MS": 0.1, " 5 s ": 5,
            "7d": 604800, "2 weeks": 1209600, "1m0.5s": 60.5,
        }  # fmt: skip
        self.assertEqual({text: parse_duration(text) for text in right}, right)

    def test_sizes(self):
        right = {
            "1048576": 1 << 20, "32MiB": 32 << 20, "1GiB": 1 << 30, "1Gi": 1 << 30, "0": 0,
            "10MB": 10**7, "10 mb": 10**7, "10M": 10**7, "1.5KiB": 1536, "7B": 7, "1e6": 10**6,
            "9223372036854775807": (1 << 63) - 1,
        }  # fmt: skip
        self.assertEqual({text: parse_size(text) for text in right}, right)

    def test_refused_in_one_short_line(self):
        neither = ["", " ", "-1", "nan", "inf", "1e999", "1,5", "1 2", "٣", "1\n2", "9" * 10**6]
        for parse, wrong in (
            (parse_duration, ["s", "1h30", "30m1h", "1s1s", "1y", "1MiB", "1.2.3s"]),
            (parse_size, ["MiB", "1.5", "1.5B", "1GiB1MiB", "1s", "1Mbit"]),
        ):
            for text in neither + wrong:
                message = str(self.assertRaises(ValueError, parse, text))
                self.assertRegex(message, r"\A'.{0,70} is no (duration|size): write .*\Z")
