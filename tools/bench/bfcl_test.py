import unittest

from bfcl import Call, Item, calls_in, json_schema, sort_properties


class Scoring(unittest.TestCase):
    def test_calls(self):
        item = Item("id", "parallel", [], [], [
            Call("f", {"city": ["New York", "Oslo"], "days": ["", 1]}),
            Call("f", {"city": ["New York"], "days": [1], "box": ["", {"size": [[1, 2.0]]}]}),
        ])
        new_york = Call("f", {"city": "new-york", "days": 1})
        oslo = Call("f", {"city": "Oslo"})
        for right, calls in [
            (True, [new_york, oslo]),  # the first call matches both, and must leave one for the second
            (True, [oslo, Call("f", {"city": "New York", "days": 1, "box": {"size": [1, 2]}})]),
            (False, [new_york]),
            (False, [oslo, oslo]),
            (False, [new_york, Call("g", {"city": "Oslo"})]),
            (False, [new_york, Call("f", {"city": "Oslo", "days": True})]),
            (False, [new_york, Call("f", {"city": "Oslo", "unit": "C"})]),
            (False, [new_york, Call("f", {})]),
        ]:
            self.assertEqual(item.is_right(calls), right, calls)

    def test_no_call_is_expected(self):
        item = Item("id", "irrelevance", [], [], [])
        self.assertTrue(item.is_right([]))
        self.assertFalse(item.is_right([Call("f", {})]))

    def test_calls_in_text(self):
        text = 'Use {x}. <tool_call>{"name": "f", "arguments": {"a": {"name": 1}}}</tool_call> {"name": "g", "argu'
        self.assertEqual(calls_in(text), [Call("f", {"a": {"name": 1}})])

    def test_schemas(self):
        schema = json_schema({"type": "dict", "properties": {"type": {"type": "float"}, "b": {"type": "any"}}})
        self.assertEqual(schema, {"type": "object", "properties": {"type": {"type": "number"}, "b": {}}})
        self.assertEqual(list(sort_properties(schema)), ["type", "properties"])
        self.assertEqual(list(sort_properties(schema)["properties"]), ["b", "type"])


if __name__ == "__main__":
    unittest.main()
