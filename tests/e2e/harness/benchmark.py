"""Shared code of the benchmarks: arguments, percentiles and output formatting."""

import argparse
import json
import math
import os
import pathlib
import platform


def parser(doc, command):
    """A parser with the arguments that every benchmark has."""
    arguments = argparse.ArgumentParser(prog=f"tests/bench/measure {command}", description=doc)
    arguments.add_argument("--json", type=pathlib.Path, help="also write the figures to this file")
    return arguments


def add_int_options(arguments, numbers):
    """Adds integer options: name → default and help text."""
    for name, (default, text) in numbers.items():
        arguments.add_argument(f"--{name.replace('_', '-')}", type=int, default=default, help=f"{text} [{default}]")
    return arguments


def machine():
    """Describes the benchmark machine and its load before the run."""
    return {
        "cores": os.cpu_count(),
        "system": platform.platform(),
        "load": round(os.getloadavg()[0], 2),
    }


def percentiles(values, digits=3, **shares):
    """Nearest-rank percentiles: `p50=0.5` is the median."""
    values = sorted(values)
    return {name: round(values[max(0, math.ceil(share * len(values)) - 1)], digits) for name, share in shares.items()}


def table(rows):
    """Formats two columns as text."""
    width = max(len(name) for name, _ in rows)
    return "\n".join(f"{name:<{width}}  {value}" for name, value in rows)


def print_results(found, rows, file=None):
    """Prints a table, and writes the results to a file if one is given."""
    if file:
        file.write_text(json.dumps(found, indent=2) + "\n")
    where = found["machine"]
    print(table([*rows, ("machine", f"{where['cores']} cores, load {where['load']} before")]))


def format_latencies(micros):
    """Formats latencies in milliseconds."""
    return f"p50 {micros['p50'] / 1000:.2f} ms, p99 {micros['p99'] / 1000:.2f} ms, max {micros['max'] / 1000:.1f} ms"
