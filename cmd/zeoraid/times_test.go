package main

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/present"
)

func TestAmbiguousUnitsAreRefusedByEveryFlag(t *testing.T) {
	t.Parallel()
	for _, command := range []string{
		"pack -to", "rewind -to", "restore -at", "copy -at", "log -since", "log -until", "usage -since", "undelete -before", "export -before",
		"show -before", "show -after",
		"backup expire -retention", "status -timeout", "serve -grace", "bench -time",
	} {
		// The unknown flag keeps the command from running if the value is accepted.
		runExpecting(t, exitUnknown, "write 120m or 120min for minutes, or 3600d", append(strings.Fields(command), "120M", "-unknown")...)
	}
}

func TestDurationFlagsAcceptPrintedDurations(t *testing.T) {
	t.Parallel()
	for _, want := range []time.Duration{42 * time.Second, 14 * time.Minute, 3 * time.Hour, 48 * time.Hour} {
		set := env{stderr: t.Output()}.newFlagSet("test", "", "")
		got := set.Duration("timeout", 0, "")
		if err := parseFlags(set, []string{"-timeout", present.Duration(want)}, map[string]*nameList{}); *got != want || err != nil {
			t.Errorf("%s: got %v, %v", present.Duration(want), *got, err)
		}
	}
}
