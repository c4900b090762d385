"""Sum up what `go test -json` said.

    summary.py EVENTS PASSED CAUSES

Prints a line per package, and all output of what failed; of the race detector's reports
all, first, as go test may count one to a test that passed. Appends the names of the
tests that passed to the file PASSED, and the first errors of those that did not to CAUSES.
Exits with 1 if a test failed, was skipped or did not finish, a package did not build, or
nothing was tested.
"""

import collections
import json
import re
import sys

# A report stands between two such lines. Lines of other tests may come in between.
RACE = re.compile(r"^={18}\n.*?^={18}$", re.MULTILINE | re.DOTALL)
CRASH = re.compile(r"panic: |fatal error: |SIG[A-Z]+: ")


def main(events, passed, causes):
    output = collections.defaultdict(list)
    errors = collections.defaultdict(list)  # without the logs that a test prints after them
    results = collections.defaultdict(collections.Counter)
    bad = []
    running = set()
    with open(events) as f, open(passed, "a") as names:
        for line in f:
            event = json.loads(line)
            action, test = event["Action"], event.get("Test")
            package = event.get("Package") or event.get("ImportPath", "?")
            if action in ("output", "build-output"):
                output[package, test].append(event["Output"])
                if event.get("OutputType") == "error" or CRASH.match(event["Output"]):
                    errors[package, test].append([event["Output"]])
                elif event.get("OutputType") == "error-continue" and errors[package, test]:
                    errors[package, test][-1].append(event["Output"])
            elif action in ("run", "cont"):
                running.add((package, test))
            elif action == "pause":
                running.discard((package, test))
            elif action == "build-fail":
                bad.append((package, test, "does not build"))
            elif action in ("pass", "fail", "skip") and test:
                running.discard((package, test))
                results[package][action] += 1
                if action == "pass":
                    names.write("%s %s\n" % (package, test))
                else:
                    bad.append((package, test, {"fail": "failed", "skip": "was skipped"}[action]))
            elif action in ("pass", "fail"):
                print("%-4s %-60s %5d tests %6.1f s" % (
                    action, package, results[package]["pass"], event.get("Elapsed", 0)))
                if action == "fail":
                    # go test attributes the output of a crash to one of the running tests.
                    bad += [(p, t, "did not finish") for p, t in sorted(running) if p == package]
                    bad.append((package, None, "failed"))
    total = sum(r["pass"] for r in results.values())
    if bad:
        for (package, _), lines in output.items():
            for report in RACE.findall("".join(lines)):
                print("\n*** %s\n%s" % (package, report))
    for package, test, what in bad:
        print("\n*** %s %s %s" % (package, test or "", what))
        print("".join(output[package, test]))
        messages = ["".join(lines[:4])[:2000].rstrip() for lines in errors[package, test][:3]]
        if messages or test:
            with open(causes, "a") as f:
                print("%s %s %s" % (package, test or "", what), *messages, sep="\n", file=f)
    print("%d tests passed, %d problems" % (total, len(bad)))
    return 1 if bad or not total else 0


sys.exit(main(*sys.argv[1:]))
