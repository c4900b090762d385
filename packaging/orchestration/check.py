"""Runs the image, examples/stack and packaging/helm under podman. .ci/containers calls it.

    check.py CONTEXT WORK PART...

That script describes the parts.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import chart
import image
import stack
from engine import Engine, require, run, section


def main(context: str, work: str, *parts: str) -> None:
    known = ["image", "stack", "changes", "trial", "chart", *(f"chart:{name}" for name in chart.SCENARIOS)]
    require(set(parts) <= set(known), f"the parts are: {' '.join(known)}")
    require("stack" in parts or "changes" not in parts, "the part changes needs the part stack")
    scenarios = [name for name in chart.SCENARIOS if "chart" in parts or f"chart:{name}" in parts]
    section("podman builds the image")
    engine = Engine(Path(context), Path(work))
    try:
        with ThreadPoolExecutor() as pool:  # both parts mostly wait
            single = pool.submit(image.check, engine) if "image" in parts else None
            if "stack" in parts:
                running = stack.check(engine)
                if "changes" in parts:
                    stack.check_changes(running)
                running.compose("down", "--volumes", "--timeout=0")
            if single:
                single.result()
        if scenarios or "trial" in parts:
            chart.check(engine, scenarios, "trial" in parts)
    except Exception:
        for name in run("podman", "ps", "--all", "--format={{.Names}}").split():
            print(f"-- {name}", run("sh", "-c", f"podman logs --tail=25 {name} 2>&1", statuses=range(256)), sep="\n", flush=True)
        raise
    section("passed")


if __name__ == "__main__":
    main(*sys.argv[1:])
