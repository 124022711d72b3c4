"""An old version of a program updates values that a newer one has written."""

import json
import re
from dataclasses import dataclass, field, replace
from decimal import Decimal
from typing import Any, ClassVar
from uuid import UUID, uuid4

from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel, Field, OnErrorOmit
from twisted.trial.unittest import SynchronousTestCase

import tests.properties  # noqa: F401
from kvtwist.client import Delete
from kvtwist.client.typed import merging
from kvtwist.client.typed.codecs import Codec
from tests.cluster import MemoryCluster


@dataclass
class Line:
    sku: str
    count: int = 1


class Address(BaseModel):
    city: str


@dataclass
class Order:
    name: str
    amount: Decimal = Decimal(0)
    address: Address | None = None
    lines: list[Line] = field(default_factory=list)
    by_shop: dict[str, Line] = field(default_factory=dict)
    tags: set[str] = field(default_factory=set)


@dataclass
class Ticket:
    name: str
    id: UUID = field(default_factory=uuid4)


class Account(BaseModel):
    user_name: str = Field(alias="userName")
    visits: int = 0


STORED = (
    '{"name":"a","banned":true,"amount":0.123456789012345678,'
    '"address":{"city":"Oslo","zip":19.90},'
    '"lines":[{"sku":"fig","count":1,"gift":"é"},{"sku":"kiwi","count":2,"gift":null}],'
    '"by_shop":{"x":{"sku":"fig","count":1,"new":[1e3]}},"tags":["c","a","b"]}'
)
FIG, KIWI = json.loads(STORED)["lines"]


class OrderCase(SynchronousTestCase):
    options: ClassVar = {}

    def setUp(self):
        cluster = MemoryCluster(1)
        cluster.found()
        self.kv, self.result = cluster.client(), cluster.network.result_of
        self.orders = self.kv.typed("", Order, **self.options)
        self.result(self.kv.put("k", STORED))

    def stored(self):
        return self.result(self.kv.get("k")).value.decode()

    def after(self, modify):
        """The stored JSON after a function that modifies its argument."""
        self.result(self.kv.put("k", STORED))
        self.result(self.orders.update("k", lambda order: (modify(order), order)[1]))
        return json.loads(self.stored())


class DefaultTests(OrderCase):
    def assert_refused(self, modify, message):
        self.assertRaisesRegex(ValueError, message, self.after, modify)
        self.assertEqual(self.stored(), STORED)

    def test_unknown_fields_stay(self):
        self.after(lambda order: setattr(order, "name", "b"))
        self.assertEqual(self.stored(), STORED.replace('"name":"a"', '"name":"b"'))
        self.result(self.orders.update_many(["k"], lambda old: {"k": replace(old["k"], name="a")}))
        self.assertEqual(self.stored(), STORED)

    def test_objects_with_unknown_fields_may_stay_move_and_go(self):
        found = self.after(lambda order: order.lines.insert(0, Line("plum")))
        self.assertEqual(found["lines"], [{"sku": "plum", "count": 1}, FIG, KIWI])
        found = self.after(lambda order: order.by_shop.update(y=order.lines.pop(), z=Line("nut")))
        self.assertEqual((found["by_shop"]["y"], found["by_shop"]["x"]["new"]), (KIWI, [1000]))
        self.assertIsNone(self.after(lambda order: setattr(order, "address", None))["address"])

    def test_a_nested_object_inherits_nothing(self):
        for modify, name in (
            (lambda order: setattr(order, "address", Address(city="Bonn")), "address"),
            (lambda order: setattr(order.lines[1], "count", 5), "lines.1"),
            (lambda order: order.by_shop.update(x=Line("nut")), "by_shop.x"),
        ):
            self.assert_refused(modify, f"the field {name} has changed .* keep_unknown=True")

    def test_nothing_is_inherited_one_level_down(self):
        stored = '{"k":{"name":"a","address":{"city":"Oslo","is_verified":true}}}'
        self.result(self.kv.put("k", stored))
        other = {"k": Order("b", address=Address(city="Oslo"))}
        replacing = self.kv.typed("", dict[str, Order]).update("k", lambda _: other)
        self.assertRaisesRegex(ValueError, "the field k has changed", self.result, replacing)

    def test_a_deletion_is_no_value(self):
        deleting = self.kv.typed("", Any).update("k", lambda _: Delete("k"))
        self.assertRaisesRegex(TypeError, "None in update_many", self.result, deleting)
        self.assertEqual(self.stored(), STORED)

    def test_a_decoder_may_read_an_earlier_format(self):
        self.result(self.kv.put("k", "a;b"))
        view = self.kv.typed("", (json.dumps, lambda text: re.findall(r"\w", text.decode())))
        self.result(view.update("k", lambda old: [*old, "c"]))
        self.assertEqual(self.stored(), '["a", "b", "c"]')

    def test_a_nested_object_without_unknown_fields_may_change(self):
        self.result(self.kv.put("k", '{"name":"a","banned":true,"address":{"city":"Oslo"}}'))
        self.result(self.orders.update("k", lambda old: replace(old, address=Address(city="Bonn"))))
        found = json.loads(self.stored())
        self.assertEqual((found["banned"], found["address"]), (True, {"city": "Bonn"}))

    def test_an_object_that_moves_and_changes_loses_nothing(self):
        def move(order):
            order.by_shop["y"] = replace(order.by_shop.pop("x"), count=7)

        self.assert_refused(move, "by_shop.y is new.* may have moved")
        self.result(self.kv.put("k", '{"name":"a","banned":true}'))
        renaming = self.orders.update_many(
            ["k", "{k}2"], lambda old: {"k": None, "{k}2": replace(old["k"], name="b")}
        )
        self.assertRaisesRegex(ValueError, "may have moved", self.result, renaming)

    def test_no_change_is_hidden_without_the_check_of_round_trips(self):
        self.result(self.kv.put("k", '{"userName":"a"}'))
        accounts = self.kv.typed("", Account, check_round_trip=False)
        renaming = accounts.update("k", lambda old: old.model_copy(update={"user_name": "b"}))
        self.assertRaisesRegex(ValueError, "keep_unknown=False", self.result, renaming)


