"""The picture of the ring."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cluster.ring_picture import COLUMNS, MARKS, ROWS, draw_ring, mark_of

TERMINAL_COLUMNS = 80


def name_of(number: int) -> str:
    """Return a member's name."""
    return f"node-{number}"


def draw(owners: Sequence[int], members: int) -> list[str]:
    """Draw a ring. *owners* are numbers from 0."""
    owned = Counter(owners)
    legend = [
        (name_of(number), str(owned[number]), f"{owned[number] / len(owners):.1%}")
        for number in range(members)
    ]
    return draw_ring([name_of(number) for number in owners], legend)


def circle(lines: list[str]) -> list[str]:
    """Return the part with the circle, at full width."""
    return [line[:COLUMNS].ljust(COLUMNS) for line in lines]


def marks(lines: list[str]) -> set[str]:
    """Return the characters of the circle."""
    return set("".join(circle(lines))) - {" "}


class NarrowTests(SynchronousTestCase):
    """A terminal that is narrower than circle and legend together."""

    def test_legend_below(self) -> None:
        """The legend is below the circle."""
        owners, legend = ["a", "b"] * 8, [("a", "8", "50.0%"), ("b", "8", "50.0%")]
        beside, below = draw_ring(owners, legend, 80), draw_ring(owners, legend, 50)
        self.assertEqual(len(beside), ROWS)
        self.assertEqual(below[:ROWS], [line[:COLUMNS].rstrip() for line in beside])
        self.assertLess(max(map(len, below)), 50)
        self.assertIn("   MEMBER", "\n".join(below[ROWS:]))


class DrawRingTests(SynchronousTestCase):
    """Pictures of rings."""

    def test_clockwise_from_the_top(self) -> None:
        """Partitions are drawn clockwise, and begin at the top."""
        rows = circle(draw([0, 1, 2, 3], 4))[:ROWS]
        middle, half = ROWS // 2, COLUMNS // 2
        corners = {
            "A": [row[half + 1 :] for row in rows[: middle - 1]],
            "B": [row[half + 1 :] for row in rows[middle + 2 :]],
            "C": [row[: half - 1] for row in rows[middle + 2 :]],
            "D": [row[: half - 1] for row in rows[: middle - 1]],
        }
        for mark, corner in corners.items():
            self.assertEqual(set("".join(corner)) - {" "}, {mark})

    def test_first_partition_is_at_the_top(self) -> None:
        """Partition 0 is at the top."""
        for partitions in (2, 4, 8, 16, 32, 64):
            top = circle(draw([0] + [1] * (partitions - 1), 2))[0]
            self.assertEqual(top[COLUMNS // 2], "A", partitions)
            self.assertEqual(top[COLUMNS // 2 - 1], "B", partitions)

    def test_last_partition_is_left_of_the_top(self) -> None:
        """The last partition is left of the top."""
        for partitions in (2, 4, 8, 16, 32, 64):
            top = circle(draw([1] * (partitions - 1) + [0], 2))[0]
            self.assertEqual(top[COLUMNS // 2 - 1], "A", partitions)
            self.assertEqual(top[COLUMNS // 2], "B", partitions)

    def test_one_partition(self) -> None:
        """A ring with one partition can be drawn."""
        self.assertEqual(marks(draw([0], 1)), {"A"})

    def test_most_partitions(self) -> None:
        """A ring with the highest number of partitions has the same size."""
        lines = draw([number * 4 // 4096 for number in range(4096)], 4)
        self.assertEqual(len(lines), ROWS)
        self.assertEqual(circle(lines), circle(draw([0, 1, 2, 3], 4)))

    def test_one_member(self) -> None:
        """The ring of a single member has one letter."""
        lines = draw([0] * 64, 1)
        self.assertEqual(marks(lines), {"A"})
        self.assertIn("100.0%", "\n".join(lines))

    def test_many_members(self) -> None:
        """The legend has all members of a large cluster."""
        lines = draw([number % 80 for number in range(4096)], 80)
        self.assertGreater(len(lines), 80)
        shown = "\n".join(lines)
        for number in range(80):
            self.assertIn(f"{mark_of(number)}  {name_of(number)} ", shown)
        self.assertTrue(marks(lines) <= set(MARKS))

    def test_marks_repeat(self) -> None:
        """If there are more members than letters, letters repeat."""
        self.assertEqual(len(set(MARKS)), len(MARKS))
        self.assertNotIn(" ", MARKS)
        self.assertEqual(mark_of(0), "A")
        self.assertEqual(mark_of(len(MARKS)), "A")

    def test_member_without_partitions(self) -> None:
        """A member without partitions is in the legend."""
        lines = draw([0, 0], 2)
        self.assertEqual(marks(lines), {"A"})
        (row,) = [line for line in lines if "node-1" in line]
        self.assertIn("0.0%", row)

    def test_legend(self) -> None:
        """The legend has the letter, the name, the partitions and the share of each member."""
        lines = [line[COLUMNS:].strip() for line in draw([0, 0, 0, 1], 2)]
        self.assertIn("A  node-0           3  75.0%", lines)
        self.assertIn("B  node-1           1  25.0%", lines)
        self.assertIn("4 partitions, clockwise; 0 is at the top.", lines)

    def test_fits_a_terminal(self) -> None:
        """The picture fits into 80 columns."""
        for line in draw([number % 3 for number in range(64)], 3):
            self.assertLessEqual(len(line), TERMINAL_COLUMNS, line)

    @settings(deadline=None)
    @given(
        st.integers(1, 9).flatmap(
            lambda members: st.integers(0, 12).flatmap(
                lambda exponent: st.tuples(
                    st.just(members),
                    st.lists(
                        st.integers(0, members - 1), min_size=1 << min(exponent, 6), max_size=64
                    ).map(lambda owners: owners * (1 << max(0, exponent - 6))),
                )
            )
        )
    )
    def test_all_letters_are_owners(self, drawn: tuple[int, list[int]]) -> None:
        """The letters on the ring are exactly those of the owners."""
        members, owners = drawn
        lines = draw(owners, members)
        self.assertEqual(len(lines), max(ROWS, members + 4))
        self.assertTrue(all(line == line.rstrip() for line in lines))
        self.assertTrue(marks(lines) <= {mark_of(owner) for owner in owners})
        if len(owners) <= 16:
            self.assertEqual(marks(lines), {mark_of(owner) for owner in owners})
