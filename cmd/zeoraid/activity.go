package main

// A command shows its own progress where it can measure any. This file covers all other phases, such as
// opening a large file or listing an archive.

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/present"
)

const (
	// silenceLimit is how long a terminal shows nothing new before it shows the elapsed time.
	silenceLimit = 2 * time.Second
	eraseLine    = "\r\x1b[K"
)

// activity shows on a terminal for how long a silent command has been working. A nil activity shows nothing.
type activity struct {
	tty   *os.File
	start time.Time

	mu         sync.Mutex // held during a write, so that a command that waits for a pager shows nothing
	name       string     // of the command; empty until its flags permit the line
	lastOutput time.Time
	midLine    bool // the cursor follows the command's own text, such as its progress or a question
	drawn      bool
}

// withActivity returns an env whose output erases the line of its activity. tty is its standard error.
func (e env) withActivity(tty *os.File) env {
	now := time.Now()
	e.activity = &activity{tty: tty, start: now, lastOutput: now}
	e.stdout = activityWriter{e.activity, e.stdout, terminalWidth(e.stdout) > 0}
	e.stderr = activityWriter{e.activity, e.stderr, true}
	return e
}

// begin permits the line for a command whose flags are parsed. With -follow, silence is normal. With -json, a program
// may read the terminal, as through "docker exec -t".
func (a *activity) begin(set *flag.FlagSet) {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.name = strings.TrimPrefix(set.Name(), "zeoraid ")
	if isTrue(set, "quiet") || isTrue(set, "follow") || isTrue(set, "json") {
		a.name = ""
	}
}

// answered notes that the operator has ended the line of a question.
func (a *activity) answered() {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.midLine = false
	a.start = time.Now()
	a.lastOutput = a.start
}

// run keeps the line up to date until ctx is done, and then erases it.
func (a *activity) run(ctx context.Context) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case now := <-ticker.C:
			a.draw(now)
		case <-ctx.Done():
			a.mu.Lock()
			defer a.mu.Unlock()
			a.eraseLocked()
			return
		}
	}
}

func (a *activity) draw(now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.name == "" || a.midLine || now.Sub(a.lastOutput) < silenceLimit || !inForeground(a.tty) {
		return
	}
	line := a.name + ": working for " + present.Duration(now.Sub(a.start))
	fmt.Fprint(a.tty, eraseLine+truncateRight(line, terminalWidth(a.tty)-1))
	a.drawn = true
}

func (a *activity) eraseLocked() {
	if a.drawn {
		fmt.Fprint(a.tty, eraseLine)
		a.drawn = false
	}
}

// activityWriter is an output of a command that has an activity.
type activityWriter struct {
	activity *activity
	to       io.Writer
	onScreen bool
}

func (w activityWriter) Write(text []byte) (int, error) {
	a := w.activity
	a.mu.Lock()
	defer a.mu.Unlock()
	a.eraseLocked()
	n, err := w.to.Write(text)
	a.lastOutput = time.Now()
	if w.onScreen && n > 0 {
		a.midLine = !bytes.HasSuffix(text, []byte("\n")) && !bytes.HasSuffix(text, []byte(eraseLine))
	}
	return n, err
}

// underlying returns the writer below any [activityWriter].
func underlying(w io.Writer) io.Writer {
	if wrapped, ok := w.(activityWriter); ok {
		return wrapped.to
	}
	return w
}