class KeepUnknownTests(OrderCase):
    options: ClassVar = {"keep_unknown": True}

    def test_all_other_parts_stay_as_they_are_written(self):
        order = self.result(self.orders.update("k", lambda order: replace(order, name="b")))
        self.assertEqual(order.name, "b")
        self.assertEqual(self.stored(), STORED.replace('"name":"a"', '"name":"b"'))

    def test_dropping(self):
        self.result(self.kv.typed("", Order, keep_unknown=False).update("k", lambda order: order))
        self.assertNotIn("banned", self.stored())

    def test_update_many(self):
        def copy(orders):
            orders["k"].name = "b"
            return {"k": orders["k"], "{k}new": Order("c")}

        self.result(self.orders.update_many(["k", "{k}new"], copy))
        self.assertEqual(self.stored(), STORED.replace('"name":"a"', '"name":"b"'))
        self.assertEqual(self.result(self.orders.get("{k}new")), Order("c"))

    def test_nested_changes(self):
        found = self.after(lambda order: setattr(order.address, "city", "Bonn"))
        self.assertEqual(found["address"], {"city": "Bonn", "zip": 19.9})
        found = self.after(lambda order: setattr(order.by_shop["x"], "count", 2))
        self.assertEqual(found["by_shop"], {"x": {"sku": "fig", "count": 2, "new": [1000]}})
        found = self.after(lambda order: order.tags.symmetric_difference_update("ad"))
        self.assertEqual(sorted(found["tags"]), ["b", "c", "d"])

    def test_removed_parts_take_their_unknown_ones_along(self):
        self.assertEqual(self.after(lambda order: order.by_shop.clear())["by_shop"], {})
        self.assertIsNone(self.after(lambda order: setattr(order, "address", None))["address"])

    def test_lists(self):
        plum = {"sku": "plum", "count": 1}

        def edit_and_add(lines):
            lines[1].count = 1
            lines.append(Line("plum", 2))

        for modify, expected in (
            (lambda lines: lines.reverse(), [KIWI, FIG]),
            (lambda lines: lines.pop(0), [KIWI]),
            (lambda lines: lines.insert(0, Line("plum")), [plum, FIG, KIWI]),
            (lambda lines: setattr(lines[0], "count", 2), [FIG | {"count": 2}, KIWI]),
            (edit_and_add, [FIG, KIWI | {"count": 1}, plum | {"count": 2}]),
        ):
            self.assertEqual(
                self.after(lambda order, to=modify: to(order.lines))["lines"], expected
            )

    def test_an_unclear_change_of_a_list_is_refused(self):
        for lines in (
            [Line("kiwi", 3)],
            [Line("kiwi", 3), Line("fig", 4)],
            [Line("plum", 7), Line("fig", 4), Line("kiwi", 2)],
        ):
            with self.assertRaisesRegex(ValueError, r"the field lines.\d has parts"):
                self.after(lambda order, new=lines: setattr(order, "lines", new))
            self.assertEqual(self.stored(), STORED)

    def test_elements_that_differ_only_in_unknown_parts(self):
        twins = [FIG | {"gift": "for alice"}, FIG | {"gift": "for bob"}]

        def after(change):
            self.result(self.kv.put("k", json.dumps([KIWI, *twins])))
            self.result(self.kv.typed("", list[Line], keep_unknown=True).update("k", change))
            return json.loads(self.stored())

        self.assertEqual(after(lambda lines: lines[1:]), twins)
        self.assertEqual(after(lambda lines: [Line("plum"), *lines])[2:], twins)
        self.assertEqual(after(lambda lines: lines[:1]), [KIWI])
        edited = after(lambda lines: [lines[0], Line("fig", 5), lines[2]])
        self.assertEqual(edited[1:], [twins[0] | {"count": 5}, twins[1]])
        with self.assertRaisesRegex(ValueError, "unclear which of them was removed"):
            after(lambda lines: [lines[0], lines[2]])

    def test_changes_that_look_like_a_move_are_refused(self):
        self.result(self.kv.put("k", '[{"sku":"a","count":1},{"sku":"a","count":2,"paid":true}]'))
        lines = self.kv.typed("", list[Line], keep_unknown=True)
        adding = lines.update("k", lambda old: [Line("a", each.count + 1) for each in old])
        self.assertRaisesRegex(ValueError, "the field 1 has parts", self.result, adding)

    def test_elements_that_the_type_skips_are_not_erased(self):
        self.result(self.kv.put("k", '[1,"new"]'))
        numbers = self.kv.typed("", list[OnErrorOmit[int]], keep_unknown=True)
        adding = numbers.update("k", lambda old: [*old, 2])
        self.assertRaisesRegex(ValueError, "other elements than are stored", self.result, adding)

    def test_an_object_that_moves_takes_its_unknown_parts_along(self):
        def move(order):
            order.by_shop["y"] = order.lines.pop()

        def rename(order):
            order.lines.pop(0)
            order.by_shop["y"] = order.by_shop.pop("x")

        self.assertEqual(self.after(move)["by_shop"]["y"], KIWI)
        with self.assertRaisesRegex(ValueError, "by_shop.y .* unclear"):  # which of the two figs?
            self.after(rename)
        added = self.after(lambda order: order.by_shop.update(y=Line("kiwi", 2)))
        self.assertEqual(added["by_shop"]["y"], {"sku": "kiwi", "count": 2})

    def test_values_that_move_between_keys(self):
        lines, keys = self.kv.typed("{t}", Line, keep_unknown=True), ["a", "b", "c"]
        self.result(self.kv.put_many({"{t}a": json.dumps(FIG), "{t}b": json.dumps(KIWI)}))
        self.result(lines.update_many(keys, lambda old: {"a": None, "c": old["a"]}))
        self.assertEqual(self.result(self.kv.get_json("{t}c")), FIG)

    def test_a_changed_object_has_not_moved(self):
        """Its earlier values may be the new ones of another object, as in a transfer."""
        lines, keys = self.kv.typed("{t}", Line, keep_unknown=True), ["a", "b", "c"]
        full, empty = {"sku": "", "count": 9, "of": "a"}, {"sku": "", "count": 0, "of": "b"}
        self.result(self.kv.put_many({"{t}a": json.dumps(full), "{t}b": json.dumps(empty)}))
        changes = {"a": Line("", 0), "b": Line("", 9), "c": Line("", 0)}
        self.result(lines.update_many(keys, lambda _: changes))
        found = [self.result(self.kv.get_json("{t}" + each)) for each in keys]
        self.assertEqual(
            found, [full | {"count": 0}, empty | {"count": 9}, {"sku": "", "count": 0}]
        )

    def test_a_random_default_is_stored(self):
        tickets = self.kv.typed("", Ticket, keep_unknown=True)
        first = self.result(tickets.update("k", lambda ticket: ticket))
        self.assertEqual(self.result(tickets.get("k")), first)

    def test_an_alias_does_not_hide_a_change(self):
        self.result(self.kv.put("k", '{"userName":"a"}'))
        accounts = self.kv.typed("", Account, keep_unknown=True)
        self.result(accounts.update("k", lambda old: old.model_copy(update={"visits": 1})))
        renaming = accounts.update("k", lambda old: old.model_copy(update={"user_name": "b"}))
        with self.assertRaisesRegex(ValueError, "the field user_name would not be read"):
            self.result(renaming)

    def test_a_dict_key_in_another_spelling_is_not_hidden(self):
        self.result(self.kv.put("k", '{"01":{"sku":"fig","count":1,"gift":true}}'))
        old = self.kv.typed("", dict[int, Line], keep_unknown=True)
        self.result(old.update("k", lambda lines: lines | {2: Line("kiwi")}))
        newer = self.kv.typed("", dict[int, dict])
        self.assertTrue(self.result(newer.get("k"))[1].get("gift"))
        with self.assertRaisesRegex(ValueError, "the field 1.count would not be read"):
            self.result(old.update("k", lambda lines: lines | {1: Line("fig", 2)}))

    def test_a_missing_key(self):
        order = self.result(self.orders.update("new", lambda old: old, default=Order("d")))
        self.assertEqual(order, Order("d"))


