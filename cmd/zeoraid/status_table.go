package main

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/replica/packtime"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

// statusTable prints the status for a terminal: a table of the backends, followed by their problems
// and the commands that fix them.
type statusTable struct {
	w     io.Writer
	width int       // of the terminal
	now   time.Time // the server's time
}

func (o statusTable) mirror(m admin.Mirror) {
	inSync, full := countFull(m)
	o.paragraph("", fmt.Sprintf("mirror %s is %s: %d of %s in sync",
		m.Name, m.Condition, inSync, present.Count(full, "backend", "backends")))
	fmt.Fprintln(o.w)
	o.table(m)
	explained := false
	if m.Condition == raidstorage.Failed.String() && inSync >= max(1, m.WriteQuorum) { // the backends' states do not explain the failure
		o.paragraph("\n", cmp.Or(m.Blocked, m.Reason))
		explained = true
	}
	for _, b := range m.Backends {
		explained = o.printProblem(b) || explained
	}
	if !explained && m.Reason != "" {
		o.paragraph("\n", m.Reason)
	}
	before := "\n"
	for _, line := range append(backupLines(m), jobLines(m, o.now)...) {
		o.paragraph(before, line)
		before = ""
	}
	for _, w := range m.Warnings {
		if w.Kind == raidstorage.WarningDiskLow { // shown with its backend
			continue
		}
		o.paragraph("\n", "warning: "+w.String())
		o.hint(w.Hint)
	}
	if m.ClockNote != "" {
		o.paragraph("\n", "note: "+m.ClockNote)
		o.hint(packtime.MisdatedHint)
	}
}

// backupLines describes how current each backup of a mirror is.
func backupLines(m admin.Mirror) (lines []string) {
	if len(m.Backups) == 0 {
		return []string{"backup: none"}
	}
	for _, b := range m.Backups {
		line := "backup " + b.Name + ": " + b.State
		if b.RestorableThrough == 0 && b.State == admin.BackupStarting {
			lines = append(lines, line+", not up to date yet; earlier backups, if any, stay restorable")
			continue
		}
		if b.RestorableThrough == 0 {
			lines = append(lines, line+", nothing is known to be restorable")
			continue
		}
		if b.RestorableThrough == m.LastTID {
			line += ", up to date"
		} else if b.Lag > 0 {
			line += ", " + present.Duration(max(time.Duration(b.Lag), time.Second)) + " behind"
		}
		lines = append(lines, line+", restorable through "+formatTime(storage.TID(b.RestorableThrough).Time()))
	}
	return lines
}

// lostHosts prints the advice for hosts that are down, unless it was shown with one of their backends.
func (o statusTable) lostHosts(st *admin.Status) {
	for _, h := range st.Cluster.Hosts {
		hint := present.StartHost(h.Name)
		shown := slices.ContainsFunc(st.Mirrors, func(m admin.Mirror) bool {
			return slices.ContainsFunc(m.Backends, func(b admin.Backend) bool { return b.Hint == hint })
		})
		if h.State == "not there" && !shown {
			o.hint(hint)
		}
	}
}

// table prints one row per backend. Locations that do not fit follow below, because they often differ only in their middle.
func (o statusTable) table(m admin.Mirror) {
	t := newTable(column{title: "BACKEND"}, column{title: "LOCATION", optional: true}, column{title: "ROLE"}, column{title: "STATE"},
		column{title: "LAG"}, column{title: "SIZE"}, column{title: "FREE"})
	for _, b := range m.Backends {
		state := b.State
		if r := b.Recovery; r != nil && state == present.Recovering {
			if percent, _ := present.Resync(r.Transactions, r.TransactionsToDo, r.Bytes, r.BytesToDo); percent >= 0 {
				state += fmt.Sprintf(" %d%%", percent)
			}
		}
		lag, _ := present.Lag(b.State, b.LagTransactions, present.Behind(o.now, b.State, time.Duration(b.Lag), b.History))
		t.add(b.Name, b.Place, b.Role, state, lag, sizeCell(b.SizeBytes, b.SizeBytes > 0), sizeCell(b.FreeBytes, b.DiskBytes > 0))
	}
	t.print(o.w, o.width)
	if widths, fits := t.fit(o.width); fits && widths[1] == 0 {
		fmt.Fprintln(o.w)
		for _, b := range m.Backends {
			if b.Place != "" {
				printLine(o.w, "location of %s: %s", b.Name, b.Place)
			}
		}
	}
}

// printProblem prints the problem of a backend with its remedy, and reports whether there is one.
func (o statusTable) printProblem(b admin.Backend) bool {
	var problems []string
	switch since, before := present.Outage(b.Since, b.History); {
	case b.Reason == "":
	case present.MayBeLost(b.State, b.Reason):
		problems = append(problems, b.Reason)
	case before == "" && len(b.History) > 0:
		problems = append(problems, fmt.Sprintf("%s for at least %s: %s", b.State, present.Duration(o.now.Sub(since)), b.Reason))
	default:
		problems = append(problems, fmt.Sprintf("%s for %s: %s", b.State, present.Duration(o.now.Sub(since)), b.Reason))
	}
	if b.RoomWarning != "" {
		problems = append(problems, b.RoomWarning)
	}
	if len(problems) == 0 {
		return false
	}
	o.paragraph("\n", b.Name+": "+strings.Join(problems, "; "))
	o.hint(b.Hint)
	return true
}

// hint prints advice. Each command has a line of its own and is not wrapped, for copying.
func (o statusTable) hint(text string) {
	for text != "" {
		before, command, after, found := cmdline.Cut(text)
		if before = strings.TrimRight(before, ` "`); before != "" {
			o.paragraph("", before)
		}
		if found {
			printLine(o.w, "  %s", command)
		}
		text = strings.TrimLeft(after, `".,; `)
	}
}

// paragraph prints text wrapped to the terminal. Continuation lines are indented, so that untrusted
// text cannot imitate a line of the output.
func (o statusTable) paragraph(before, text string) {
	fmt.Fprint(o.w, before)
	line, gap := "", ""
	words := regexp.MustCompile(`\S*\d-\d\d \d\d:\S+ UTC\S*|\S+`) // a time counts as one
	for _, word := range words.FindAllString(plaintext.Line(text), -1) {
		if gap != "" && utf8.RuneCountInString(line+gap+word) > o.width {
			fmt.Fprintln(o.w, line)
			line, gap = " ", " "
		}
		line, gap = line+gap+word, " "
	}
	fmt.Fprintln(o.w, line)
}

// sizeCell formats a size, or "?" if it is unknown.
func sizeCell(n int64, known bool) string {
	if !known {
		return "?"
	}
	return plaintext.Size(n)
}
