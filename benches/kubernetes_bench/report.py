"""Writes the results as Markdown, and into the manual."""

import re
import statistics
from pathlib import Path

from . import plots
from .results import Results, Series, number

MARKED = re.compile(r"(?<=<!-- bench:begin -->\n).*(?=<!-- bench:end -->)", re.DOTALL)


def spread(values: list[float]) -> str:
    return f" ({number(min(values))} to {number(max(values))})" if len(values) > 1 else ""


def markdown_table(rows: list[list[str]]) -> str:
    header, *body = rows
    return "".join(f"| {' | '.join(cells)} |\n" for cells in [header, ["---"] * len(header), *body])


def ratio(series: Series) -> str:
    if not series.ratios:
        return ""
    median = statistics.median(series.ratios)
    return f"**{number(median)}**" if series.target and median < series.target else number(median)


def table(results: Results) -> str:
    is_comparison = len(results.sides) == 2
    header = ["Measurement", *results.sides]
    header += ["Ratio", "Ratio in each round"] if is_comparison else []
    rows = [header + (["Target"] if results.has_targets else [])]
    for series in results.series():
        cells = [series.label, *(series.row.format(statistics.median(one)) + spread(one) for one in series.values)]
        cells += [ratio(series), ", ".join(map(number, series.ratios))] if is_comparison else []
        rows.append(cells + ([str(series.target or "")] if results.has_targets else []))
    return markdown_table(rows)


def summary(results: Results) -> str:
    facts = [f"**{side}:** {version}" for side, version in zip(results.sides, results.versions, strict=True)]
    facts += [f"**Client:** {results.client}", f"**Machine:** {results.machine}", f"**Rounds:** up to {len(results.rounds)}"]
    facts += [f"**Failed:** {failure}" for failure in results.failures]
    return table(results) + "\n" + "".join(f"- {fact}\n" for fact in facts)


def write(results: Results, directory: Path) -> None:
    (directory / "table.md").write_text(summary(results))
    (directory / "values.svg").write_text(plots.values(results))
    if any(series.ratios for series in results.series()):
        (directory / "ratios.svg").write_text(plots.ratios(results))


def replace_marked(page: Path, text: str) -> None:
    content, count = MARKED.subn(lambda _: f"\n{text}\n", page.read_text())
    if not count:
        raise RuntimeError(f"{page} has no bench:begin and bench:end markers")
    page.write_text(content)


def write_docs(results: Results, root: Path) -> None:
    """Replaces the table and the plot of the performance page, and the README's figures."""
    plot = "![The ratio of each measurement, with its rounds and its target](images/performance.svg)\n"
    replace_marked(root / "docs/performance.md", f"{summary(results)}\n{plot}")
    (root / "docs/images/performance.svg").write_text(plots.ratios(results))
    rows = [["Measurement", *results.sides, "Ratio"]]
    for series in results.series():
        if series.row.is_in_readme:
            medians = [series.row.format(statistics.median(one)) for one in series.values]
            rows.append([series.label, *medians, number(statistics.median(series.ratios))])
    replace_marked(root / "README.md", markdown_table(rows))
