package config

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/text/nearest"
)

// Fault is a single problem in a configuration file.
type Fault struct {
	Pos
	Message string
	// Hint suggests a correction. It may be empty.
	Hint string
}

// String formats the fault as "file:line: message; hint".
func (f Fault) String() string {
	s := f.Message
	if f.Line > 0 {
		s = fmt.Sprintf("%s:%d: %s", f.File, f.Line, s)
	} else if f.File != "" {
		s = f.File + ": " + s
	}
	if f.Hint != "" {
		s += "; " + f.Hint
	}
	return s
}

// Error lists all problems of a configuration, in file order.
type Error struct {
	Faults []Fault // at least one
	// Err is the underlying error if the file could not be read.
	Err error
	// Late reports whether missing directories are the only problem. Their disks may be mounted later.
	Late bool
	// UnknownHosts lists the hosts that are referred to, but missing from <cluster>.
	UnknownHosts []string
}

// Error returns one line for each fault.
func (e *Error) Error() string {
	lines := make([]string, len(e.Faults))
	for i, f := range e.Faults {
		lines[i] = f.String()
	}
	return strings.Join(lines, "\n")
}

func (e *Error) Unwrap() error { return e.Err }

// maxFaults bounds the faults that are kept. A malformed file can have one on every line.
const maxFaults = 100

// faults collects the errors or warnings of a configuration.
type faults struct {
	all          []Fault
	dropped      int            // number of faults beyond maxFaults
	missingDirs  int            // number of faults that are missing directories
	unknownHosts []string       // see Error.UnknownHosts
	order        map[string]int // rank of each file, by its first fault
	// secret marks the positions of values that come from the environment. They may be passwords,
	// and messages are logged.
	secret map[Pos]bool
}

func (fs *faults) add(pos Pos, message, hint string) {
	if fs.secret[pos] {
		message = redact(message)
	}
	fs.put(pos, message, hint)
}

// redact hides the values in a message: quoted text, and numbers before "is". The numbers after
// "is" are bounds, and stay visible.
func redact(message string) string {
	shown := regexp.MustCompile(`"(?:[^"\\]|\\.)*"|-?\d[^ ]*( s)? is `)
	hidden := shown.ReplaceAllStringFunc(message, func(s string) string {
		if s[0] == '"' {
			return "***"
		}
		return "*** is "
	})
	if hidden != message {
		hidden += " (*** hides a value from the environment)"
	}
	return hidden
}

func (fs *faults) put(pos Pos, message, hint string) {
	if len(fs.all) >= maxFaults {
		fs.dropped++
		return
	}
	if fs.order == nil {
		fs.order = make(map[string]int)
	}
	if _, ok := fs.order[pos.File]; !ok {
		fs.order[pos.File] = len(fs.order)
	}
	fs.all = append(fs.all, Fault{Pos: pos, Message: message, Hint: hint})
}

// unknown adds a fault about an unknown word, with a suggestion from known.
func (fs *faults) unknown(pos Pos, message, word string, known []string) {
	hint := ""
	if len(fs.all) < maxFaults { // a dropped fault is not worth the search
		hint = suggest(word, known)
	}
	fs.put(pos, message, hint)
}

// sorted returns the faults by file and line.
func (fs *faults) sorted() []Fault {
	all := slices.Clone(fs.all)
	slices.SortStableFunc(all, func(a, b Fault) int {
		return cmp.Or(cmp.Compare(fs.order[a.File], fs.order[b.File]), cmp.Compare(a.Line, b.Line))
	})
	if fs.dropped > 0 {
		all = append(all, Fault{Message: strconv.Itoa(fs.dropped) + " more errors"})
	}
	return all
}

// maxQuoted bounds the bytes of the file that a message repeats. An absolute path gets more,
// because its end tells which file is meant.
const maxQuoted, maxQuotedPath = 80, 1024

// quote makes text from the file safe to display.
func quote(s string) string { return strconv.Quote(truncate(s)) }

// quoteName is quote without the quotes, for names within brackets.
func quoteName(s string) string {
	q := quote(s)
	return q[1 : len(q)-1]
}

func truncate(s string) string {
	n := maxQuoted
	if strings.HasPrefix(s, "/") {
		n = maxQuotedPath
	}
	if len(s) <= n {
		return s
	}
	for n > 0 && !utf8.RuneStart(s[n]) {
		n--
	}
	return s[:n] + "..."
}

// suggest returns a hint with the known name that is closest to unknown, or with all names if none
// is close.
func suggest(unknown string, known []string) string {
	best, bestAt := "", len(unknown)
	if len(unknown) <= maxQuoted {
		for _, k := range known {
			if d := nearest.Distance(lower(unknown), lower(k)); d < bestAt {
				best, bestAt = k, d
			}
		}
	}
	if best != "" && bestAt <= max(1, len(unknown)/3) {
		return "did you mean " + best + "?"
	}
	if len(known) == 0 {
		return ""
	}
	return "valid choices: " + strings.Join(known, ", ")
}
