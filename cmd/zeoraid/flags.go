package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/nearest"
)

// parseFlags is set.Parse with errors that say what to type.
func parseFlags(set *flag.FlagSet, args []string) error {
	out, usage := set.Output(), set.Usage
	values := make(map[*flag.Flag]flag.Value)
	set.VisitAll(func(f *flag.Flag) {
		values[f] = f.Value
		f.Value = explained{f.Value}
	})
	set.SetOutput(io.Discard)
	set.Usage = func() {}
	err := set.Parse(args)
	for f, value := range values {
		f.Value = value
	}
	set.SetOutput(out)
	set.Usage = usage
	if err == nil {
		return nil
	}
	if errors.Is(err, flag.ErrHelp) {
		set.Usage()
		return err
	}
	misused(set, "%v%s", err, meant(set, args))
	return err
}

// misused says what is wrong with the arguments. Of the usage it shows the first line only: the
// rest would have the reason scroll away.
func misused(set *flag.FlagSet, format string, args ...any) {
	say(set.Output(), "%s: %s", set.Name(), fmt.Sprintf(format, args...))
	if line := usageLine(set); line != "" {
		say(set.Output(), "%s", line)
	}
	say(set.Output(), `run "%s -h" to list all flags`, set.Name())
}

func usageLine(set *flag.FlagSet) string {
	out := set.Output()
	defer set.SetOutput(out)
	var usage strings.Builder
	set.SetOutput(&usage)
	set.Usage()
	line, _, _ := strings.Cut(usage.String(), "\n")
	return strings.TrimSpace(line)
}

// counts tells whether there are least to most arguments, and says what is wrong if not.
func counts(set *flag.FlagSet, args []string, least, most int) bool {
	switch {
	case len(args) < least:
		what := "an argument"
		if _, names, _ := strings.Cut(usageLine(set), "[flags] "); len(strings.Fields(names)) > len(args) {
			what = strings.TrimSuffix(strings.Fields(names)[len(args)], "...")
		}
		misused(set, "%s is missing", what)
	case len(args) > most:
		misused(set, "unexpected argument %q", args[most])
	default:
		return true
	}
	return false
}

// near returns the known word that is most similar to word, if it is similar enough and not risky.
func near(word string, known []string) (string, bool) {
	first := nearest.First(word, known)
	if len(first) == 0 || risky(first[0]) || nearest.Distance(word, first[0]) > max(1, len(word)/2) {
		return "", false
	}
	return first[0], true
}

// meant names the flag that is nearest to the one at which set stopped, if there is none
// of its name.
func meant(set *flag.FlagSet, args []string) string {
	i := len(args) - set.NArg() - 1
	if i < 0 {
		return ""
	}
	name, _, _ := strings.Cut(strings.TrimLeft(args[i], "-"), "=")
	if name == "" || set.Lookup(name) != nil {
		return ""
	}
	var known []string
	set.VisitAll(func(f *flag.Flag) { known = append(known, f.Name) })
	if flag, ok := near(name, known); ok {
		return "; did you mean -" + flag + "?"
	}
	return ""
}

// explained is a flag's value whose errors say what it takes.
type explained struct{ flag.Value }

// IsBoolFlag tells package flag that no value has to follow.
func (v explained) IsBoolFlag() bool { return isBoolFlag(v.Value) }

func isBoolFlag(v flag.Value) bool {
	b, ok := v.(interface{ IsBoolFlag() bool })
	return ok && b.IsBoolFlag()
}

func (v explained) Set(s string) error {
	err := v.Value.Set(s)
	getter, ok := v.Value.(flag.Getter)
	if err == nil || !ok {
		return err
	}
	switch getter.Get().(type) {
	case time.Duration:
		return errors.New("expected a duration with a unit, such as 10s, 5m or 1h30m")
	case int, int64:
		return errors.New("expected an integer, such as 10")
	case bool:
		return errors.New("expected true or false")
	}
	return err
}
