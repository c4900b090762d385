package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// statusTable prints the status for a terminal: a table of the backends, followed by their problems
// and the commands that fix them.
type statusTable struct {
	w           io.Writer
	width       int       // of the terminal
	now         time.Time // the server's time
	repeatFlags func(admin.Mirror) string
}

func (o statusTable) mirror(m admin.Mirror) {
	full := fullBackends(m)
	inSync := slices.DeleteFunc(slices.Clone(full), func(b admin.Backend) bool { return b.State != raidstorage.StateInSync.String() })
	o.paragraph("", fmt.Sprintf("mirror %s is %s: %d of %s in sync", m.Name, m.Condition, len(inSync), plural(int64(len(full)), "backend", "backends")))
	fmt.Fprintln(o.w)
	o.table(m)
	explained := false
	if m.Condition == raidstorage.Failed.String() && len(inSync) >= max(1, m.WriteQuorum) { // the backends' states do not explain the failure
		o.paragraph("\n", cmp.Or(m.Blocked, m.Reason))
		explained = true
	}
	for _, b := range m.Backends {
		explained = o.printProblem(m, b) || explained
	}
	if !explained && m.Reason != "" {
		o.paragraph("\n", m.Reason)
	}
	before := "\n"
	for _, line := range jobLines(m, o.now) {
		o.paragraph(before, line)
		before = ""
	}
	for _, w := range m.Warnings {
		if w.Kind == raidstorage.WarningDiskLow { // shown with its backend
			continue
		}
		o.paragraph("\n", "warning: "+w.String())
		if w.Hint != "" {
			o.paragraph("", w.Hint)
		}
	}
}

// table prints one row per backend.
func (o statusTable) table(m admin.Mirror) {
	t := newTable(column{title: "BACKEND"}, column{title: "LOCATION", cutStart: true}, column{title: "ROLE"}, column{title: "STATE"},
		column{title: "LAG"}, column{title: "SIZE"}, column{title: "FREE"})
	for _, b := range m.Backends {
		t.add(b.Name, b.Place, b.Role, stateCell(b), lagCell(b), sizeCell(b.SizeBytes, b.SizeBytes > 0), sizeCell(b.FreeBytes, b.DiskBytes > 0))
	}
	t.print(o.w, o.width)
}

// printProblem prints the problem of a backend with its remedy, and reports whether there is one.
func (o statusTable) printProblem(m admin.Mirror, b admin.Backend) bool {
	var problems []string
	switch {
	case b.Reason == "":
	case b.State == raidstorage.StateInSync.String(): // it has a fault, but stays in service as the last copy
		problems = append(problems, b.Reason)
	default:
		problems = append(problems, fmt.Sprintf("%s for %s: %s", b.State, o.outageDuration(b), b.Reason))
	}
	if b.RoomWarning != "" {
		problems = append(problems, b.RoomWarning)
	}
	if len(problems) == 0 {
		return false
	}
	o.paragraph("\n", b.Name+": "+strings.Join(problems, "; "))
	if b.Hint == "" {
		return true
	}
	// Print the command on its own line for copying, with the flags that reach this server.
	command := "zeoraid recover " + plaintext.Typed(b.Name)
	if text, rest, found := strings.Cut(b.Hint, command); found {
		o.paragraph("", text)
		printLine(o.w, "  %s%s%s", command, rest, o.repeatFlags(m))
	} else {
		o.paragraph("", b.Hint)
	}
	return true
}

// outageDuration formats how long a backend has been out of service. Failed resyncs do not reset
// that time.
func (o statusTable) outageDuration(b admin.Backend) string {
	since, known := outageStart(b)
	if !known && len(b.History) > 0 {
		return "at least " + formatDuration(o.now.Sub(since))
	}
	return formatDuration(o.now.Sub(since))
}

// outageStart returns when a backend last stopped working. If its history does not reach back that
// far, known is false and since is the oldest entry.
func outageStart(b admin.Backend) (since time.Time, known bool) {
	healthy := []string{raidstorage.StateInSync.String(), raidstorage.StateFollowing.String(), raidstorage.StateStandby.String()}
	since = b.Since
	for _, c := range slices.Backward(b.History) {
		if known = slices.Contains(healthy, c.To); known {
			break
		}
		since = c.Time
	}
	return since, known
}

// paragraph prints text wrapped to the terminal. Continuation lines are indented, so that untrusted
// text cannot imitate a line of the output.
func (o statusTable) paragraph(before, text string) {
	fmt.Fprint(o.w, before)
	line, gap := "", ""
	for word := range strings.FieldsSeq(plaintext.Line(text)) {
		if gap != "" && utf8.RuneCountInString(line+gap+word) > o.width {
			fmt.Fprintln(o.w, line)
			line, gap = " ", " "
		}
		line, gap = line+gap+word, " "
	}
	fmt.Fprintln(o.w, line)
}

func stateCell(b admin.Backend) string {
	state := plaintext.Line(b.State)
	if b.Recovery != nil && b.State == raidstorage.StateRecovering.String() {
		if done, total, _ := recoveryProgress(b.Recovery); total > 0 {
			state += fmt.Sprintf(" %d%%", done*100/total)
		}
	}
	return state
}

// lagCell is a short form of describeLag.
func lagCell(b admin.Backend) string {
	switch {
	case b.State == raidstorage.StateInSync.String(), b.LagTransactions == 0:
		return "none"
	case b.State == raidstorage.StateStandby.String():
		return ""
	case hasLag(b) && b.Lag >= time.Second:
		return formatDuration(b.Lag)
	case b.LagTransactions >= 0:
		return plural(b.LagTransactions, "commit", "commits")
	}
	return "?"
}

// sizeCell formats a size, or "?" if it is unknown. Older servers do not report sizes.
func sizeCell(n int64, known bool) string {
	if !known {
		return "?"
	}
	return plaintext.Size(n)
}
