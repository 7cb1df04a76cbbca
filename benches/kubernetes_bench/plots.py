"""Draws the results as SVG: one line per row, with a bar for the median and a dot for each round."""

import html
import math
import statistics

from .results import Results, number

WIDTH = 860
LEFT = 290
RIGHT = 760
TOP = 44
BLUE, GREY, ORANGE, BLACK = "#5b9bd5", "#b5b5b5", "#eda055", "#222"


def text(x: float, y: float, content: str, anchor: str = "start") -> str:
    return f'<text x="{x:.0f}" y="{y + 4:.0f}" text-anchor="{anchor}">{html.escape(content)}</text>'


def line(x: float, top: float, bottom: float, colour: str, width: int) -> str:
    return f'<path d="M{x:.1f} {top:.0f}V{bottom:.0f}" stroke="{colour}" stroke-width="{width}"/>'


def bar(start: float, end: float, y: float, colour: str) -> str:
    return f'<path d="M{start:.1f} {y:.0f}H{end:.1f}" stroke="{colour}" stroke-width="14"/>'


def dots(positions: list[float], y: float) -> list[str]:
    return [f'<circle cx="{x:.1f}" cy="{y:.0f}" r="2"/>' for x in positions]


def document(title: str, height: int, elements: list[str]) -> str:
    size = f'width="{WIDTH}" height="{height}"'
    style = f'font-family="sans-serif" font-size="13" fill="{BLACK}"'
    head = [f'<svg xmlns="http://www.w3.org/2000/svg" {size} {style}>', f'<rect {size} fill="white"/>']
    return "\n".join([*head, text(WIDTH / 2, 16, title, "middle"), *elements, "</svg>\n"])


def ratios(results: Results) -> str:
    """The axis is logarithmic."""
    rows = [series for series in results.series() if series.ratios]
    shown = [1.0, *(ratio for series in rows for ratio in [*series.ratios, series.target or 1])]
    low = math.log(min(shown) / 1.1)
    high = math.log(max(shown) * 1.1)

    def position(ratio: float) -> float:
        return LEFT + (RIGHT - LEFT) * (math.log(ratio) - low) / (high - low)

    bottom = TOP + 24 * len(rows) - 10
    elements = []
    for tick in (step * 10.0**power for power in range(-2, 4) for step in (1, 2, 5)):
        if low <= math.log(tick) <= high:
            elements += [line(position(tick), TOP - 12, bottom, "#ddd", 1), text(position(tick), bottom + 12, f"{tick:g}", "middle")]
    for index, series in enumerate(rows):
        y = TOP + 24 * index
        median = statistics.median(series.ratios)
        colour = ORANGE if median < (series.target or 0) else BLUE
        elements += [text(LEFT - 10, y, series.label, "end"), bar(position(1), position(median), y, colour)]
        elements += [*dots([position(ratio) for ratio in series.ratios], y), text(RIGHT + 10, y, f"{number(median)} x")]
        if series.target:
            elements.append(line(position(series.target), y - 10, y + 10, BLACK, 2))
    legend = "Dots are rounds." + (" Lines are targets; orange bars miss them." if results.has_targets else "")
    return document(f"{results.sides[1]} relative to {results.sides[0]}; higher is better. {legend}", bottom + 30, elements)


def values(results: Results) -> str:
    """Each row has its own linear scale."""
    colours = [GREY, BLUE][-len(results.sides) :]
    elements = []
    y = TOP
    for series in results.series():
        scale = (RIGHT - LEFT) / max(1e-9, *(value for side in series.values for value in side))
        elements.append(text(LEFT - 10, y, series.label, "end"))
        for side, colour in zip(series.values, colours, strict=True):
            median = statistics.median(side)
            elements += [bar(LEFT, LEFT + max(median, 0) * scale, y, colour), text(RIGHT + 10, y, series.row.format(median))]
            elements += dots([LEFT + max(value, 0) * scale for value in side], y)
            y += 16
        y += 10
    names = zip(results.sides, ["grey", "blue"][-len(results.sides) :], strict=True)
    return document(", ".join(f"{side} ({colour})" for side, colour in names) + ". Dots are rounds.", y, elements)
