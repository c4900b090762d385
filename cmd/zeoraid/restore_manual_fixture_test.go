package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// exampleSite runs the zeoraid commands of the pages on backups and recovery, in this process.
type exampleSite struct {
	t      *testing.T
	values []string // pairs of a text in the manual and its counterpart in the test
}

func (e exampleSite) local(text string) string { return strings.NewReplacer(e.values...).Replace(text) }

// shown returns output with the values and the time zone of the manual.
func (e exampleSite) shown(output string) string {
	back := slices.Clone(e.values)
	slices.Reverse(back)
	return strings.NewReplacer(back...).Replace(regexp.MustCompile(` [+-]\d\d:\d\d\b`).ReplaceAllString(output, " UTC"))
}

// args returns the arguments of the zeoraid command in a block.
func (e exampleSite) args(block string) []string {
	e.t.Helper()
	lines := regexp.MustCompile(`(?m)^zeoraid (.*?)(?: &&)?$`).FindAllStringSubmatch(e.local(block), -1)
	if len(lines) != 1 {
		e.t.Fatalf("want one zeoraid command in:\n%s", block)
	}
	args := regexp.MustCompile(`'[^']*'|\S+`).FindAllString(lines[0][1], -1)
	for i, arg := range args {
		args[i] = strings.Trim(arg, "'")
	}
	return args
}

// try returns the exit status of a block, and its standard output and error in the order of a terminal.
func (e exampleSite) try(block string) (status int, output string) {
	e.t.Helper()
	var out testutil.Buffer
	status = run(e.t.Context(), e.args(block), &out, &out)
	return status, out.String()
}

// follow runs a step that must succeed, and returns its output.
func (e exampleSite) follow(step *manual.Step) string {
	e.t.Helper()
	status, out := e.try(step.Text)
	if status != exitClean {
		e.t.Fatalf("%sexit status %d:\n%s", step.Text, status, out)
	}
	step.Check(e.shown(out))
	return out
}
