package manual

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const (
	decimal  = `\d+(?:,\d{3})*(?:\.\d+)?`
	moment   = `\d{4}-\d\d-\d\d[ T]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?: UTC| [+-]\d\d:\d\d)?`
	address  = `\d+\.\d+\.\d+\.\d+(?::\d+)?`
	path     = `\B/[\w.][\w./#@+-]*`
	id       = `\b(?:0x[0-9a-f]+|[0-9a-f]{8,})\b`
	size     = `\b` + decimal + ` ?(?:bytes?|[kKMGT]?i?B)\b`
	duration = `\b(?:` + decimal + ` ?(?:ns|µs|ms|s|min|m|h|d) ?)*` + decimal + ` ?(?:ns|µs|ms|s|min|m|h|d)\b`
)

// variable matches the parts of a shown line that differ between runs, in the order of replacements.
const variable = `(\.\.\.)|(` + moment + `)|(` + address + `)|(` + path + `)|(` + size + `)|(` + id + `)|(` + duration +
	`)|(\b\d[\d,.]*\d [a-z]+s\b)|(\b\d[\d,.]*\d\b)`

// erased matches the progress that a terminal no longer shows.
const erased = `.*\x1b\[K`

// Match returns an error unless output has each shown line, in order. Output may have other lines too.
//
// Words and single digits must be equal. A time, IP address, absolute path, hexadecimal id, size, duration or
// longer number stands for any other of its kind, "..." for any text, and white space for any white space.
func Match(shown, output string) error {
	if strings.Trim(shown, ". \n") == "" {
		return errors.New("the page shows no output")
	}
	rest := strings.Split(regexp.MustCompile(erased).ReplaceAllString(output, ""), "\n")
	for line := range strings.Lines(shown) {
		if line = squeeze(line); line == "" || line == "..." {
			continue
		}
		want := pattern(line)
		i := slices.IndexFunc(rest, func(got string) bool { return want.MatchString(squeeze(got)) })
		if i < 0 {
			return fmt.Errorf("the output lacks the line %q, or has it too early:\n%s", line, output)
		}
		rest = rest[i+1:]
	}
	return nil
}

func squeeze(line string) string { return strings.Join(strings.Fields(line), " ") }

func pattern(line string) *regexp.Regexp {
	expression, end := "^", 0
	for _, m := range regexp.MustCompile(variable).FindAllStringSubmatchIndex(line, -1) {
		_, noun, _ := strings.Cut(line[m[0]:m[1]], " ")
		replacements := []string{`.*`, moment, address, `/\S+`, size, id, duration, decimal + " " + noun + "?", decimal}
		group := slices.IndexFunc(m[2:], func(offset int) bool { return offset >= 0 }) / 2
		expression, end = expression+regexp.QuoteMeta(line[end:m[0]])+replacements[group], m[1]
	}
	return regexp.MustCompile(expression + regexp.QuoteMeta(line[end:]) + "$")
}
