package main

import (
	"cmp"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

// Minimum intervals between progress lines.
const (
	terminalInterval = 200 * time.Millisecond
	logInterval      = 5 * time.Second
)

// progress shows the progress of a long operation. On a terminal it overwrites one line; otherwise
// it prints a line every few seconds.
type progress struct {
	env
	name      string
	quiet     bool
	start     time.Time
	lastShown time.Time
	drawn     bool      // a line on the terminal needs clearing
	firstTID  admin.TID // the first transaction that a verification has reported
	verified  float64   // the fraction of a verification that the server has last reported
}

func (e env) newProgress(name string, quiet bool) *progress {
	now := e.now()
	return &progress{env: e, name: name, quiet: quiet, start: now, lastShown: now}
}

// update shows progress that is measured in bytes.
func (p *progress) update(done, total int64) {
	if total <= 0 {
		return
	}
	p.show(func() string {
		const minName = 10
		text := fmt.Sprintf(": %d%% of %s, %s", done*100/total, plaintext.Size(total), present.Throughput(done, p.now().Sub(p.start)))
		return shorten(p.name, max(p.width()-len(text), minName), true) + text
	})
}

// step shows how much of a step is done. Without a total, it shows the count.
func (p *progress) step(name string, done, total int64) {
	p.show(func() string {
		if total <= 0 {
			return fmt.Sprintf("%s: %s: %d", p.name, name, done)
		}
		return fmt.Sprintf("%s: %s: %d%%", p.name, name, min(100, done*100/total))
	})
}

// show prints a progress line, subject to the minimum interval.
func (p *progress) show(line func() string) {
	pause := logInterval
	if p.terminal {
		pause = terminalInterval
	}
	now := p.now()
	if p.quiet || now.Sub(p.lastShown) < pause {
		return
	}
	p.lastShown = now
	if p.terminal {
		p.drawn = true
		fmt.Fprintf(p.stderr, eraseLine+"%s", truncateRight(plaintext.Line(line()), p.width()))
		return
	}
	printLine(p.stderr, "%s", line())
}

// width returns how many columns a progress line may use. A line that wraps cannot be overwritten, and some
// terminals wrap when the last column is written. The window may be resized at any time.
func (p *progress) width() int {
	if columns := terminalWidth(p.stderr); columns > 0 {
		return columns - 1
	}
	return math.MaxInt
}

// displayWidth returns an upper bound for the columns that s takes: characters from Hangul upwards may be double-width.
func displayWidth(s string) (n int) {
	const firstWide = 0x1100
	for _, r := range s {
		n++
		if r >= firstWide {
			n++
		}
	}
	return n
}

// truncateRight cuts s off so that it fits into width columns.
func truncateRight(s string, width int) string {
	for i, r := range s {
		if width -= displayWidth(string(r)); width < 0 {
			return s[:i]
		}
	}
	return s
}

// clear erases the progress line on a terminal.
func (p *progress) clear() {
	if p.drawn {
		fmt.Fprint(p.stderr, eraseLine)
		p.drawn = false
	}
}

// The bar on a terminal shrinks between these widths to leave room for the text.
const (
	minBarWidth = 10
	maxBarWidth = 30
)

// message shows a progress message from the server.
func (p *progress) message(m admin.Message) {
	switch {
	case m.Type == admin.TypeBegin && m.Joined:
		printLine(p.stderr, "%s: already in progress", p.name)
	case m.Type == admin.TypeProgress:
		p.show(func() string { return p.name + ": " + p.describe(m) })
	}
}

// describe formats a progress message. On a terminal it adds a bar if the fraction done is known.
func (p *progress) describe(m admin.Message) string {
	text := m.Text
	done, known := p.fraction(m)
	if r := m.Recovery; r != nil {
		if percent, copied := present.Resync(r.Transactions, r.TransactionsToDo, r.Bytes, r.BytesToDo); percent >= 0 {
			text = copied
			if r.Rate > 0 {
				text += ", " + plaintext.Size(int64(r.Rate)) + "/s"
			}
			text, done, known = text+present.Left(time.Duration(r.Left)), float64(percent)/100, true
		}
	}
	if m.Verify != nil {
		text += present.Left(time.Duration(m.Verify.Left))
	}
	if known && p.terminal {
		width := min(max(p.width()-displayWidth(p.name+": [] "+text), minBarWidth), maxBarWidth)
		n := int(min(1, max(0, done)) * float64(width))
		text = "[" + strings.Repeat("#", n) + strings.Repeat(".", width-n) + "] " + text
	}
	return text
}

// fraction estimates how much of a verification or a pack is done.
// If the server does not estimate a verification, its first half is measured by the time that the
// compared transactions span. A pack is measured by its phases and by the backends that are packed.
func (p *progress) fraction(m admin.Message) (done float64, known bool) {
	switch {
	case m.Verify != nil && (m.Verify.Done > 0 || p.verified > 0):
		p.verified = cmp.Or(m.Verify.Done, 1) // the server's estimate ends with the comparison
		return p.verified, true
	case m.Verify != nil && m.Verify.Phase == string(raidstorage.VerifyObjects):
		return 0.5, true
	case m.Verify != nil && m.Verify.TID != 0:
		p.firstTID = cmp.Or(p.firstTID, m.Verify.TID)
		span := float64(m.Verify.Through - p.firstTID)
		return float64(m.Verify.TID-p.firstTID) / span / 2, span > 0
	case m.Pack != nil:
		through := float64(len(m.Pack.Packed) + len(m.Pack.Failed))
		switch raidstorage.PackPhase(m.Pack.Phase) {
		case raidstorage.PackPacking:
			return (1 + through/(through+1)) / 3, true
		case raidstorage.PackComparing:
			return 2.0 / 3, true
		}
		return 0, true
	}
	return 0, false
}
