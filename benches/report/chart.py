"""Draws ratios as an SVG bar chart. The scale is logarithmic, so gains and losses weigh alike."""

import math
from html import escape
from typing import NamedTuple

# In pixels.
WIDTH = 820
PLOT_LEFT = 400
PLOT_WIDTH = 370
TOP = 56
ROW = 20

FASTER = "#1f5fa8"
SLOWER = "#c8601a"
LEVEL = "#b4b4b4"


class Bar(NamedTuple):
    label: str
    # Above 1, keepfs is faster.
    speedup: float
    # Whether each system was the faster one in some round.
    is_level: bool = False


def text(x: float, y: float, words: str, attributes: str = "") -> str:
    return f"<text x='{x:.0f}' y='{y:.0f}' {attributes}>{escape(words)}</text>"


def svg(groups: dict[str, list[Bar]]) -> str:
    powers = [math.log2(bar.speedup) for bars in groups.values() for bar in bars]
    lowest = math.floor(min(*powers, -1))
    highest = math.ceil(max(*powers, 1))
    height = TOP + ROW * (len(powers) + 2 * len(groups))

    def position(speedup: float) -> float:
        return PLOT_LEFT + PLOT_WIDTH * (math.log2(speedup) - lowest) / (highest - lowest)

    centered = "text-anchor='middle'"
    parts = [
        f"<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' "
        f"viewBox='0 0 {WIDTH} {height}' font-family='sans-serif' font-size='12' fill='#222'>",
        "<rect width='100%' height='100%' fill='white'/>",
        text(PLOT_LEFT + PLOT_WIDTH / 2, 22, "Times as fast (below 1, keepfs is slower)", centered),
    ]
    for power in range(lowest, highest + 1):
        x = position(2**power)
        color = "#222" if power == 0 else "#e4e4e4"
        parts.append(f"<path d='M{x:.0f} {TOP}V{height - 10}' stroke='{color}'/>")
        parts.append(text(x, TOP - 8, f"{2**power:g}", centered))

    y = TOP - ROW
    for heading, bars in groups.items():
        y += 2 * ROW
        parts.append(text(12, y, heading, "font-weight='bold'"))
        for label, speedup, is_level in bars:
            y += ROW
            left, right = sorted([position(1), position(speedup)])
            color = LEVEL if is_level else FASTER if speedup >= 1 else SLOWER
            shape = f"M{left:.0f} {y - 4}H{right:.0f}"
            parts.append(text(24, y, label))
            parts.append(f"<path d='{shape}' stroke='{color}' stroke-width='13'/>")
            figure = f"{speedup:.{2 if speedup < 10 else 0}f}"
            parts.append(text(right + 5, y, "level" if is_level else figure))

    return "\n".join([*parts, "</svg>\n"])
