package main

import (
	"bytes"
	"errors"
	"flag"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
)

func TestRatesTakeUnits(t *testing.T) {
	t.Parallel()
	for text, want := range map[string][2]int64{ // results for pack and verify; -1 if rejected
		"0": {0, 0}, "20": {20, 20 << 20}, "0x10": {16, 16 << 20}, "0.5": {-1, 1 << 19}, "100B": {100, 100},
		"500KB": {500 << 10, 500 << 10}, "20 MiB/s": {20 << 20, 20 << 20}, "1.5g": {3 << 29, 3 << 29},
		"-1": {-1, -1}, "-1MB": {-1, -1}, "": {-1, -1}, "MB": {-1, -1}, "5Mbit": {-1, -1}, "NaN": {-1, -1}, "1e30": {-1, -1},
		"950 bytes": {950, 950}, "100Mb/s": {-1, -1},
	} {
		for i, bare := range []int64{1, 1 << 20} {
			got := int64(-1)
			if err := rateFlag(&got, bare)(text); got != want[i] || (err != nil) != (got < 0) {
				t.Errorf("%q with a default unit of %d: %d, %v; want %d", text, bare, got, err, want[i])
			}
		}
	}
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": newMirror(t, 0).mirror})
	for _, command := range []string{"pack", "verify"} {
		if status, out, errs := runContext(t.Context(), command, "-rate", "20MB", "-admin", url); status != 0 {
			t.Errorf("%s: status %d\n%s%s", command, status, out, errs)
		}
	}
}

func TestPointsInTime(t *testing.T) {
	t.Parallel()
	local := time.FixedZone("", 2*3600)
	want := raidstorage.TIDFromTime(time.Date(2026, 3, 30, 22, 0, 0, 0, time.UTC))
	for _, text := range []string{
		"2026-03-31", "2026-03-31 00:00", "2026-03-31T00:00:00", "2026-03-30T22:00:00Z", "2026-03-30 22:00:00 UTC",
		"2026-03-30T17:00-05:00", "2026-03-30 23:00:00 +0100", want.String(), "0x" + want.String()[1:], "0x" + strings.ToUpper(want.String()),
	} {
		if got, err := pointintime.ParseHorizon(text, time.Now().In(local)); got != want || err != nil {
			t.Errorf("%q: %v, %v", text, got.Time(), err)
		}
	}
	for _, text := range []string{"", "7", "01/02/2026", "2026-02-30", "yesterday", "1800-01-01", "0000000000000000", "2026033100000000", "2026-03-31 10:00 CET"} {
		if got, err := pointintime.ParseHorizon(text, time.Now().In(local)); err == nil {
			t.Errorf("%q is accepted as %v", text, got.Time())
		}
	}
}

func TestFlagsMayStandAnywhere(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		args string
		wait bool
		want string // "" for wrong usage
	}{
		{"a", false, "a"}, {"a -wait", true, "a"}, {"-wait a", true, "a"}, {"-wait=true a", true, "a"}, {"-- a", false, "a"}, {"-- -wait", false, "-wait"},
		{"-wait -- -a", true, "-a"}, {"a --", false, "a"}, {"", false, ""}, {"-wait", false, ""}, {"a b", false, ""}, {"a -- -wait", false, ""}, {"a -wait b", false, ""},
	} {
		e := env{stdout: new(bytes.Buffer), stderr: new(bytes.Buffer), now: time.Now}
		set := e.newFlagSet("zeoraid x", "", "")
		set.Init("x", flag.ContinueOnError)
		set.Usage = func() {}
		wait := set.Bool("wait", false, "")
		rest, status, ok := e.parseMixed(set, strings.Fields(c.args), 1, 1)
		if ok != (c.want != "") || ok && (rest[0] != c.want || *wait != c.wait) || !ok && status != exitUnknown {
			t.Errorf("%q: %v, wait %v, status %d, %v", c.args, rest, *wait, status, ok)
		}
	}
}

// An unset shell variable gives an empty value. The commands are only parsed, because they would use their defaults.
func TestFlagsThatNameSomethingRefuseAnEmptyValue(t *testing.T) {
	t.Parallel()
	var accepted []string
	walkCommands(func(command string, help helpSpec) {
		help.set.VisitAll(func(f *flag.Flag) {
			fresh := func() *flag.FlagSet { return helpOf(strings.Fields(command)...).set }
			args := []string{"-" + f.Name + "="}
			_, ok := env{}.parse(fresh(), args, 0, 0)
			_, _, okMixed := env{}.parseMixed(fresh(), append(args, "argument"), 1, 1)
			if ok || okMixed {
				accepted = append(accepted, command+" -"+f.Name)
			}
		})
	})
	slices.Sort(accepted)
	want := []string{"bench -clients", "bench -work", "disable -reason", "log -grep", "log -user", "serve -force"}
	if !slices.Equal(accepted, want) {
		t.Errorf("these flags accept an empty value: %q; want %q", accepted, want)
	}
}

func TestFlagErrorsShowTheExpectedSyntax(t *testing.T) {
	t.Parallel()
	for args, want := range map[string]string{
		"-timeout 10sek": "such as 10s, 5m, 1h30m or 7d", "-days 3d": "an integer, such as 10", "-wait=ja": "true or false",
		"-wiat": "did you mean -wait?", "-day=3": "did you mean -days?", "-timeout": "needs an argument", "-something": "not defined: -something\n",
	} {
		set := flag.NewFlagSet("zeoraid x", flag.ContinueOnError)
		var out strings.Builder
		set.SetOutput(&out)
		set.Usage = func() { io.WriteString(set.Output(), "usage: x\n") }
		wait, days, timeout := set.Bool("wait", false, ""), set.Int("days", 0, ""), set.Duration("timeout", 0, "")
		if err := parseFlags(set, strings.Fields(args), map[string]*nameList{}); err == nil || !strings.Contains(out.String(), want) || !strings.HasSuffix(out.String(), "usage: x\nrun \"zeoraid x -h\" to list all flags\n") {
			t.Errorf("%s: %v\n%s", args, err, &out)
		}
		out.Reset()
		if err := parseFlags(set, []string{"-h"}, map[string]*nameList{}); !errors.Is(err, flag.ErrHelp) || out.String() != "usage: x\n" {
			t.Errorf("-h: %v\n%s", err, &out)
		}
		out.Reset()
		if err := parseFlags(set, strings.Fields("-wait -days 3 -timeout 10s rest"), map[string]*nameList{}); err != nil || !*wait || *days != 3 || *timeout != 10*time.Second || set.NArg() != 1 || out.String() != "" {
			t.Errorf("good ones: %v\n%s", err, &out)
		}
	}
}
