package main

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
)

func TestRatesTakeUnits(t *testing.T) {
	t.Parallel()
	for text, want := range map[string][2]int64{ // in pack and in verify; -1: refused
		"0": {0, 0}, "20": {20, 20 << 20}, "0x10": {16, 16 << 20}, "0.5": {-1, 1 << 19}, "100B": {100, 100},
		"500KB": {500 << 10, 500 << 10}, "20 MiB/s": {20 << 20, 20 << 20}, "1.5g": {3 << 29, 3 << 29},
		"-1": {-1, -1}, "-1MB": {-1, -1}, "": {-1, -1}, "MB": {-1, -1}, "5Mbit": {-1, -1}, "NaN": {-1, -1}, "1e30": {-1, -1},
	} {
		for i, bare := range []int64{1, 1 << 20} {
			got := int64(-1)
			if err := rateFlag(&got, bare)(text); got != want[i] || (err != nil) != (got < 0) {
				t.Errorf("%q with a default unit of %d: %d, %v; want %d", text, bare, got, err, want[i])
			}
		}
	}
	url := control(t, map[string]*raidstorage.Mirror{"main": newMirror(t, 0).mirror})
	for _, verb := range []string{"pack", "verify"} {
		if status, out, errs := controlVerbs(t.Context(), verb, "-rate", "20MB", "-admin", url); status != 0 {
			t.Errorf("%s: status %d\n%s%s", verb, status, out, errs)
		}
	}
}

func TestPointsInTime(t *testing.T) {
	t.Parallel()
	local := time.FixedZone("", 2*3600)
	want := raidstorage.TIDFromTime(time.Date(2026, 3, 30, 22, 0, 0, 0, time.UTC))
	for _, text := range []string{
		"2026-03-31", "2026-03-31 00:00", "2026-03-31T00:00:00", "2026-03-30T22:00:00Z", "2026-03-30 22:00:00 UTC",
		"2026-03-30T17:00-05:00", "2026-03-30 23:00:00 +0100", want.String(), "0x" + strings.ToUpper(want.String()),
	} {
		if got, err := parsePoint(text, local); got != want || err != nil {
			t.Errorf("%q: %v, %v", text, got.Time(), err)
		}
	}
	for _, text := range []string{"", "7", "01/02/2026", "2026-02-30", "yesterday", "1800-01-01", "0000000000000000", "2026033100000000", "2026-03-31 10:00 CET"} {
		if got, err := parsePoint(text, local); err == nil {
			t.Errorf("%q is accepted as %v", text, got.Time())
		}
	}
}