class ListPropertyTests(SynchronousTestCase):
    ELEMENTS = st.dictionaries(st.integers(0, 5), st.frozensets(st.sampled_from("abcdef")))

    @given(ELEMENTS, ELEMENTS)
    def test_the_search_agrees_with_a_comparison_of_all_pairs(self, old, new):
        expected = {
            at
            for at in old.keys() & new.keys()
            if all(len(old[at] & each) <= len(old[at] & new[at]) for each in new.values())
            and all(len(new[at] & each) <= len(old[at] & new[at]) for each in old.values())
        }
        self.assertEqual(merging._edited_in_place(old, new), expected)

    def test_the_comparisons_are_linear(self):
        """Each element has an id and a shared field, and its other fields change."""
        compared = []

        class Counted(frozenset):
            def __rand__(self, other):
                compared.append(self)
                return frozenset.__and__(self, other)

            __and__ = __rand__

        def elements(change):
            return {at: Counted([f"id{at}", "x", *change(at)]) for at in range(1500)}

        for before, after in (
            (lambda at: ["n0"], lambda at: ["n1"]),
            (lambda at: [f"n{at}"], lambda at: [f"n{at + 1}"]),
            (lambda at: [f"n{at % 2}"], lambda at: [f"n{1 - at % 2}"]),
            (lambda at: [f"n{at % 2}", f"m{at % 2}"], lambda at: [f"n{1 - at % 2}", "m0"]),
        ):
            compared.clear()
            self.assertTrue(merging._edited_in_place(elements(before), elements(after)))
            self.assertLess(len(compared), 10 * 1500)

    @given(st.data(), st.lists(st.integers(1, 3), max_size=5))
    def test_an_unknown_part_stays_with_its_element(self, data, counts):
        """The function reorders, removes, edits and adds. An added element shares no field."""
        codec = Codec(list[Line], str)
        stored = [
            {"sku": f"s{at}", "count": 10 * at + each, "new": f"s{at}"}
            for at, each in enumerate(counts)
        ]
        text = json.dumps(stored).encode()
        lines = codec.decode("k", text)
        encode = codec.merging_encoder({"k": (text, lines)})
        lines = data.draw(st.permutations(lines))[: data.draw(st.integers(0, 5))]
        for line in lines:
            line.count += 100 * data.draw(st.integers(0, 1))
        if len(lines) == len(counts) and data.draw(st.booleans()):
            lines.insert(data.draw(st.integers(0, len(lines))), Line("added", 0))
        try:
            found = json.loads(encode({"k": lines})["k"])
        except ValueError as error:
            self.assertIn("it is unclear", str(error))
            return
        self.assertEqual([Line(each["sku"], each["count"]) for each in found], lines)
        for each in found:
            self.assertEqual(each.get("new", "added"), each["sku"])
