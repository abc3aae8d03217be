"""Ten model-written tasks for an agent, and the tools that they need."""

from dataclasses import dataclass

calls: list[tuple[object, ...]] = []  # of the present task, in lower case


def record(*call: object) -> None:
    calls.append(tuple(part.lower() if isinstance(part, str) else part for part in call))


def get_weather(city: str) -> str:
    """Get the current weather in a city."""
    record("get_weather", city)
    degrees = {"oslo": 4, "lima": 23}.get(city.lower(), 17)
    return f"It is {degrees} degrees Celsius and cloudy in {city}."


def place_order(product: str, quantity: int) -> str:
    """Order a product from the shop."""
    record("place_order", product.removesuffix("s"), quantity)
    return "The order was placed. Its number is 7351."


def get_stock_price(symbol: str) -> str:
    """Get the price of a share by its ticker symbol."""
    record("get_stock_price", symbol)
    return f"One share of {symbol} costs 182 dollars."


def set_thermostat(room: str, degrees: int) -> str:
    """Set the temperature of a room."""
    record("set_thermostat", room, degrees)
    return f"The thermostat of the {room} is set to {degrees} degrees."


def track_parcel(number: str) -> str:
    """Find out where a parcel is."""
    record("track_parcel", number)
    return "The parcel is in Rotterdam."


TOOLS = [get_weather, place_order, get_stock_price, set_thermostat, track_parcel]


@dataclass
class Task:
    question: str
    calls: list[tuple[object, ...]]
    words: list[str]  # that a right answer has

    def is_done(self, answer: str) -> bool:
        return sorted(calls) == sorted(self.calls) and all(word in answer for word in self.words)


TASKS = [
    Task("What is the weather in Oslo?", [("get_weather", "oslo")], ["4"]),
    Task("Order 3 lamps, and tell me the order number.", [("place_order", "lamp", 3)], ["7351"]),
    Task("What is the weather in Oslo and in Lima?", [("get_weather", "oslo"), ("get_weather", "lima")], ["4", "23"]),
    Task("How much does a share of ACME cost?", [("get_stock_price", "acme")], ["182"]),
    Task("Set the kitchen to 21 degrees.", [("set_thermostat", "kitchen", 21)], ["21"]),
    Task("Where is my parcel AB123?", [("track_parcel", "ab123")], ["Rotterdam"]),
    Task("How warm is it in Lima right now?", [("get_weather", "lima")], ["23"]),
    Task("I need 12 candles. Please order them and give me the order number.", [("place_order", "candle", 12)], ["7351"]),
    Task("Set the bedroom to 18 degrees and the office to 22 degrees.",
         [("set_thermostat", "bedroom", 18), ("set_thermostat", "office", 22)], ["18", "22"]),
    Task("Look up the share price of ZED, and track parcel XY77.",
         [("get_stock_price", "zed"), ("track_parcel", "xy77")], ["182", "Rotterdam"]),
]
